# The application of one round of `cargo xtask soak`.
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {version: "$VERSION"}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 4
  selector: {matchLabels: {app: $NAME}}
  template:
    metadata: {labels: {app: $NAME, version: "$VERSION"}}
    spec:
      containers:
      - name: main
        image: localhost/soak:$NAME
        env: [{name: DRAIN_SECONDS, value: "0"}]
        readinessProbe: {httpGet: {path: /ready, port: 8080}}
        volumeMounts: [{name: settings, mountPath: /settings}]
      volumes: [{name: settings, configMap: {name: settings}}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: report}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
      - {name: main, image: "$SERVER:6443/$NAME/report:1", args: [log, "1000"], volumeMounts: [{name: data, mountPath: /data}]}
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
