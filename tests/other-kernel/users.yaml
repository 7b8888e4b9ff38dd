# It says which ids of the host its users are, and whose the image's files seem to be.
apiVersion: v1
kind: Pod
metadata: {name: users}
spec:
  hostUsers: false
  restartPolicy: Never
  containers:
  - name: c
    image: busybox:1
    command: [sh, -c, "echo $(cat /proc/self/uid_map; stat -c %u /bin/busybox; cat /sys/fs/cgroup/memory.max)"]
    resources: {limits: {memory: 32Mi}}
