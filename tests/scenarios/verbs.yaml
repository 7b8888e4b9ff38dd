# What the own verbs work on: a Deployment with its Service, and a pod that says two lines.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: verbs
spec:
  replicas: 2
  selector:
    matchLabels: {app: verbs}
  template:
    metadata:
      labels: {app: verbs}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - {name: web, image: "scenarios.local/busybox:1", command: [sh, -c, "trap exit TERM; sleep 100000 & wait"]}
---
apiVersion: v1
kind: Service
metadata:
  name: verbs
spec:
  selector: {app: verbs}
  ports:
    - {port: 80, targetPort: 8080}
---
apiVersion: v1
kind: Pod
metadata:
  name: talker
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  containers:
    - name: talker
      image: scenarios.local/busybox:1
      command: [/bin/sh, -c, "echo one; echo two"]
