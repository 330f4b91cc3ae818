apiVersion: v1
kind: Namespace
metadata:
  name: demo
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: web
  namespace: demo
data:
  GREETING: hello from a config map
  page.txt: |
    a page from a config volume
---
apiVersion: v1
kind: Secret
metadata:
  name: web
  namespace: demo
stringData:
  PASSWORD: not so secret
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  namespace: demo
spec:
  replicas: 3
  selector:
    matchLabels:
      app: web
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 0
      maxSurge: 1
  template:
    metadata:
      labels:
        app: web
    spec:
      terminationGracePeriodSeconds: 5
      containers:
      - name: web
        image: localhost/testbox:v1
        ports:
        - name: http
          containerPort: 8080
        envFrom:
        - configMapRef:
            name: web
        env:
        - name: WEB_PASSWORD
          valueFrom:
            secretKeyRef:
              name: web
              key: PASSWORD
        - name: POD_IP
          valueFrom:
            fieldRef:
              fieldPath: status.podIP
        resources:
          requests:
            cpu: 20m
            memory: 16Mi
          limits:
            cpu: 500m
            memory: 64Mi
        readinessProbe:
          httpGet:
            path: /ready
            port: http
          periodSeconds: 1
          failureThreshold: 1
        livenessProbe:
          httpGet:
            path: /healthz
            port: http
          periodSeconds: 2
          failureThreshold: 2
        volumeMounts:
        - name: pages
          mountPath: /pages
      volumes:
      - name: pages
        configMap:
          name: web
          items:
          - key: page.txt
            path: page.txt
---
apiVersion: v1
kind: Service
metadata:
  name: web
  namespace: demo
spec:
  selector:
    app: web
  ports:
  - name: http
    port: 80
    targetPort: http
---
apiVersion: v1
kind: Pod
metadata:
  name: client
  namespace: demo
spec:
  # The container does not exit on SIGTERM.
  terminationGracePeriodSeconds: 1
  terminationGracePeriodSeconds: 0
  containers:
  - name: client
    image: localhost/testbox:v1
    args: [sleep]
