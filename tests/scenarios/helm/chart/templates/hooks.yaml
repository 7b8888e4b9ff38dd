apiVersion: batch/v1
kind: Job
metadata:
  name: migrate
  annotations: {helm.sh/hook: "pre-install,pre-upgrade", helm.sh/hook-delete-policy: "hook-succeeded,hook-failed"}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: migrate
        image: {{ .Values.image }}
        command: [{{ quote .Values.migration }}]
---
apiVersion: v1
kind: Pod
metadata:
  name: ask
  annotations: {helm.sh/hook: test}
spec:
  restartPolicy: Never
  containers:
  - name: ask
    image: {{ .Values.image }}
    command: [sh, -c, "until wget -qO- http://$WEB_SERVICE_HOST | grep {{ .Values.greeting }}; do sleep 0.1; done"]
