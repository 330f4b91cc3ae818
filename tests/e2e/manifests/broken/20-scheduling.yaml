# Pods that get no node.
apiVersion: apps/v1
kind: Deployment
metadata: {name: analytics, namespace: broken, annotations: {expect: InsufficientResources}}
spec:
  replicas: 12
  selector: {matchLabels: {app: analytics}}
  template:
    metadata: {labels: {app: analytics}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: localhost/testbox:v1, resources: {requests: {cpu: "500"}}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: gpu-worker, namespace: broken, annotations: {expect: NodeSelectorMismatch}}
spec:
  replicas: 1
  selector: {matchLabels: {app: gpu-worker}}
  template:
    metadata: {labels: {app: gpu-worker}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: localhost/testbox:v1}]
      nodeSelector: {accelerator: gpu}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: sidekick, namespace: broken, annotations: {expect: PodAffinityUnsatisfied}}
spec:
  replicas: 1
  selector: {matchLabels: {app: sidekick}}
  template:
    metadata: {labels: {app: sidekick}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: localhost/testbox:v1}]
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector: {matchLabels: {app: hero}}
---
apiVersion: v1
kind: Pod
metadata: {name: gated, namespace: broken, annotations: {expect: SchedulingGated}}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: app, image: localhost/testbox:v1}]
  schedulingGates: [{name: example.com/approval}]
---
apiVersion: v1
kind: Pod
metadata: {name: batch, namespace: broken, annotations: {expect: SchedulerMissing}}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: app, image: localhost/testbox:v1}]
  schedulerName: volcano
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: fast-data, namespace: broken, annotations: {expect: MissingStorageClass}}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: "1Mi"}}
  storageClassName: fast-ssd
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres, namespace: broken, annotations: {expect: MissingStorageClass}}
spec:
  replicas: 1
  selector: {matchLabels: {app: postgres}}
  template:
    metadata: {labels: {app: postgres}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: localhost/testbox:v1
        volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: fast-data}}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: static-data, namespace: broken, annotations: {expect: ClaimUnbound}}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: "1Mi"}}
  storageClassName: ""
---
apiVersion: v1
kind: Pod
metadata: {name: archiver, namespace: broken, annotations: {expect: MissingClaim}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: app
    image: localhost/testbox:v1
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: archive}}]
