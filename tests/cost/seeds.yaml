# Small valid objects that use the lists which Skiff reads. Growing a list repeats its items, each with its own number.
#
#   $       the item's number, which is 0 in a list that has not grown. A map grows by its keys that have one
#   $port   a port for that number
#   $ip     an IP address for that number
#   "a,"    a text that ends with a comma is a comma-separated list
#
# A seed with the name of a resource also gets the other lists of its schema, so a new field is covered without an edit.

# These exist beside each seed, unless it has an object with the same name. Each pod exists as pending and as running.
cluster:
- {apiVersion: v1, kind: Namespace, metadata: {name: default}}
- apiVersion: v1
  kind: Node
  metadata: {name: a1, labels: {n0: n0}, annotations: {skiff.dev/ingress-ports: "80,443"}}
  spec: {podCIDR: 10.42.0.0/24, podCIDRs: [10.42.0.0/24]}
  status:
    addresses: [{type: InternalIP, address: 192.0.2.1}]
    allocatable: {cpu: "8", memory: 8Gi, pods: "110"}
    conditions: [{type: Ready, status: "True"}, {type: IngressReady, status: "True"}]
- {apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: skiff}, spec: {controller: skiff.dev/ingress}}
- apiVersion: v1
  kind: Pod
  metadata: {name: n0, labels: {app: web, n0: n0}}
  spec: {containers: [{name: n0, image: i, ports: [{name: n0, containerPort: $port}]}]}
- apiVersion: v1
  kind: Service
  metadata: {name: n0}
  spec:
    clusterIP: 10.43.0.80
    clusterIPs: [10.43.0.80]
    selector: {app: web}
    ports: [{name: n0, port: $port, targetPort: n0, protocol: TCP}]
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: n0}
  spec: {podSelector: {}, policyTypes: [Ingress], ingress: [{ports: [{port: n0, protocol: TCP}]}]}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata: {name: n0}
  spec: {ingressClassName: skiff, defaultBackend: &backend {service: {name: n0, port: {name: n0}}}}

seeds:
- name: ingresses
  objects:
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    metadata: {name: n0, annotations: {ingress.skiff.dev/acme: "true"}}
    spec:
      ingressClassName: skiff
      rules:
      - host: n$.test
        http: {paths: [{path: /n$, pathType: Prefix, backend: {service: {name: n$, port: {number: $port}}}}]}
      tls: [{secretName: n$, hosts: [n$.test]}, {secretName: any$}]

- name: hosts with annotations
  objects:
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    metadata:
      name: n0
      annotations:
        ingress.skiff.dev/share-hosts-with: "n$,"
        nginx.ingress.kubernetes.io/app-root: "/a-long-enough-path-$,"
        nginx.ingress.kubernetes.io/from-to-www-redirect: "true"
        nginx.ingress.kubernetes.io/rewrite-target: /
        nginx.ingress.kubernetes.io/whitelist-source-range: "$ip/32,"
    spec: {ingressClassName: skiff, defaultBackend: *backend, rules: [{host: n$.test}]}

- name: a canary
  objects:
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    metadata: {name: n0}
    spec: &one-path
      ingressClassName: skiff
      rules: [{http: {paths: [{path: /, pathType: Prefix, backend: *backend}]}}]
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    metadata:
      name: canary
      annotations:
        nginx.ingress.kubernetes.io/canary: "true"
        nginx.ingress.kubernetes.io/canary-by-header: version
        nginx.ingress.kubernetes.io/canary-by-header-value: "a-long-enough-value-$,"
    spec: *one-path

- name: services
  objects:
  - apiVersion: v1
    kind: Service
    metadata: {name: n0, labels: {n$: n$}}
    spec:
      type: LoadBalancer
      allocateLoadBalancerNodePorts: false
      selector: {n$: n$}
      ports: [{name: n$, port: $port}]
      externalIPs: [$ip]
      loadBalancerSourceRanges: [$ip/32]

- name: a Compose service
  objects:
  - apiVersion: v1
    kind: Service
    metadata:
      name: n0
      annotations: {skiff.dev/networks: "n$,", skiff.dev/own-networks: "n$,", skiff.dev/addresses: "n$,"}
    spec: {clusterIP: None, selector: {app: web}, ports: [{name: n$, port: $port}]}

- name: a pod behind a Service
  objects:
  - apiVersion: v1
    kind: Service
    metadata: {name: n0}
    spec: {selector: {app: web}, externalIPs: [$ip], ports: [{name: n$, port: $port, targetPort: n$}]}
  - apiVersion: v1
    kind: Pod
    metadata: {name: n0, labels: {app: web, n$: n$}}
    spec: {containers: [{name: n$, image: i, ports: [{name: n$, containerPort: $port}]}]}

- name: networkpolicies
  objects:
  - apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    metadata: {name: n0}
    spec:
      podSelector: {}
      ingress: [{from: [{ipBlock: {cidr: 198.0.0.0/8, except: [$ip/32]}}], ports: [{port: $port}]}]
      egress: [{to: [{podSelector: {matchLabels: {n$: n$}}}], ports: [{port: n$}]}]

- name: pods
  objects:
  - apiVersion: v1
    kind: Pod
    metadata: {name: n0, labels: {app: web, n$: n$}}
    spec:
      containers:
      - name: n$
        image: i$
        env: [{name: n$, valueFrom: {secretKeyRef: {name: n$, key: k}}}]
        ports: [{name: n$, containerPort: $port, hostPort: $port}]
        volumeMounts: [{name: n0, mountPath: /n$}]
      volumes: [{name: n$, persistentVolumeClaim: {claimName: n$}}]

- name: a pod with resources
  objects:
  - apiVersion: v1
    kind: Pod
    metadata: {name: n0}
    spec:
      containers: [{name: n$, image: i, resources: {limits: {example.org/n$: 1}}}]
      initContainers: [{name: init$, image: i, restartPolicy: Always, resources: {limits: {example.org/n$: 1}}}]

- name: a pod with placement
  objects:
  - apiVersion: v1
    kind: Pod
    metadata: {name: n0, labels: {n$: n$}}
    spec:
      containers: [{name: n$, image: i}]
      nodeSelector: {n$: n$}
      tolerations: [{key: n$, operator: Exists}]
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: n$, whenUnsatisfiable: DoNotSchedule, labelSelector: {}, nodeTaintsPolicy: Honor}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: n$, labelSelector: {}, namespaces: [n$]}]

- name: a pod with claims
  objects:
  - apiVersion: v1
    kind: Pod
    metadata: {name: n0, labels: {n$: n$}}
    spec:
      containers: [{name: n$, image: i}]
      resourceClaims: [{name: n$, resourceClaimTemplateName: n0}]
      volumes:
      - name: n$
        ephemeral:
          volumeClaimTemplate: {spec: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
  - apiVersion: resource.k8s.io/v1
    kind: ResourceClaimTemplate
    metadata: {name: n0}
    spec: {metadata: {labels: {n$: n$}}, spec: {}}

- name: deployments
  objects:
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: n0}
    spec: &workload
      selector: &selector {matchLabels: {n$: n$}}
      template: &template
        metadata: {labels: {n$: n$}}
        spec: {containers: [{name: n$, image: i}]}

- {name: replicasets, objects: [{apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: n0}, spec: *workload}]}
- {name: daemonsets, objects: [{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: n0}, spec: *workload}]}

- name: replicationcontrollers
  objects: [{apiVersion: v1, kind: ReplicationController, metadata: {name: n0}, spec: {template: *template}}]

- name: statefulsets
  objects:
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: n0}
    spec: {selector: *selector, template: *template, volumeClaimTemplates: [{metadata: {name: n$}, spec: *claim}]}

- name: jobs
  objects:
  - apiVersion: batch/v1
    kind: Job
    metadata: {name: n0}
    spec: &job {template: {metadata: {labels: {n$: n$}}, spec: {restartPolicy: Never, containers: [{name: n$, image: i}]}}}

- name: cronjobs
  objects:
  - {apiVersion: batch/v1, kind: CronJob, metadata: {name: n0}, spec: {schedule: "30 * * * *", jobTemplate: {spec: *job}}}

- name: horizontalpodautoscalers
  objects:
  - apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    metadata: {name: n0}
    spec:
      maxReplicas: 3
      scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: n0}
      metrics: [{type: Pods, pods: {metric: {name: n$}, target: {type: AverageValue, averageValue: 1}}}]
      behavior: {scaleUp: {policies: [{type: Pods, value: $port, periodSeconds: 60}]}}
  - {apiVersion: apps/v1, kind: Deployment, metadata: {name: n0}, spec: *workload}

- name: poddisruptionbudgets
  objects:
  - {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: n0}, spec: {minAvailable: 1, selector: *selector}}

- name: persistentvolumeclaims
  objects: [{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: n0}, spec: *claim}]

- name: resourceclaims
  objects:
  - apiVersion: resource.k8s.io/v1
    kind: ResourceClaim
    metadata: {name: n0}
    spec: &devices {devices: {requests: [{name: n$, exactly: {deviceClassName: n$}}]}}

- name: resourceclaimtemplates
  objects: [{apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, metadata: {name: n0}, spec: {spec: *devices}}]

- name: events
  objects: [{apiVersion: v1, kind: Event, metadata: {name: n0}, involvedObject: {kind: Pod, namespace: default, name: n0}}]

- {name: configmaps, objects: [{apiVersion: v1, kind: ConfigMap, metadata: {name: n0}}]}
- {name: secrets, objects: [{apiVersion: v1, kind: Secret, metadata: {name: n0}}]}
- {name: serviceaccounts, objects: [{apiVersion: v1, kind: ServiceAccount, metadata: {name: n0}}]}
- {name: leases, objects: [{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: n0}}]}
