# Two web servers that serve a page from a ConfigMap. An update adds one pod at a time and never drops below two.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: hello
  labels: {app: hello}
spec:
  replicas: 2
  selector:
    matchLabels: {app: hello}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata:
      labels: {app: hello}
    spec:
      containers:
        - name: httpd
          image: docker.io/library/busybox:stable
          command: [httpd, -f, -p, "8080", -h, /www]
          env:
            - name: GREETING
              valueFrom:
                configMapKeyRef: {name: hello, key: greeting}
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
          ports:
            - name: http
              containerPort: 8080
          readinessProbe:
            httpGet: {path: /, port: http}
            periodSeconds: 1
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 64Mi}
          volumeMounts:
            - {name: page, mountPath: /www, readOnly: true}
      volumes:
        - name: page
          configMap:
            name: hello
            items:
              - {key: index.html, path: index.html}
