apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: {{ .Values.image }}
        command: [sh, -c, "mkdir /www && echo {{ .Values.greeting }} > /www/index.html && exec httpd -f -p 8080 -h /www"]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
# Drawn once, and looked up ever after.
{{- $known := lookup "v1" "Secret" .Release.Namespace "password" }}
apiVersion: v1
kind: Secret
metadata: {name: password}
data:
  password: {{ dig "data" "password" (randAlphaNum 16 | b64enc) $known | quote }}
{{- if and .Values.berth (.Capabilities.APIVersions.Has "harbour.example.com/v1/Berth") }}
---
apiVersion: harbour.example.com/v1
kind: Berth
metadata: {name: north}
metres: {{ .Values.metres }}
{{- end }}
