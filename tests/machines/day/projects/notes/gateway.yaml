# A second way to the service `web`, for the clients of its API.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: api, namespace: notes}
spec:
  gatewayClassName: skiff
  listeners: [{name: http, port: 80, protocol: HTTP, hostname: api.example.test}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: api, namespace: notes}
spec:
  parentRefs: [{name: api}]
  rules: [{backendRefs: [{name: web--site, port: 80}]}]
