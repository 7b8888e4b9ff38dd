# A driver as people bring one, without a sidecar. Only its program and tools are not of an image: they are this machine's.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: disks}
spec:
  selector: {matchLabels: {app: disks}}
  template:
    metadata: {labels: {app: disks, skiff.dev/csi-controller: disks.test}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: driver
          image: scenarios.local/busybox:1
          command: [/driver, --csi-driver]
          securityContext: {privileged: true}
          env:
            - {name: PATH, value: "/usr/sbin:/usr/bin"}
            - {name: POOL, value: "$POOL"}
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          volumeMounts:
            - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
            - {name: socket, mountPath: /csi}
            - {name: pool, mountPath: "$POOL"}
            - {name: program, mountPath: /driver, readOnly: true}
            - {name: usr, mountPath: /usr, readOnly: true}
            - {name: lib, mountPath: /lib, readOnly: true}
            - {name: loader, mountPath: /lib64, readOnly: true}
      volumes:
        - {name: kubelet, hostPath: {path: /var/lib/kubelet, type: Directory}}
        - {name: socket, hostPath: {path: /var/lib/kubelet/plugins/disks.test/, type: DirectoryOrCreate}}
        - {name: pool, hostPath: {path: "$POOL"}}
        - {name: program, hostPath: {path: "$PROGRAM", type: File}}
        - {name: usr, hostPath: {path: /usr}}
        - {name: lib, hostPath: {path: /lib}}
        - {name: loader, hostPath: {path: "$LOADER"}}
---
apiVersion: v1
kind: Secret
metadata: {name: of-controllers}
stringData: {key: of-controllers}
---
apiVersion: v1
kind: Secret
metadata: {name: of-nodes}
stringData: {key: of-nodes}
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: inline.test}
spec: {requiresRepublish: true, podInfoOnMount: true, volumeLifecycleModes: [Ephemeral], tokenRequests: [{audience: vault}]}
