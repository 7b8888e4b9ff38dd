# The page and the greeting. The pods receive one as a file and the other as an environment variable.
apiVersion: v1
kind: ConfigMap
metadata:
  name: hello
  labels: {app: hello}
data:
  greeting: ahoy
  index.html: |
    <!doctype html>
    <title>Skiff</title>
    <p>Ahoy from a pod.</p>
