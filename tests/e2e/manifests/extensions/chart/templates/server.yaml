apiVersion: v1
kind: ConfigMap
metadata: {name: webhook}
data:
  webhook.py: {{ .Files.Get "webhook.py" | quote }}
---
apiVersion: v1
kind: Service
metadata: {name: webhook}
spec:
  selector: {app: webhook}
  ports: [{port: 443, targetPort: https}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: webhook}
spec:
  selector: {matchLabels: {app: webhook}}
  template:
    metadata: {labels: {app: webhook}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: localhost/kopf:1
        command: [python3, /app/webhook.py, "{{ .Values.maxSize }}"]
        ports: [{name: https, containerPort: 8443}]
        readinessProbe: {tcpSocket: {port: https}, periodSeconds: 1}
        volumeMounts: [{name: app, mountPath: /app}, {name: tls, mountPath: /tls}]
      volumes: [{name: app, configMap: {name: webhook}}, {name: tls, secret: {secretName: webhook}}]
