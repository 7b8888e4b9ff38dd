apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: main}
spec:
  gatewayClassName: skiff
  listeners:
  - {name: http, port: 80, protocol: HTTP}
  - {name: https, port: 443, protocol: HTTPS, hostname: web.example, tls: {certificateRefs: [{name: tls}]}}
  - {name: through, port: 443, protocol: TLS, hostname: api.example, tls: {mode: Passthrough}}
  - {name: tcp, port: 7007, protocol: TCP}
  - {name: thief, port: 6443, protocol: TCP}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: main}]
  hostnames: [web.example]
  rules:
  - backendRefs: [{name: web, port: 80}, {name: echo, port: 80, weight: 0}]
    timeouts: {request: 1m}
  - matches: [{path: {value: /both}}]
    backendRefs: [{name: web, port: 80}, {name: echo, port: 80}]
  - matches: [{method: PUT, headers: [{name: X-Old, value: "1"}], queryParams: [{name: q, value: r}], path: {value: /old}}]
    filters:
    - {type: URLRewrite, urlRewrite: {hostname: inner.example, path: {type: ReplacePrefixMatch, replacePrefixMatch: /new}}}
    - {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: Accept, value: set}], remove: [X-Old]}}
    - {type: ResponseHeaderModifier, responseHeaderModifier: {add: [{name: X-Back, value: added}]}}
    backendRefs:
    - {name: echo, port: 80, filters: [{type: RequestHeaderModifier, requestHeaderModifier: {add: [{name: Accept, value: added}]}}]}
  - matches: [{path: {type: Exact, value: /away}}]
    filters: [{type: RequestRedirect, requestRedirect: {scheme: https, path: {type: ReplaceFullPath, replaceFullPath: /there}}}]
  - matches: [{path: {value: /lost}}]
    backendRefs: [{name: nobody, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: store}
spec:
  parentRefs: [{name: main, port: 80}]
  hostnames: [store.example]
  rules:
  - matches: [{method: {service: etcdserverpb.Maintenance, method: Status}}]
    backendRefs: [{name: store, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: api}
spec:
  parentRefs: [{name: main}]
  hostnames: [api.example]
  rules: [{backendRefs: [{name: kubernetes, namespace: default, port: 443}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {name: echo}
spec:
  parentRefs: [{name: main, sectionName: tcp}]
  rules: [{backendRefs: [{name: echo, port: 80}]}]
