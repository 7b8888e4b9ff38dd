# FIRST is the first node; OUTSIDE is the client's machine, where the scenario listens at MIRROR and at ECHO.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: guarded}
spec:
  gatewayClassName: skiff
  addresses: [{value: FIRST}]
  allowedListeners: {namespaces: {from: Same}}
  tls:
    frontend: {default: {validation: {caCertificateRefs: [{group: "", kind: ConfigMap, name: member}]}}}
    backend: {clientCertificateRef: {name: member}}
  listeners:
  - {name: https, port: 8443, protocol: HTTPS, tls: {certificateRefs: [{name: guard}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: ListenerSet
metadata: {name: more}
spec:
  parentRef: {name: guarded}
  listeners:
  - {name: http, port: 8081, protocol: HTTP}
  - {name: tls, port: 8444, protocol: TLS, tls: {mode: Terminate, certificateRefs: [{name: guard}]}}
  - {name: udp, port: 8081, protocol: UDP}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: inner}
spec:
  parentRefs: [{name: guarded}]
  rules: [{backendRefs: [{name: echo, port: 80}]}]
---
# Its backend is the listener above: one request passes both ends of TLS with certificates on both sides.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: outer}
spec:
  parentRefs: [{kind: ListenerSet, name: more}]
  rules:
  - matches: [{path: {type: RegularExpression, value: '/v\d+'}}]
    filters:
    - {type: CORS, cors: {allowOrigins: ["https://*.example"]}}
    - {type: RequestMirror, requestMirror: {backendRef: {name: outside, port: 80}, percent: 100}}
    backendRefs: [{name: guard, port: 443}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: guard}
spec:
  targetRefs: [{group: "", kind: Service, name: guard}]
  validation: {hostname: guard.example, caCertificateRefs: [{group: "", kind: ConfigMap, name: guard}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: ended}
spec:
  parentRefs: [{kind: ListenerSet, name: more}]
  hostnames: [guard.example]
  rules: [{backendRefs: [{name: echo, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {name: echo}
spec:
  parentRefs: [{kind: ListenerSet, name: more}]
  rules: [{backendRefs: [{name: outside, port: 7}]}]
---
apiVersion: v1
kind: Service
metadata: {name: guard}
spec: {ports: [{port: 443, appProtocol: https}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: guard, labels: {kubernetes.io/service-name: guard}}
addressType: IPv4
ports: [{port: 8443}]
endpoints: [{addresses: [FIRST]}]
---
apiVersion: v1
kind: Service
metadata: {name: outside}
spec: {ports: [{name: mirror, port: 80}, {name: echo, port: 7, protocol: UDP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: outside, labels: {kubernetes.io/service-name: outside}}
addressType: IPv4
ports: [{name: mirror, port: MIRROR}, {name: echo, port: ECHO, protocol: UDP}]
endpoints: [{addresses: [OUTSIDE]}]
