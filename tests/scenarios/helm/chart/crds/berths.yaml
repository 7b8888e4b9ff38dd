apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: berths.harbour.example.com}
spec:
  group: harbour.example.com
  scope: Namespaced
  names: {plural: berths, kind: Berth}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          metres: {type: integer, minimum: 1}
