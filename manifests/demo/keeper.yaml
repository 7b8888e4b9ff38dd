# A pod without a controller, on the node that the demo disconnects. It is never replaced, so it must have the same
# process when the node returns.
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
