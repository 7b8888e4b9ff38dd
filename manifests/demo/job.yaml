# An indexed Job of three pods, two at a time.
apiVersion: batch/v1
kind: Job
metadata:
  name: once
spec:
  completions: 3
  parallelism: 2
  completionMode: Indexed
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: work
          image: skiff.local/demo:latest
          args: ["--version"]
