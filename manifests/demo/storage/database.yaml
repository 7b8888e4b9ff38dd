# PostgreSQL on a replicated volume, on the node that the demo switches off, and a client that logs each commit.
# The database has no password, so run it only on the demo's isolated network.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: db
spec:
  serviceName: db
  selector:
    matchLabels: {app: db}
  template:
    metadata:
      labels: {app: db}
    spec:
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              preference:
                matchExpressions:
                  - {key: kubernetes.io/hostname, operator: In, values: [a3]}
      containers:
        - name: postgres
          image: skiff.local/demo-postgres:1
          command: [sh, -ec]
          args:
            - |
              if [ ! -e "$PGDATA" ]; then
                initdb --no-sync
                echo 'host all all all trust' >>"$PGDATA/pg_hba.conf"
                sync -f /data
              fi
              exec postgres -c listen_addresses='*' -c jit=off -c recovery_init_sync_method=syncfs
          readinessProbe:
            tcpSocket: {port: 5432}
            periodSeconds: 1
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        storageClassName: replicated
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 512Mi}
---
apiVersion: v1
kind: Service
metadata:
  name: db
spec:
  selector: {app: db}
  ports:
    - port: 5432
---
# One client on each of the other nodes, which therefore have the image.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: client
spec:
  selector:
    matchLabels: {app: client}
  template:
    metadata:
      labels: {app: client}
    spec:
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: kubernetes.io/hostname, operator: NotIn, values: [a3]}
      containers:
        - name: client
          image: skiff.local/demo-postgres:1
          command: [sh, -c]
          args:
            - |
              until psql -qh db -c 'create table if not exists commits (id uuid)'; do sleep 1; done
              while sleep 0.2; do
                id=`cat /proc/sys/kernel/random/uuid`
                PGCONNECT_TIMEOUT=2 timeout 5 psql -qh db -c "insert into commits values ('$id')" && echo "committed $id"
              done
