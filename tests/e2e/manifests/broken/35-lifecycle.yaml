# Pods that the node cannot start or has ended, and pods that do not become ready.
apiVersion: v1
kind: Pod
metadata: {name: no-profile, namespace: broken, annotations: {expect: StartFailed}}
spec:
  terminationGracePeriodSeconds: 1
  securityContext: {seccompProfile: {type: Localhost, localhostProfile: absent.json}}
  containers: [{name: app, image: localhost/testbox:v1}]
---
apiVersion: v1
kind: Pod
metadata: {name: overdue, namespace: broken, annotations: {expect: PodFailed}}
spec:
  terminationGracePeriodSeconds: 1
  activeDeadlineSeconds: 2
  containers: [{name: app, image: localhost/testbox:v1}]
---
apiVersion: v1
kind: Pod
metadata: {name: verbose, namespace: broken, annotations: {expect: Evicted}}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: app, image: localhost/testbox:v1, resources: {limits: {ephemeral-storage: 1Ki}}}]
---
apiVersion: v1
kind: Pod
metadata: {name: unregistered, namespace: broken, annotations: {expect: ReadinessGatePending}}
spec:
  terminationGracePeriodSeconds: 1
  readinessGates: [{conditionType: example.com/registered}]
  containers: [{name: app, image: localhost/testbox:v1}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: warming-up, namespace: broken, annotations: {expect: RolloutStuck}}
spec:
  replicas: 1
  progressDeadlineSeconds: 5
  selector: {matchLabels: {app: warming-up}}
  template:
    metadata: {labels: {app: warming-up}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: localhost/testbox:v1, readinessProbe: {tcpSocket: {port: 8080}, initialDelaySeconds: 3600}}]
