apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: profiles.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: profiles, kind: Profile}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          maxSize: {type: integer}
