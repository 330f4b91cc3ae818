# Apply this directory with `kubectl apply -f`. The annotation `expect` is the cause that `corten why` must name, or
# `healthy`. The pods run the image localhost/testbox:v1. The test breaks those marked `later` in a second step.
apiVersion: v1
kind: Namespace
metadata: {name: broken}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: broken, annotations: {expect: healthy}}
data:
  mode: fast
---
apiVersion: v1
kind: Secret
metadata: {name: login, namespace: broken, annotations: {expect: healthy}}
stringData:
  password: correct-horse
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: databases.broken.example.com}
spec:
  group: broken.example.com
  scope: Namespaced
  names: {kind: Database, plural: databases, shortNames: [db]}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
