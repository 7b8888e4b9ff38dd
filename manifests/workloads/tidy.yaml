# A CronJob that runs at five past every hour, Berlin time. A run is skipped while the previous one is active.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: tidy
spec:
  schedule: "5 * * * *"
  timeZone: Europe/Berlin
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      ttlSecondsAfterFinished: 3600
      template:
        spec:
          restartPolicy: OnFailure
          containers:
            - name: tidy
              image: docker.io/library/busybox:stable
              command: [sh, -c, "echo tidied at $(date)"]
