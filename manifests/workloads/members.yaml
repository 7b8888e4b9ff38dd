# A StatefulSet with stable DNS names: members-0.members, members-1.members and members-2.members. The pods start in
# order, and a replacement keeps the name.
apiVersion: v1
kind: Service
metadata:
  name: members
spec:
  # A headless Service: its name resolves to all pods, and each pod's name resolves to that pod.
  clusterIP: None
  selector: {app: members}
  ports:
    - {name: http, port: 8080}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: members
spec:
  replicas: 3
  serviceName: members
  selector:
    matchLabels: {app: members}
  template:
    metadata:
      labels: {app: members}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: httpd
          image: docker.io/library/busybox:stable
          command: [sh, -c, "mkdir -p /tmp/www && hostname > /tmp/www/index.html && exec httpd -f -p 8080 -h /tmp/www"]
          ports:
            - {name: http, containerPort: 8080}
          readinessProbe:
            httpGet: {path: /, port: http}
            periodSeconds: 1
