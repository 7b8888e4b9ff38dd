# An indexed Job of five parts, two at a time. Each pod reads its index from JOB_COMPLETION_INDEX, and a failed pod is
# retried.
apiVersion: batch/v1
kind: Job
metadata:
  name: parts
spec:
  completionMode: Indexed
  completions: 5
  parallelism: 2
  backoffLimit: 3
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: part
          image: docker.io/library/busybox:stable
          command: [sh, -c, "echo part $JOB_COMPLETION_INDEX is done"]
