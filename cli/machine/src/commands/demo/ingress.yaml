# An Ingress for the demo's Service, and a client of the Ingress proxy on its own node.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
spec:
  defaultBackend:
    service: {name: web, port: {name: http}}
---
apiVersion: v1
kind: Pod
metadata:
  name: ingress-client
spec:
  nodeSelector: {kubernetes.io/hostname: a1}
  terminationGracePeriodSeconds: 1
  containers:
    - name: load
      image: skiff.local/demo:latest
      args: ["load", "$(HOST_IP):80", "--rate", "100", "--timeout-ms", "15000"]
      env:
        - name: HOST_IP
          valueFrom: {fieldRef: {fieldPath: status.hostIP}}
