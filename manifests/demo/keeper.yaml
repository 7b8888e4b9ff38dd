# A pod that no controller owns, on the node that the demo loses: nothing replaces it, so it must be the same process when the node is back.
apiVersion: v1
kind: Pod
metadata:
  name: keeper
  labels: {app: keeper}
spec:
  nodeSelector: {kubernetes.io/hostname: a3}
  terminationGracePeriodSeconds: 1
  containers:
    - name: web
      image: skiff.local/demo:latest
      args: ["web"]
      env:
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
