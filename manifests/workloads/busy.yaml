# An HPA that scales with CPU usage. Give one pod some work and watch:
#   kubectl exec deployment/busy -- touch /tmp/work
#   kubectl top pods; kubectl get hpa busy --watch
apiVersion: apps/v1
kind: Deployment
metadata:
  name: busy
spec:
  replicas: 1
  selector:
    matchLabels: {app: busy}
  template:
    metadata:
      labels: {app: busy}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: worker
          image: docker.io/library/busybox:stable
          command:
            - sh
            - -c
            - while sleep 2; do while [ -e /tmp/work ]; do :; done; done
          resources:
            requests: {cpu: 50m, memory: 8Mi}
            limits: {cpu: 100m, memory: 32Mi}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: busy
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: busy}
  minReplicas: 1
  maxReplicas: 3
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: 20}
  behavior:
    scaleDown:
      # The default is five minutes.
      stabilizationWindowSeconds: 10
