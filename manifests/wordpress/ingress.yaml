# Every node answers for both sites: let these names lead to any of them.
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
