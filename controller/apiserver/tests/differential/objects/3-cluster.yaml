- apiVersion: certificates.k8s.io/v1
  kind: CertificateSigningRequest
  metadata: {name: stored}
  spec: &request
    request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlISU1IRUNBUUF3RHpFTk1Bc0dBMVVFQXd3RWRYTmxjakJaTUJNR0J5cUdTTTQ5QWdFR0NDcUdTTTQ5QXdFSApBMElBQkx2ZG0xRFZ4VXhJM21JZklYTWk2ZHBrL1FWM2NJUitQTEdWc3haWUZ5dE4zZnRUZTRZeWdpUGp3RjY4CkkrWC85ZWxVYWM1S05TSnFocVVRMmRzbEhuT2dBREFLQmdncWhrak9QUVFEQWdOSEFEQkVBaUJNT01DSE8raU8KY0NYeGMvZUIxd243U3JOcjFVMFg3UTZ2L1FidjNhakczZ0lnTEZYUnFmK0xXUEhySGV0R0cvZWM5bWFaaVBpNwpXci9XRDBOdElFTXBkSTA9Ci0tLS0tRU5EIENFUlRJRklDQVRFIFJFUVVFU1QtLS0tLQo=
    signerName: example.com/signer
    expirationSeconds: 3600
    usages: [client auth, digital signature]
- apiVersion: certificates.k8s.io/v1
  kind: CertificateSigningRequest
  metadata: {name: issued}
  spec: {<<: *request, signerName: kubernetes.io/kube-apiserver-client}
  status:
    conditions: [{type: Failed, status: "True", reason: Bad}]
    certificate: &certificate LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCk1JSUJjakNDQVJlZ0F3SUJBZ0lVZUVRa3orNEhEeDNObGZ3LytnSnVkL2JwSjVzd0NnWUlLb1pJemowRUF3SXcKRFRFTE1Ba0dBMVVFQXd3Q1kyRXdJQmNOTWpZeE1qSTJNRGN6T1RVNVdoZ1BNakV5TmpFeU1ESXdOek01TlRsYQpNQTB4Q3pBSkJnTlZCQU1NQW1OaE1Ga3dFd1lIS29aSXpqMENBUVlJS29aSXpqMERBUWNEUWdBRXU5MmJVTlhGClRFamVZaDhoY3lMcDJtVDlCWGR3aEg0OHNaV3pGbGdYSzAzZCsxTjdoaktDSStQQVhyd2o1Zi8xNlZScHprbzEKSW1xR3BSRFoyeVVlYzZOVE1GRXdIUVlEVlIwT0JCWUVGRTV0VXVFT3lya3MzYnZPN29YMjZkMjEvdW5FTUI4RwpBMVVkSXdRWU1CYUFGRTV0VXVFT3lya3MzYnZPN29YMjZkMjEvdW5FTUE4R0ExVWRFd0VCL3dRRk1BTUJBZjh3CkNnWUlLb1pJemowRUF3SURTUUF3UmdJaEFPRlNpNUhDeG9valdUQi9GQ2pUUzArcGRmbFdiU1N0YTVXQkpoS0gKa3RjWUFpRUEwejc2YlRsV0locjVwM1lMTmhxMnIyemtocGJYRUFXNkZqVjVOYWtzNTdjPQotLS0tLUVORCBDRVJUSUZJQ0FURS0tLS0tCg==
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata: {name: stored}
  spec:
    ingressClassName: a
    defaultBackend: {resource: {apiGroup: example.com, kind: Bucket, name: a}}
    tls: [{hosts: [a.example.com], secretName: a}]
    rules:
      - {host: a.example.com, http: {paths: [{path: /a, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}}]}}
      - {host: "*.example.com", http: {paths: [{path: /b, pathType: ImplementationSpecific, backend: {service: {name: a, port: {name: web}}}}]}}
  status: {loadBalancer: {ingress: [{ip: 192.0.2.1, hostname: a.example.com, ports: [{port: 80, protocol: TCP}]}]}}
- {apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: stored}, spec: {controller: example.com/a, parameters: {apiGroup: example.com, kind: Options, name: a, scope: Namespace, namespace: a}}}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: stored}
  spec:
    podSelector: &selector {matchLabels: {app: a}, matchExpressions: [{key: tier, operator: In, values: [web]}]}
    policyTypes: [Ingress, Egress]
    ingress: [{from: [{podSelector: {}, namespaceSelector: *selector}], ports: [{port: web}]}]
    egress: [{to: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16]}}], ports: [{protocol: UDP, port: 53, endPort: 60}]}]
- {apiVersion: networking.k8s.io/v1, kind: IPAddress, metadata: {name: 10.97.0.1}, spec: {parentRef: {group: example.com, resource: things, namespace: a, name: a}}}
- apiVersion: networking.k8s.io/v1
  kind: ServiceCIDR
  metadata: {name: stored}
  spec: {cidrs: [10.96.0.0/16]}
  status: {conditions: [&condition {type: Checked, status: "True", reason: Fine, message: fine, lastTransitionTime: "2025-01-01T00:00:00Z"}]}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: stored}, rules: [&rule {apiGroups: [""], resources: [pods], resourceNames: [a], verbs: [get]}]}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: stored}, rules: [*rule, {nonResourceURLs: [/a], verbs: [get]}], aggregationRule: {clusterRoleSelectors: [*selector]}}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: RoleBinding
  metadata: {name: stored}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: a}
  subjects: &subjects [{kind: User, name: a}, {kind: Group, name: b}, {kind: ServiceAccount, name: c, namespace: d}]
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: stored}, roleRef: {kind: ClusterRole, name: a}, subjects: *subjects}
- {apiVersion: authentication.k8s.io/v1, kind: TokenReview, spec: {token: a, audiences: [a]}}
- {apiVersion: authentication.k8s.io/v1, kind: SelfSubjectReview}
- apiVersion: authorization.k8s.io/v1
  kind: SubjectAccessReview
  spec:
    user: nobody
    groups: [none]
    extra: {a: [b]}
    resourceAttributes: &attributes
      {namespace: test, verb: list, resource: pods, fieldSelector: {rawSelector: a=b}, labelSelector: {requirements: [{key: a, operator: In, values: [b]}]}}
- {apiVersion: authorization.k8s.io/v1, kind: LocalSubjectAccessReview, spec: {user: nobody, resourceAttributes: *attributes}}
- {apiVersion: authorization.k8s.io/v1, kind: SelfSubjectAccessReview, spec: {nonResourceAttributes: {path: /a, verb: get}}}
- {apiVersion: authorization.k8s.io/v1, kind: SelfSubjectRulesReview, spec: {namespace: test}}
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: PriorityLevelConfiguration
  metadata: {name: stored}
  spec: {type: Limited, limited: {nominalConcurrencyShares: 5, lendablePercent: 10, borrowingLimitPercent: 10, limitResponse: {type: Queue, queuing: {queues: 16, handSize: 4, queueLengthLimit: 10}}}}
  status: {conditions: [*condition]}
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: FlowSchema
  metadata: {name: stored}
  spec:
    priorityLevelConfiguration: {name: stored}
    matchingPrecedence: 500
    distinguisherMethod: {type: ByUser}
    rules:
      - subjects: [{kind: User, user: {name: a}}, {kind: Group, group: {name: b}}, {kind: ServiceAccount, serviceAccount: {name: c, namespace: d}}]
        resourceRules: [{verbs: [get], apiGroups: [""], resources: [pods], namespaces: [a], clusterScope: true}]
        nonResourceRules: [{verbs: [get], nonResourceURLs: [/a/*]}]
  status: {conditions: [*condition]}
- apiVersion: resource.k8s.io/v1
  kind: DeviceClass
  metadata: {name: stored}
  spec: {selectors: &devices [{cel: {expression: "device.driver == 'a'"}}], config: [{opaque: &opaque {driver: gpu.example.com, parameters: {a: b}}}], extendedResourceName: example.com/accelerator}
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaim
  metadata: {name: stored}
  spec: &claim
    devices:
      requests:
        - {name: a, exactly: {deviceClassName: a, count: 2, selectors: *devices, capacity: {requests: {memory: 1Gi}}, tolerations: [{key: a, operator: Equal, value: b, effect: NoSchedule}]}}
        - {name: b, firstAvailable: [{name: c, deviceClassName: a, allocationMode: All}]}
      constraints: [{requests: [a, b/c], matchAttribute: example.com/numa}]
      config: [{requests: [a], opaque: *opaque}]
  status:
    allocation:
      devices:
        results: [{request: a, driver: gpu.example.com, pool: a, device: a}]
        config: [{source: FromClaim, requests: [a], opaque: *opaque}]
      nodeSelector: &nodes {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: In, values: [b]}]}]}
    reservedFor: [{resource: pods, name: a, uid: "1"}]
    devices: [{driver: gpu.example.com, pool: a, device: a, conditions: [*condition], data: {a: b}, networkData: {interfaceName: eth0, ips: [10.1.2.3/24], hardwareAddress: a}}]
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: pending}, spec: {devices: {requests: [{name: a, exactly: {deviceClassName: a}}]}}}
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, metadata: {name: stored}, spec: {metadata: {labels: {a: b}}, spec: *claim}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  metadata: {name: stored}
  spec:
    driver: gpu.example.com
    nodeName: node
    pool: {name: a/b, generation: 1, resourceSliceCount: 1}
    devices:
      - name: a
        attributes: {model: {string: a}, example.com/numa: {int: 1}, driver: {version: 1.2.3}, fast: {bool: true}}
        capacity: {memory: {value: 1Gi}}
        taints: [{key: a, value: b, effect: NoSchedule}]
- {apiVersion: resource.k8s.io/v1, kind: ResourceSlice, metadata: {name: shared}, spec: {driver: gpu.example.com, nodeSelector: *nodes, pool: {name: a, resourceSliceCount: 1}}}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingWebhookConfiguration
  metadata: {name: stored}
  webhooks:
    - &webhook
      name: a.example.com
      admissionReviewVersions: [v1]
      sideEffects: None
      timeoutSeconds: 5
      clientConfig: {service: {namespace: a, name: a, path: /a, port: 443}, caBundle: *certificate}
      rules: &rules [{operations: [CREATE], apiGroups: [unused.example.com], apiVersions: [v1], resources: [things, things/status], scope: Namespaced}]
      objectSelector: *selector
      matchConditions: &conditions [{name: a, expression: "object.metadata.name == 'a'"}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingWebhookConfiguration
  metadata: {name: stored}
  webhooks: [{<<: *webhook, reinvocationPolicy: IfNeeded, clientConfig: {url: "https://webhook.invalid/a"}}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  metadata: {name: stored}
  spec:
    <<: &policy
      paramKind: {apiVersion: v1, kind: ConfigMap}
      matchConstraints: &match {resourceRules: *rules, excludeResourceRules: [{operations: ["*"], apiGroups: [a], apiVersions: ["*"], resources: ["*"], resourceNames: [a]}], namespaceSelector: *selector}
      matchConditions: *conditions
      variables: [{name: limit, expression: "5"}]
    validations: [{expression: "object.spec.size < 5", message: text, messageExpression: "'text'", reason: Invalid}]
    auditAnnotations: [{key: a, valueExpression: "'text'"}]
  status: {observedGeneration: 1, conditions: [*condition], typeChecking: {expressionWarnings: [{fieldRef: "spec.validations[0].expression", warning: text}]}}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicyBinding
  metadata: {name: stored}
  spec: {policyName: unused, validationActions: [Deny, Audit], paramRef: {name: a, namespace: a, parameterNotFoundAction: Deny}, matchResources: *match}
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingAdmissionPolicy
  metadata: {name: stored}
  spec:
    <<: *policy
    reinvocationPolicy: Never
    mutations:
      - {patchType: ApplyConfiguration, applyConfiguration: {expression: "Object{spec: Object.spec{size: 1}}"}}
      - {patchType: JSONPatch, jsonPatch: {expression: "[JSONPatch{op: 'remove', path: '/a'}]"}}
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingAdmissionPolicyBinding
  metadata: {name: stored}
  spec: {policyName: unused, paramRef: {selector: *selector, parameterNotFoundAction: Allow}, matchResources: *match}
- apiVersion: apiregistration.k8s.io/v1
  kind: APIService
  metadata: {name: v1.stored.example.org}
  spec: {group: stored.example.org, version: v1, groupPriorityMinimum: 100, versionPriority: 10, caBundle: *certificate, service: {namespace: a, name: a, port: 443}}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: gadgets.stored.example.org}
  spec:
    group: stored.example.org
    scope: Cluster
    names: {plural: gadgets, kind: Gadget}
    conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: {service: {namespace: a, name: a, path: /a}}}}
    versions:
      - {name: v2, served: true, storage: true, schema: &open {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
      - {name: v2beta1, served: false, storage: false, deprecated: true, deprecationWarning: text, schema: *open}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: widgets.stored.example.com}
  spec:
    group: stored.example.com
    scope: Namespaced
    names: {plural: widgets, singular: widget, kind: Widget, listKind: WidgetList, shortNames: [wd], categories: [all]}
    versions:
      - name: v1
        served: true
        storage: true
        subresources: {status: {}, scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas, labelSelectorPath: .status.selector}}
        additionalPrinterColumns: [{name: Size, type: integer, format: int32, jsonPath: .spec.replicas, priority: 1}]
        selectableFields: [{jsonPath: .spec.color}]
        schema:
          openAPIV3Schema:
            type: object
            properties:
              spec:
                type: object
                required: [color]
                x-kubernetes-validations: [{rule: "self.replicas < 1000", message: text, reason: FieldValueForbidden, fieldPath: .replicas}]
                properties:
                  replicas: {type: integer, minimum: 0, default: 1}
                  color: {type: string, enum: [red, green]}
                  id: {type: string, pattern: "^[a-z]+$", minLength: 1, maxLength: 10, x-kubernetes-validations: [{rule: self == oldSelf}]}
                  ratio: {type: number, maximum: 1, exclusiveMaximum: true, nullable: true}
                  since: {type: string, format: date-time}
                  port: {x-kubernetes-int-or-string: true, anyOf: [{type: integer}, {type: string}]}
                  tags: {type: array, maxItems: 3, x-kubernetes-list-type: set, items: {type: string}}
                  limits: {type: object, maxProperties: 2, additionalProperties: {type: integer, maximum: 100}}
                  parts:
                    type: array
                    x-kubernetes-list-type: map
                    x-kubernetes-list-map-keys: [name]
                    items: {type: object, required: [name], properties: {name: {type: string}, spare: {type: boolean, default: false}}}
                  source: {type: object, properties: {url: {type: string}, file: {type: string}}, oneOf: [{required: [url]}, {required: [file]}]}
                  template: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
              status: {type: object, properties: {replicas: {type: integer}, selector: {type: string, maxLength: 63}}}
- apiVersion: stored.example.com/v1
  kind: Widget
  metadata: {name: one}
  spec:
    replicas: 2
    color: red
    id: abc
    ratio: 0.5
    since: "2025-01-01T00:00:00Z"
    port: 80
    tags: [a, b]
    limits: {a: 1}
    parts: [{name: a}, {name: b, spare: true}]
    source: {url: a}
    template: {apiVersion: v1, kind: ConfigMap, metadata: {name: a}}
  status: {replicas: 1, selector: a=b}
