# Prometheus with the permissions that docs/operations/monitoring.md names. The test creates the ConfigMap from that page.
apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: prometheus}
rules:
- {nonResourceURLs: [/metrics], verbs: [get]}
- {apiGroups: [""], resources: [nodes/metrics], verbs: [get]}
- {apiGroups: [""], resources: [nodes, pods, services, endpoints], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: prometheus}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: prometheus}
subjects: [{kind: ServiceAccount, name: prometheus, namespace: demo}]
---
apiVersion: v1
kind: Pod
metadata: {name: prometheus}
spec:
  serviceAccountName: prometheus
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    image: localhost/testbox:v1
    command: [/prometheus, --config.file=/config/prometheus.yml, --storage.tsdb.path=/data]
    volumeMounts:
    - {name: config, mountPath: /config}
    - {name: program, mountPath: /prometheus, readOnly: true}
    - {name: lib, mountPath: /lib, readOnly: true}
    - {name: lib64, mountPath: /lib64, readOnly: true}
  volumes:
  - {name: config, configMap: {name: prometheus}}
  - {name: program, hostPath: {path: PROMETHEUS_PATH}}
  - {name: lib, hostPath: {path: /lib}}
  - {name: lib64, hostPath: {path: /lib64}}
