# Two client pods, which open a new connection for every request.
apiVersion: v1
kind: Pod
metadata:
  name: client-1
  labels: {app: client}
spec:
  nodeSelector: {kubernetes.io/hostname: a1}
  terminationGracePeriodSeconds: 1
  containers:
    - name: load
      image: skiff.local/demo:latest
      args: ["load", "web.default.svc.cluster.local:80", "--rate", "100"]
      resources:
        requests: {cpu: 250m}
---
apiVersion: v1
kind: Pod
metadata:
  name: client-2
  labels: {app: client}
spec:
  nodeSelector: {kubernetes.io/hostname: a2}
  terminationGracePeriodSeconds: 1
  containers:
    - name: load
      image: skiff.local/demo:latest
      args: ["load", "web.default.svc.cluster.local:80", "--rate", "100"]
      resources:
        requests: {cpu: 250m}
