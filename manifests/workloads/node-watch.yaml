# A DaemonSet that logs the load of its node once a minute.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: node-watch
spec:
  selector:
    matchLabels: {app: node-watch}
  template:
    metadata:
      labels: {app: node-watch}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: watch
          image: docker.io/library/busybox:stable
          command: [sh, -c, "while true; do echo $NODE: $(cat /proc/loadavg); sleep 60; done"]
          env:
            - name: NODE
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
          resources:
            requests: {cpu: 5m, memory: 8Mi}
