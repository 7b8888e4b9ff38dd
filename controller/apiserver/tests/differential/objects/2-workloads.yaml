- {apiVersion: v1, kind: Pod, metadata: {name: minimal}, spec: {containers: [&container {name: main, image: "app:1"}]}}
- apiVersion: v1
  kind: Pod
  metadata: {name: running, labels: {app: a}}
  spec:
    nodeName: node
    restartPolicy: Never
    activeDeadlineSeconds: 600
    resourceClaims: [{name: gpu, resourceClaimTemplateName: a}]
    initContainers:
      - {name: init, image: "app:1", resources: {requests: {cpu: 100m}}}
      - {name: sidecar, image: "app:1", restartPolicy: Always, resources: {requests: {cpu: 100m}}}
    containers:
      - <<: *container
        resources: {requests: {cpu: 100m, memory: 4Mi}, limits: {cpu: "1", memory: 1Gi}}
        resizePolicy: [{resourceName: cpu, restartPolicy: NotRequired}]
  status:
    phase: Running
    observedGeneration: 1
    conditions: [&condition {type: Ready, status: "True", reason: Fine, message: fine, lastTransitionTime: "2025-01-01T00:00:00Z"}]
    hostIP: 192.0.2.1
    hostIPs: [{ip: 192.0.2.1}]
    podIP: 10.42.0.1
    podIPs: [{ip: 10.42.0.1}, {ip: "fd42::1"}]
    resourceClaimStatuses: [{name: gpu, resourceClaimName: a}]
    initContainerStatuses: [{name: init, image: "app:1", imageID: a, ready: true, restartCount: 0, state: {terminated: {exitCode: 0}}}]
    containerStatuses:
      - name: main
        image: "app:1"
        imageID: a
        ready: true
        resources: {requests: {cpu: 100m}}
        restartCount: 0
        state: {running: {startedAt: "2025-01-01T00:00:00Z"}}
        user: {linux: {uid: 1, gid: 1, supplementalGroups: [2]}}
        volumeMounts: [{name: a, mountPath: /a}]
        allocatedResourcesStatus: [{name: cpu, resources: [{resourceID: a, health: Healthy}]}]
- apiVersion: v1
  kind: Pod
  metadata: {name: resources}
  spec:
    resources: {requests: {cpu: "1"}, limits: {cpu: "2", memory: 1Gi}}
    resourceClaims: [{name: gpu, resourceClaimName: a}]
    containers:
      - {<<: *container, resources: {claims: [{name: gpu, request: a}], requests: {cpu: 500m}, limits: {memory: 4Mi, hugepages-2Mi: 4Mi, example.com/gpu: "1"}}}
- apiVersion: v1
  kind: Pod
  metadata: {name: probes}
  spec:
    containers:
      - <<: *container
        ports: [{name: web, containerPort: 80, hostPort: 8080, hostIP: 192.0.2.1}, {containerPort: 53, protocol: UDP}]
        livenessProbe: {httpGet: {port: web, httpHeaders: [{name: A, value: b}]}, terminationGracePeriodSeconds: 5}
        readinessProbe: {grpc: {port: 81}, initialDelaySeconds: 1}
        startupProbe: {tcpSocket: {port: 80}}
        lifecycle: {postStart: {exec: {command: [a]}}, preStop: {sleep: {seconds: 5}}}
        restartPolicy: Never
        restartPolicyRules: [{action: Restart, exitCodes: {operator: In, values: [7]}}]
- apiVersion: v1
  kind: Pod
  metadata: {name: environment}
  spec:
    volumes: [{name: files, emptyDir: {medium: Memory, sizeLimit: 1Mi}}]
    containers:
      - <<: *container
        command: [a]
        envFrom: [{prefix: A_, configMapRef: {name: a}}, {secretRef: {name: a, optional: true}}]
        env:
          - {name: A, value: b}
          - {name: B, valueFrom: {fieldRef: {fieldPath: "metadata.labels['a']"}}}
          - {name: C, valueFrom: {resourceFieldRef: {resource: limits.cpu, divisor: 1m}}}
          - {name: D, valueFrom: {configMapKeyRef: {name: a, key: b}}}
          - {name: E, valueFrom: {secretKeyRef: {name: a, key: b}}}
          - {name: F, valueFrom: {fileKeyRef: {volumeName: files, path: a, key: B}}}
- apiVersion: v1
  kind: Pod
  metadata:
    name: security
    annotations: {container.apparmor.security.beta.kubernetes.io/main: localhost/a, seccomp.security.alpha.kubernetes.io/pod: localhost/a, controller.kubernetes.io/pod-deletion-cost: "5"}
  spec:
    os: {name: linux}
    hostUsers: false
    securityContext: {runAsUser: 1, runAsGroup: 1, fsGroup: 1, fsGroupChangePolicy: Always, supplementalGroups: [2], sysctls: [{name: net.core.somaxconn, value: "1"}, {name: kernel.shmmax, value: "1"}], seccompProfile: {type: Localhost, localhostProfile: a}, seLinuxOptions: {level: s0}}
    containers:
      - <<: *container
        securityContext: {allowPrivilegeEscalation: false, capabilities: {add: [NET_ADMIN], drop: [ALL]}, procMount: Unmasked, appArmorProfile: {type: Localhost, localhostProfile: a}, seccompProfile: {type: RuntimeDefault}}
- apiVersion: v1
  kind: Pod
  metadata: {name: windows}
  spec:
    os: {name: windows}
    hostNetwork: true
    securityContext: {windowsOptions: {hostProcess: true, runAsUserName: 'domain\user', gmsaCredentialSpecName: a}}
    containers: [{<<: *container, ports: [{containerPort: 80}], securityContext: {windowsOptions: {hostProcess: true}}}]
- {apiVersion: v1, kind: Pod, metadata: {name: mirror, annotations: {kubernetes.io/config.mirror: a}}, spec: {nodeName: node, containers: [*container]}}
- apiVersion: v1
  kind: Pod
  metadata: {name: names}
  spec:
    containers: [*container]
    hostname: a
    subdomain: b
    hostnameOverride: a.example.com
    hostAliases: [{ip: 192.0.2.1, hostnames: [a]}]
    dnsPolicy: None
    dnsConfig: {nameservers: [192.0.2.53], searches: [a.example.com], options: [{name: ndots, value: "2"}]}
    imagePullSecrets: [{name: a}]
    readinessGates: [{conditionType: example.com/a}]
- apiVersion: v1
  kind: Pod
  metadata: {name: scheduling, labels: {app: a, release: b}}
  spec:
    containers: [*container]
    schedulingGates: [{name: example.com/a}]
    nodeSelector: {a: b}
    tolerations: [{key: a, operator: Equal, value: b, effect: NoExecute, tolerationSeconds: 5}]
    topologySpreadConstraints: [{maxSkew: 1, minDomains: 2, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: &selector {matchLabels: {app: a}}, matchLabelKeys: [release]}]
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms: [{matchExpressions: [{key: a, operator: In, values: [b]}], matchFields: [{key: metadata.name, operator: In, values: [node]}]}]
        preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: {matchExpressions: [{key: a, operator: Gt, values: ["1"]}]}}]
      podAffinity:
        requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, labelSelector: *selector, namespaces: [a], matchLabelKeys: [release]}]
      podAntiAffinity:
        preferredDuringSchedulingIgnoredDuringExecution:
          - {weight: 1, podAffinityTerm: {topologyKey: zone, labelSelector: {matchExpressions: [{key: a, operator: Exists}]}, namespaceSelector: {}, mismatchLabelKeys: [release]}}
- apiVersion: v1
  kind: Pod
  metadata: {name: volumes}
  spec:
    containers:
      - <<: *container
        volumeMounts: [{name: config, mountPath: /a, subPath: a, readOnly: true, recursiveReadOnly: Enabled}, {name: host, mountPath: /b, subPathExpr: $(A), mountPropagation: HostToContainer}, {name: image, mountPath: /c}]
        volumeDevices: [{name: claim, devicePath: /dev/a}]
    volumes:
      - {name: config, configMap: {name: a, items: &items [{key: a, path: a, mode: 256}]}}
      - {name: secret, secret: {secretName: a, items: *items}}
      - {name: host, hostPath: {path: /a, type: Directory}}
      - {name: claim, persistentVolumeClaim: {claimName: a}}
      - {name: image, image: {reference: "a:1"}}
      - {name: csi, csi: {driver: csi.example.com, nodePublishSecretRef: {name: a}}}
      - {name: scratch, ephemeral: {volumeClaimTemplate: {metadata: {labels: {a: b}}, spec: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}}
- apiVersion: v1
  kind: Pod
  metadata: {name: projected}
  spec:
    containers: [*container]
    volumes:
      - {name: downward, downwardAPI: {items: [{path: a, fieldRef: {fieldPath: metadata.labels}}, {path: b, resourceFieldRef: {containerName: main, resource: limits.memory, divisor: 1Mi}}]}}
      - name: projected
        projected:
          sources:
            - configMap: {name: a, items: *items}
            - secret: {name: a, items: [{key: a, path: other}]}
            - downwardAPI: {items: [{path: c, fieldRef: {fieldPath: metadata.name}}]}
            - serviceAccountToken: {path: token, audience: a, expirationSeconds: 600}
- apiVersion: v1
  kind: Pod
  metadata: {name: in-tree-volumes}
  spec:
    containers: [*container]
    volumes:
      - {name: a, nfs: {server: a, path: /a}}
      - {name: b, iscsi: {targetPortal: a, iqn: "iqn.2001-04.com.example:a", lun: 1, initiatorName: "iqn.2001-04.com.example:b"}}
      - {name: c, fc: {wwids: [a]}}
      - {name: d, gitRepo: {repository: a, directory: b}}
      - {name: e, gcePersistentDisk: {pdName: a, partition: 1}}
      - {name: f, awsElasticBlockStore: {volumeID: a}}
      - {name: g, rbd: {monitors: [a], image: a}}
      - {name: h, flexVolume: {driver: a, options: {a: b}}}
      - {name: i, azureFile: {secretName: a, shareName: a}}
      - {name: j, cephfs: {monitors: [a]}}
- apiVersion: v1
  kind: PodTemplate
  metadata: {name: stored}
  template: &template {metadata: {labels: {app: a}, annotations: {a: b}}, spec: {containers: [*container]}}
- apiVersion: v1
  kind: ReplicationController
  metadata: {name: stored}
  spec: {replicas: 2, minReadySeconds: 1, selector: {app: a}, template: *template}
  status: &replicas {replicas: 2, readyReplicas: 2, availableReplicas: 1, observedGeneration: 1, conditions: [*condition]}
- {apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: stored}, spec: {replicas: 2, selector: *selector, template: *template}, status: *replicas}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: stored}
  spec:
    replicas: 2
    minReadySeconds: 5
    progressDeadlineSeconds: 60
    selector: {matchLabels: {app: a}, matchExpressions: [{key: app, operator: In, values: [a]}]}
    strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
    template: *template
  status: {<<: *replicas, updatedReplicas: 1, collisionCount: 1}
- apiVersion: apps/v1
  kind: StatefulSet
  metadata: {name: stored}
  spec:
    replicas: 2
    serviceName: a
    selector: *selector
    ordinals: {start: 1}
    updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 1}}
    persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}
    volumeClaimTemplates: [{metadata: {name: data}, spec: *claim}]
    template: {metadata: {labels: {app: a}}, spec: {containers: [{<<: *container, volumeMounts: [{name: data, mountPath: /data}]}]}}
  status: {<<: *replicas, currentReplicas: 1, currentRevision: a, collisionCount: 1}
- apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: stored}
  spec: {selector: *selector, template: *template, updateStrategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 10%, maxUnavailable: 0}}}
  status: {currentNumberScheduled: 1, desiredNumberScheduled: 1, numberMisscheduled: 0, numberReady: 1, collisionCount: 1, conditions: [*condition]}
- {apiVersion: apps/v1, kind: ControllerRevision, metadata: {name: stored}, revision: 1, data: {a: b}}
- apiVersion: batch/v1
  kind: Job
  metadata: {name: stored}
  spec: &job
    completionMode: Indexed
    completions: 5
    parallelism: 2
    backoffLimitPerIndex: 1
    maxFailedIndexes: 2
    activeDeadlineSeconds: 60
    ttlSecondsAfterFinished: 60
    successPolicy: {rules: [{succeededIndexes: "0,2-3", succeededCount: 1}]}
    podFailurePolicy:
      rules:
        - {action: FailIndex, onExitCodes: {containerName: main, operator: In, values: [1, 2]}}
        - {action: Ignore, onPodConditions: [{type: DisruptionTarget, status: "True"}]}
    template: &once {metadata: {labels: {app: a}}, spec: {restartPolicy: Never, containers: [*container]}}
  status: {startTime: "2025-01-01T00:00:00Z", active: 2, ready: 1, succeeded: 1, failed: 1, completedIndexes: "0", failedIndexes: "1", uncountedTerminatedPods: {succeeded: [a], failed: [b]}}
- {apiVersion: batch/v1, kind: Job, metadata: {name: suspended}, spec: {suspend: true, manualSelector: true, selector: *selector, managedBy: example.com/a, template: *once}}
- apiVersion: batch/v1
  kind: Job
  metadata: {name: complete}
  spec: {template: *once}
  status: {startTime: "2025-01-01T00:00:00Z", completionTime: "2025-01-02T00:00:00Z", succeeded: 1, conditions: [{type: SuccessCriteriaMet, status: "True"}, {type: Complete, status: "True"}]}
- apiVersion: batch/v1
  kind: CronJob
  metadata: {name: stored}
  spec: {schedule: "*/5 * * * *", timeZone: UTC, startingDeadlineSeconds: 10, concurrencyPolicy: Forbid, jobTemplate: {metadata: {labels: {a: b}}, spec: *job}}
  status: {active: [{kind: Job, name: a}], lastScheduleTime: "2025-01-01T00:00:00Z"}
- apiVersion: autoscaling/v1
  kind: HorizontalPodAutoscaler
  metadata: {name: one}
  spec: {scaleTargetRef: &target {apiVersion: apps/v1, kind: Deployment, name: a}, minReplicas: 2, maxReplicas: 5, targetCPUUtilizationPercentage: 50}
  status: {currentReplicas: 2, desiredReplicas: 3, currentCPUUtilizationPercentage: 70}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  metadata: {name: two}
  spec:
    scaleTargetRef: *target
    minReplicas: 2
    maxReplicas: 5
    behavior:
      scaleUp: {stabilizationWindowSeconds: 10, selectPolicy: Max, tolerance: 50m, policies: [{type: Pods, value: 1, periodSeconds: 60}]}
    metrics:
      - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}
      - {type: ContainerResource, containerResource: {name: memory, container: main, target: &average {type: AverageValue, averageValue: "1"}}}
      - {type: Pods, pods: {metric: {name: a, selector: *selector}, target: *average}}
      - {type: Object, object: {describedObject: *target, metric: {name: a}, target: {type: Value, value: "1"}}}
      - {type: External, external: {metric: {name: a}, target: *average}}
  status: {currentReplicas: 2, desiredReplicas: 3, conditions: [*condition], currentMetrics: [{type: Resource, resource: {name: cpu, current: {averageUtilization: 70}}}]}
- apiVersion: policy/v1
  kind: PodDisruptionBudget
  metadata: {name: stored}
  spec: {minAvailable: 1, selector: *selector, unhealthyPodEvictionPolicy: AlwaysAllow}
  status: {observedGeneration: 1, currentHealthy: 2, desiredHealthy: 1, disruptionsAllowed: 1, expectedPods: 2, conditions: [*condition]}
# These two limit no pod above: one by its scope, the other by its namespace.
- apiVersion: v1
  kind: ResourceQuota
  metadata: {name: stored}
  spec: {hard: {pods: "10", requests.cpu: "10"}, scopes: [NotTerminating], scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: In, values: [unused]}]}}
  status: {hard: {pods: "10"}, used: {pods: "1"}}
- apiVersion: v1
  kind: LimitRange
  metadata: {name: stored, namespace: stored}
  spec:
    limits:
      - {type: Container, min: {cpu: 100m}, max: {cpu: "2"}, default: {cpu: "1"}, defaultRequest: {cpu: 500m}, maxLimitRequestRatio: {cpu: "4"}}
      - {type: Pod, max: {memory: 1Gi}}
      - {type: PersistentVolumeClaim, min: {storage: 1Mi}}
