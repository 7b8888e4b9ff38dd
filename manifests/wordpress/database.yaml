# One MariaDB with a database for each site.
apiVersion: v1
kind: Secret
metadata:
  name: databases
stringData:
  # These passwords are public. Replace them with your own.
  boats: change-me-1
  knots: change-me-2
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: mariadb
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Gi
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: mariadb
spec:
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app: mariadb
  template:
    metadata:
      labels:
        app: mariadb
    spec:
      securityContext:
        fsGroup: 999
      containers:
        - name: mariadb
          image: skiff.local/mariadb:1
          resources:
            requests:
              memory: 128Mi
            limits:
              memory: 512Mi
          readinessProbe:
            exec:
              command: [mariadb, --execute, SELECT 1]
            periodSeconds: 2
            timeoutSeconds: 5
          volumeMounts:
            - name: data
              mountPath: /var/lib/mysql
            - name: run
              mountPath: /run/mysqld
            - name: passwords
              mountPath: /run/secrets/databases
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: mariadb
        - name: run
          emptyDir:
            medium: Memory
        - name: passwords
          secret:
            secretName: databases
            defaultMode: 0440
---
apiVersion: v1
kind: Service
metadata:
  name: mariadb
spec:
  selector:
    app: mariadb
  ports:
    - port: 3306
