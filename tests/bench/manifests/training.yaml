# The objects of the workload that trains a release's server, each after its collection. Their pods never run.
- - /api/v1/namespaces/training/secrets
  - apiVersion: v1
    kind: Secret
    metadata: {labels: {tier: backend}}
    data: {username: YXBwbGljYXRpb24=, password: YSBwYXNzd29yZCBvZiB1c3VhbCBsZW5ndGg=}
- - /api/v1/namespaces/training/configmaps
  - apiVersion: v1
    kind: ConfigMap
    metadata: {labels: {tier: backend}, annotations: {description: Settings of the "orders" service}}
    data:
      LOG_LEVEL: info
      application.yaml: |
        server:
          port: 8080
          shutdown: graceful
        database:
          url: postgresql://database:5432/orders
          pool: {minimum: 2, maximum: 20}
- - /apis/coordination.k8s.io/v1/namespaces/training/leases
  - apiVersion: coordination.k8s.io/v1
    kind: Lease
    metadata: {labels: {tier: backend}}
    spec: {holderIdentity: operator-0, leaseDurationSeconds: 15, renewTime: "2026-01-01T00:00:00.000000Z"}
- - /api/v1/namespaces/training/services
  - apiVersion: v1
    kind: Service
    metadata: {labels: {tier: backend}}
    spec: {selector: {app: absent}, ports: [{name: http, port: 80, targetPort: http}, {name: metrics, port: 9090}]}
- - /api/v1/namespaces/training/pods
  - apiVersion: v1
    kind: Pod
    metadata: &metadata
      labels: {tier: backend, app.kubernetes.io/name: orders, app.kubernetes.io/version: 4.1.0}
      annotations: {prometheus.io/scrape: "true"}
    spec: &pod
      schedulerName: absent
      securityContext: {runAsNonRoot: true, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      initContainers:
      - {name: migrate, image: localhost/orders:4.1.0, command: [/orders, migrate], envFrom: [{secretRef: {name: database}}]}
      containers:
      - name: orders
        image: localhost/orders:4.1.0
        args: [--config, /etc/orders/application.yaml]
        ports: [{name: http, containerPort: 8080}]
        env:
        - {name: REGION, value: west}
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        resources: {requests: {cpu: 250m, memory: 64Mi}, limits: {cpu: "1", memory: 1Gi}}
        livenessProbe: {tcpSocket: {port: http}}
        readinessProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 5}
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        volumeMounts: [{name: settings, mountPath: /etc/orders}, {name: scratch, mountPath: /tmp}]
      volumes: [{name: settings, configMap: {name: settings}}, {name: scratch, emptyDir: {}}]
- - /apis/apps/v1/namespaces/training/deployments
  - apiVersion: apps/v1
    kind: Deployment
    metadata: *metadata
    spec: {replicas: 0, selector: {matchLabels: {tier: backend}}, template: {metadata: *metadata, spec: *pod}}
