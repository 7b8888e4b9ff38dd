# One WordPress site. Posts are in the database and uploads in the PVC, so the container is stateless.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: boats
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Gi
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: boats
spec:
  selector:
    matchLabels:
      app: boats
  template:
    metadata:
      labels:
        app: boats
    spec:
      securityContext:
        # www-data
        fsGroup: 33
      containers:
        - name: wordpress
          image: skiff.local/wordpress:1
          env:
            - name: WORDPRESS_DB_HOST
              value: mariadb
            - name: WORDPRESS_DB_NAME
              value: boats
            - name: WORDPRESS_DB_USER
              value: boats
            - name: WORDPRESS_DB_PASSWORD
              valueFrom:
                secretKeyRef:
                  name: databases
                  key: boats
          readinessProbe:
            httpGet:
              path: /wp-includes/images/blank.gif
              port: 80
            periodSeconds: 2
            timeoutSeconds: 5
          volumeMounts:
            - name: uploads
              mountPath: /var/lib/wordpress/wp-content/uploads
      volumes:
        - name: uploads
          persistentVolumeClaim:
            claimName: boats
---
apiVersion: v1
kind: Service
metadata:
  name: boats
spec:
  selector:
    app: boats
  ports:
    - port: 80
