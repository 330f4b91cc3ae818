# The cases of `cargo xtask bench growth`. NAME stands for the object's name. Pods stay Pending.
- name: ConfigMap and Secret
  objects:
  - [/api/v1/namespaces/bench/configmaps, {data: {key: NAME}}]
  - [/api/v1/namespaces/bench/secrets, {stringData: {key: NAME}}]
- name: Pod
  objects:
  - - /api/v1/namespaces/bench/pods
    - &pod {metadata: {labels: {app: NAME}}, spec: {containers: &containers [{name: main, image: web}]}}
- name: Service
  objects:
  - &service [/api/v1/namespaces/bench/services, {spec: {selector: {app: NAME}, ports: [{port: 80}]}}]
- name: Deployment with a Service
  objects:
  - &deployment [/apis/apps/v1/namespaces/bench/deployments, {spec: {selector: &selector {matchLabels: {app: NAME}}, template: *pod}}]
  - *service
- name: Deployment with an autoscaler and a disruption budget
  objects:
  - *deployment
  - - /apis/autoscaling/v2/namespaces/bench/horizontalpodautoscalers
    - {spec: {maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: NAME}}}
  - [/apis/policy/v1/namespaces/bench/poddisruptionbudgets, {spec: {selector: *selector, maxUnavailable: 1}}]
- name: StatefulSet with a claim
  objects:
  - - /apis/apps/v1/namespaces/bench/statefulsets
    - spec:
        selector: *selector
        template: *pod
        persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}
        volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
- name: DaemonSet
  objects:
  - - /apis/apps/v1/namespaces/bench/daemonsets
    - {spec: {selector: *selector, template: {metadata: {labels: {app: NAME}}, spec: {schedulerName: none, containers: *containers}}}}
- name: Job and CronJob
  objects:
  - [/apis/batch/v1/namespaces/bench/jobs, &job {spec: {template: {spec: {restartPolicy: Never, containers: *containers}}}}]
  - [/apis/batch/v1/namespaces/bench/cronjobs, {spec: {schedule: "0 0 29 2 *", jobTemplate: *job}}]
- name: PersistentVolume with a claim
  objects:
  - [/api/v1/persistentvolumes, {spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /NAME}}}]
  - - /api/v1/namespaces/bench/persistentvolumeclaims
    - {spec: {storageClassName: "", accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
- name: ServiceAccount, Role and RoleBinding
  objects:
  - [/api/v1/namespaces/bench/serviceaccounts, {}]
  - [/apis/rbac.authorization.k8s.io/v1/namespaces/bench/roles, {rules: [{apiGroups: [""], resources: [pods], verbs: [get]}]}]
  - - /apis/rbac.authorization.k8s.io/v1/namespaces/bench/rolebindings
    - {roleRef: {kind: Role, name: NAME}, subjects: [{kind: ServiceAccount, name: NAME}]}
- name: Ingress with a Service
  objects:
  - *service
  - - /apis/networking.k8s.io/v1/namespaces/bench/ingresses
    - spec:
        ingressClassName: corten
        rules: [{host: NAME.example, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: NAME, port: {number: 80}}}}]}}]
- name: NetworkPolicy
  objects:
  - [/apis/networking.k8s.io/v1/namespaces/bench/networkpolicies, {spec: {podSelector: *selector, ingress: [{from: [{podSelector: *selector}]}]}}]
- name: Namespace
  objects:
  - [/api/v1/namespaces, {}]
- name: Node
  objects:
  - [/api/v1/nodes, {}]
- name: custom resource
  objects:
  - [/apis/bench.corten.dev/v1/namespaces/bench/widgets, {apiVersion: bench.corten.dev/v1, kind: Widget, spec: {replicas: 1}}]
