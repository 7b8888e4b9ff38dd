# A CRD with a scale subresource, which an HPA can scale like a Deployment. Creating the replicas is up to the CRD's own
# controller.
#   kubectl apply -f manifests/workloads/scaled-kind.yaml
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: crews.example.com
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Crew, plural: crews, singular: crew}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              properties:
                size: {type: integer}
            status:
              type: object
              properties:
                size: {type: integer}
                members: {type: string}
      subresources:
        status: {}
        scale:
          specReplicasPath: .spec.size
          statusReplicasPath: .status.size
          labelSelectorPath: .status.members
