# A StatefulSet with one PVC per pod. The data survives pod replacement and is deleted with the StatefulSet.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ledger
spec:
  replicas: 2
  serviceName: ledger
  selector:
    matchLabels: {app: ledger}
  # By default, PVCs outlive their StatefulSet and are reused by the next one with the same name.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Retain}
  template:
    metadata:
      labels: {app: ledger}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: writer
          image: docker.io/library/busybox:stable
          command: [sh, -c, "echo \"$HOSTNAME began\" >> /data/ledger && exec tail -f /data/ledger"]
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        # Without a class name, the PVC uses the default StorageClass, `local-path`.
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
