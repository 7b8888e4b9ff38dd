# Three replicas with a PriorityClass, a ResourceQuota and a PodDisruptionBudget that keeps two available.
apiVersion: v1
kind: Namespace
metadata:
  name: shop
---
# These pods preempt pods of lower priority when no node has capacity.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: customers-wait
value: 1000
description: Somebody stands in front of it.
---
apiVersion: v1
kind: ResourceQuota
metadata:
  name: all
  namespace: shop
spec:
  hard: {pods: "10", requests.cpu: "2", requests.memory: 1Gi}
---
apiVersion: v1
kind: ReplicationController
metadata:
  name: till
  namespace: shop
spec:
  replicas: 3
  selector: {app: till}
  template:
    metadata:
      labels: {app: till}
    spec:
      priorityClassName: customers-wait
      terminationGracePeriodSeconds: 1
      containers:
        - name: till
          image: docker.io/library/busybox:stable
          command: [sh, -c, "exec tail -f /dev/null"]
          resources:
            requests: {cpu: 5m, memory: 8Mi}
---
# `kubectl drain` evicts one pod at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: till
  namespace: shop
spec:
  minAvailable: 2
  selector:
    matchLabels: {app: till}
