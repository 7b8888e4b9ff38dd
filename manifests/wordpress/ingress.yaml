# Every node serves both sites. Point these host names at any node.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: sites
spec:
  rules:
    - host: boats.example
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: boats
                port:
                  number: 80
    - host: knots.example
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: knots
                port:
                  number: 80
