apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.bench.corten.dev}
spec:
  group: bench.corten.dev
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            required: [replicas]
            x-kubernetes-validations: [{rule: self.replicas <= self.maxReplicas}]
            properties:
              replicas: {type: integer, minimum: 0}
              maxReplicas: {type: integer, default: 10}
              text: {type: string, maxLength: 1000}
              settings: {type: object, additionalProperties: {type: string}}
              ports:
                type: array
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [name]
                items:
                  type: object
                  required: [name]
                  properties:
                    name: {type: string, pattern: "^[a-z0-9-]+$"}
                    port: {type: integer, minimum: 1, maximum: 65535}
                    protocol: {type: string, enum: [TCP, UDP], default: TCP}
          status: {type: object, x-kubernetes-preserve-unknown-fields: true}
