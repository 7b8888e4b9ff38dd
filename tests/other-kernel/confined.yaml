# Each container says its AppArmor profile, and how much of huge pages it got.
apiVersion: v1
kind: Pod
metadata: {name: confined}
spec:
  restartPolicy: Never
  volumes: [{name: huge, emptyDir: {medium: HugePages}}]
  initContainers:
  - name: none
    image: busybox:1
    command: &tries [sh, -c, "echo $(cat /proc/self/attr/current; for n in 2M 4M 6M; do fallocate -l $n /huge/f && echo $n; done 2>/dev/null)"]
    volumeMounts: [{name: huge, mountPath: /huge}]
    securityContext: {appArmorProfile: {type: Unconfined}}
  containers:
  - name: some
    image: busybox:1
    command: *tries
    volumeMounts: [{name: huge, mountPath: /huge}]
    resources: {limits: {memory: 32Mi, hugepages-2Mi: 4Mi}}
    securityContext: {appArmorProfile: {type: RuntimeDefault}}
  - name: own
    image: busybox:1
    command: [sh, -c, "echo $(cat /proc/self/attr/current; mkdir /tmp/no 2>/dev/null || echo denied)"]
    securityContext: {appArmorProfile: {type: Localhost, localhostProfile: own}}
