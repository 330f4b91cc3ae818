# Objects that must not be reported.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: broken, annotations: {expect: healthy}}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: localhost/testbox:v1
        ports: [{name: http, containerPort: 8080}]
        readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: broken, annotations: {expect: healthy}}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: http}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: broken, annotations: {expect: healthy}}
spec:
  rules:
  - host: web.example.com
    http:
      paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: plain, namespace: broken, annotations: {expect: healthy}}
spec:
  replicas: 1
  selector: {matchLabels: {app: plain}}
  template:
    metadata: {labels: {app: plain}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: localhost/testbox:v1}]
---
apiVersion: v1
kind: Service
metadata: {name: plain, namespace: broken, annotations: {expect: healthy}}
spec:
  selector: {app: plain}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: idle, namespace: broken, annotations: {expect: healthy}}
spec:
  replicas: 0
  selector: {matchLabels: {app: idle}}
  template:
    metadata: {labels: {app: idle}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: localhost/testbox:v1}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: done, namespace: broken, annotations: {expect: healthy}}
spec:
  backoffLimit: 0
  template:
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: localhost/testbox:v1, args: [exit, "0"]}]
      restartPolicy: Never
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: unused, namespace: broken, annotations: {expect: healthy}}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: "1Mi"}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: slow-start, namespace: broken, annotations: {expect: healthy}}
spec:
  replicas: 1
  selector: {matchLabels: {app: slow-start}}
  template:
    metadata: {labels: {app: slow-start}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: localhost/testbox:v1
        readinessProbe:
          httpGet: {path: /, port: 8080}
          periodSeconds: 1
          initialDelaySeconds: 3600
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: yearly, namespace: broken, annotations: {expect: healthy}}
spec:
  schedule: "0 0 29 2 *"
  jobTemplate:
    spec:
      template:
        spec:
          terminationGracePeriodSeconds: 1
          containers: [{name: app, image: localhost/testbox:v1, args: [exit, "0"]}]
          restartPolicy: Never
