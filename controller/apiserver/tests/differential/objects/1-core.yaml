# Valid objects that requests are generated from. They are stored in this order, a status through its subresource.
# Webhooks and policies match no real resource, so neither server calls anything.
- {apiVersion: v1, kind: Namespace, metadata: {name: test}}
- apiVersion: v1
  kind: Namespace
  metadata:
    name: stored
    labels: {app: a}
    annotations: {example.com/note: text}
    finalizers: [example.com/hold]
    ownerReferences: [{apiVersion: v1, kind: Node, name: node, uid: "1", controller: true, blockOwnerDeletion: false}]
  spec: {finalizers: [kubernetes, example.com/hold]}
  status: {phase: Active, conditions: [&condition {type: Ready, status: "True", reason: Fine, message: fine, lastTransitionTime: "2025-01-01T00:00:00Z"}]}
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: default}, automountServiceAccountToken: false}
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: stored}, secrets: [{name: a}], imagePullSecrets: [{name: b}]}
- {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: stored}, value: 10, description: text, preemptionPolicy: Never}
- apiVersion: node.k8s.io/v1
  kind: RuntimeClass
  metadata: {name: stored}
  handler: runc
  overhead: {podFixed: {cpu: 10m, memory: 1Mi}}
  scheduling: {nodeSelector: {a: b}, tolerations: [{key: a, operator: Equal, value: b, effect: NoExecute, tolerationSeconds: 5}]}
- apiVersion: v1
  kind: ConfigMap
  metadata: {name: stored, labels: {app: a}, finalizers: [example.com/hold], ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: a, uid: "1"}]}
  data: {a: text}
  binaryData: {b: YQ==}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: immutable}, data: {a: text}, binaryData: {b: YQ==}, immutable: true}
- {apiVersion: v1, kind: Secret, metadata: {name: stored}, data: {a: YQ==}, stringData: {b: text}, immutable: true}
- {apiVersion: v1, kind: Secret, metadata: {name: tls}, type: kubernetes.io/tls, data: {tls.crt: YQ==, tls.key: YQ==}}
- {apiVersion: v1, kind: Secret, metadata: {name: pull}, type: kubernetes.io/dockerconfigjson, data: {.dockerconfigjson: e30=}}
- {apiVersion: v1, kind: Secret, metadata: {name: basic}, type: kubernetes.io/basic-auth, data: {username: YQ==}}
- {apiVersion: v1, kind: Secret, metadata: {name: ssh}, type: kubernetes.io/ssh-auth, data: {ssh-privatekey: YQ==}}
- {apiVersion: v1, kind: Secret, metadata: {name: token, annotations: {kubernetes.io/service-account.name: a}}, type: kubernetes.io/service-account-token}
- apiVersion: v1
  kind: Node
  metadata: {name: node}
  spec: {podCIDR: 10.42.0.0/24, podCIDRs: [10.42.0.0/24, "fd42::/64"], providerID: "a://b", taints: [{key: a, value: b, effect: NoSchedule}]}
  status:
    capacity: {cpu: "2", pods: "110", hugepages-2Mi: 4Mi, example.com/gpu: "1"}
    allocatable: {cpu: "1", memory: 1Gi}
    conditions: [*condition]
    addresses: [{type: InternalIP, address: 192.0.2.1}, {type: Hostname, address: node}]
    daemonEndpoints: {kubeletEndpoint: {Port: 10250}}
    nodeInfo: {machineID: a, architecture: amd64, swap: {capacity: 1024}}
    images: [{names: ["a:1"], sizeBytes: 1}]
    volumesAttached: [{name: a, devicePath: /dev/a}]
    runtimeHandlers: [{name: runc, features: {userNamespaces: true}}]
- apiVersion: v1
  kind: Service
  metadata: {name: stored}
  spec:
    selector: {app: a}
    clusterIP: 10.96.1.1
    ports: [{name: http, port: 80, targetPort: web, appProtocol: http}, {name: dns, port: 53, protocol: UDP}]
    externalIPs: [192.0.2.7]
    sessionAffinity: ClientIP
    sessionAffinityConfig: {clientIP: {timeoutSeconds: 60}}
    trafficDistribution: PreferClose
- apiVersion: v1
  kind: Service
  metadata: {name: balanced}
  spec:
    type: LoadBalancer
    clusterIP: 10.96.1.2
    clusterIPs: [10.96.1.2]
    ipFamilies: [IPv4]
    ipFamilyPolicy: SingleStack
    ports: [{port: 443, nodePort: 31001}]
    externalTrafficPolicy: Local
    healthCheckNodePort: 31002
    loadBalancerClass: example.com/class
    loadBalancerSourceRanges: [192.0.2.0/24]
  status:
    conditions: [*condition]
    loadBalancer: {ingress: [{ip: 192.0.2.9, ipMode: VIP, ports: [{port: 443, protocol: TCP, error: example.com/Bad}]}, {hostname: a.example.com}]}
- {apiVersion: v1, kind: Service, metadata: {name: node-port}, spec: {type: NodePort, clusterIP: 10.96.1.3, ports: [{port: 80, nodePort: 31003}]}}
- {apiVersion: v1, kind: Service, metadata: {name: headless}, spec: {clusterIP: None, selector: {app: a}}}
- {apiVersion: v1, kind: Service, metadata: {name: external}, spec: {type: ExternalName, externalName: a.example.com}}
- apiVersion: v1
  kind: Endpoints
  metadata: {name: stored}
  subsets:
    - addresses: [{ip: 10.42.0.1, hostname: a, nodeName: node, targetRef: {kind: Pod, name: a}}]
      notReadyAddresses: [{ip: 10.42.0.2}]
      ports: [{name: http, port: 80, appProtocol: http}, {name: dns, port: 53, protocol: UDP}]
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {name: stored}
  addressType: IPv4
  endpoints:
    - {addresses: [10.42.0.1], conditions: {ready: true}, hostname: a, nodeName: node, zone: z, targetRef: {kind: Pod, name: a}, hints: {forZones: [{name: z}], forNodes: [{name: node}]}}
  ports: [{name: http, port: 80, protocol: TCP, appProtocol: http}]
- {apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: names}, addressType: FQDN, endpoints: [{addresses: [a.example.com]}]}
- {apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: six}, addressType: IPv6, endpoints: [{addresses: ["fd42::1"]}]}
- apiVersion: v1
  kind: Event
  metadata: {name: stored}
  involvedObject: {kind: Pod, namespace: test, name: a}
  reason: Started
  message: text
  source: {component: a}
  firstTimestamp: "2025-01-01T00:00:00Z"
  count: 1
  type: Normal
- apiVersion: v1
  kind: Event
  metadata: {name: series}
  involvedObject: {kind: Pod, namespace: test, name: a}
  <<: &event {eventTime: "2025-01-01T00:00:00.000000Z", action: Start, reason: Started, type: Normal, reportingInstance: a, series: {count: 2, lastObservedTime: "2025-01-01T00:00:01.000000Z"}}
  reportingComponent: example.com/a
- {apiVersion: events.k8s.io/v1, kind: Event, metadata: {name: new}, <<: *event, reportingController: example.com/a, note: text, regarding: {kind: Pod, namespace: test, name: a}, related: {kind: Node, name: node}}
- apiVersion: coordination.k8s.io/v1
  kind: Lease
  metadata: {name: stored}
  spec: {holderIdentity: a, leaseDurationSeconds: 10, leaseTransitions: 1, renewTime: "2025-01-01T00:00:00.000000Z"}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: stored}
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}, storageClassName: stored, volumeName: a, volumeAttributesClassName: a}
  status:
    phase: Bound
    accessModes: [ReadWriteOnce]
    capacity: {storage: 1Gi}
    allocatedResources: {storage: 2Gi}
    allocatedResourceStatuses: {storage: NodeResizePending}
    conditions: [*condition]
    currentVolumeAttributesClassName: a
    modifyVolumeStatus: {status: Pending, targetVolumeAttributesClassName: b}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: pending}
  spec:
    accessModes: [ReadWriteOncePod]
    resources: {requests: {storage: 1Gi}, limits: {storage: 2Gi}}
    volumeMode: Block
    selector: &selector {matchLabels: {app: a}, matchExpressions: [{key: tier, operator: In, values: [web]}]}
    dataSource: {kind: PersistentVolumeClaim, name: a}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: populated}
  spec: {accessModes: [ReadOnlyMany], resources: {requests: {storage: 1Gi}}, dataSourceRef: {apiGroup: example.com, kind: Source, name: a}}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: stored}
  spec:
    <<: &volume {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce]}
    csi: {driver: csi.example.com, volumeHandle: a, volumeAttributes: {a: b}, controllerPublishSecretRef: &secret {name: a, namespace: b}, nodeStageSecretRef: *secret, nodeExpandSecretRef: *secret}
    claimRef: {name: a, namespace: test}
    storageClassName: stored
    volumeAttributesClassName: a
    mountOptions: [ro]
    persistentVolumeReclaimPolicy: Delete
  status: {phase: Bound, reason: Fine, message: fine}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: local}
  spec:
    <<: *volume
    local: {path: /data}
    nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: In, values: [b]}]}]}}
- {apiVersion: v1, kind: PersistentVolume, metadata: {name: host}, spec: {<<: *volume, hostPath: {path: /data}, persistentVolumeReclaimPolicy: Recycle}}
- {apiVersion: v1, kind: PersistentVolume, metadata: {name: nfs}, spec: {<<: *volume, nfs: {server: a, path: /data}}}
- {apiVersion: v1, kind: PersistentVolume, metadata: {name: iscsi}, spec: {<<: *volume, iscsi: {targetPortal: a, iqn: "iqn.2001-04.com.example:a", lun: 1, chapAuthSession: true, secretRef: *secret}}}
- {apiVersion: v1, kind: PersistentVolume, metadata: {name: fc}, spec: {<<: *volume, fc: {targetWWNs: [a], lun: 1}}}
- apiVersion: storage.k8s.io/v1
  kind: StorageClass
  metadata: {name: stored}
  provisioner: example.com/a
  parameters: {a: b}
  allowVolumeExpansion: true
  mountOptions: [ro]
  allowedTopologies: [{matchLabelExpressions: [{key: zone, values: [a, b]}]}]
- {apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, metadata: {name: stored}, driverName: csi.example.com, parameters: {a: b}}
- apiVersion: storage.k8s.io/v1
  kind: CSIDriver
  metadata: {name: stored.example.com}
  spec: {attachRequired: true, fsGroupPolicy: File, volumeLifecycleModes: [Persistent, Ephemeral], tokenRequests: [{audience: a, expirationSeconds: 600}], nodeAllocatableUpdatePeriodSeconds: 60}
- {apiVersion: storage.k8s.io/v1, kind: CSINode, metadata: {name: stored}, spec: {drivers: [{name: csi.example.com, nodeID: a, topologyKeys: [example.com/zone], allocatable: {count: 5}}]}}
- {apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, metadata: {name: stored}, storageClassName: a, capacity: 1Gi, maximumVolumeSize: 1Gi, nodeTopology: *selector}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  metadata: {name: stored}
  spec: {attacher: csi.example.com, nodeName: node, source: {persistentVolumeName: a}}
  status: {attached: true, attachmentMetadata: {a: b}, attachError: {message: text, errorCode: 1}}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  metadata: {name: inline}
  spec: {attacher: csi.example.com, nodeName: node, source: {inlineVolumeSpec: {accessModes: [ReadWriteOnce], csi: {driver: csi.example.com, volumeHandle: a}}}}
- {apiVersion: v1, kind: Binding, metadata: {name: minimal}, target: {kind: Node, name: node}}
