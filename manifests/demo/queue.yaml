# A StatefulSet pod that must never run twice. It opts in to fencing and prefers the node that the demo disconnects.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: queue
  labels: {app: queue}
spec:
  serviceName: queue
  replicas: 1
  selector:
    matchLabels: {app: queue}
  template:
    metadata:
      labels: {app: queue}
      annotations: {skiff.dev/failover: fence}
    spec:
      terminationGracePeriodSeconds: 1
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              preference:
                matchExpressions:
                  - {key: kubernetes.io/hostname, operator: In, values: [a3]}
      containers:
        - name: web
          image: skiff.local/demo:latest
          args: ["web"]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports:
            - {name: http, containerPort: 8080}
          readinessProbe:
            httpGet: {path: /, port: http}
            periodSeconds: 1
---
apiVersion: v1
kind: Service
metadata:
  name: queue
spec:
  clusterIP: None
  selector: {app: queue}
  ports:
    - {name: http, port: 8080}
