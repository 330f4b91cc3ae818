# One pod for each feature that holds kernel resources.
apiVersion: v1
kind: Service
metadata:
  name: web
  namespace: storm
spec:
  type: NodePort
  selector:
    app: web
  ports:
  - port: 80
    targetPort: 8080
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  namespace: storm
spec:
  replicas: 2
  selector:
    matchLabels:
      app: web
  template:
    metadata:
      labels:
        app: web
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - name: web
        image: localhost/testbox:v1
        resources:
          limits:
            memory: 64Mi
        readinessProbe:
          httpGet:
            path: /ready
            port: 8080
          periodSeconds: 1
---
apiVersion: v1
kind: Pod
metadata:
  name: twins
  namespace: storm
spec:
  terminationGracePeriodSeconds: 2
  shareProcessNamespace: true
  initContainers:
  - name: first
    image: localhost/testbox:v1
    args: [write, /shared/first, done]
    volumeMounts:
    - name: shared
      mountPath: /shared
  - name: sidecar
    image: localhost/testbox:v1
    args: [sleep]
    restartPolicy: Always
  containers:
  - name: one
    image: localhost/testbox:v1
    volumeMounts:
    - name: shared
      mountPath: /shared
  - name: two
    image: localhost/testbox:v1
    args: [sleep]
  volumes:
  - name: shared
    emptyDir:
      medium: Memory
---
apiVersion: v1
kind: Pod
metadata:
  name: port
  namespace: storm
spec:
  terminationGracePeriodSeconds: 2
  containers:
  - name: main
    image: localhost/testbox:v1
    ports:
    - containerPort: 8080
      hostPort: 18081
---
apiVersion: v1
kind: Pod
metadata:
  name: host
  namespace: storm
spec:
  terminationGracePeriodSeconds: 2
  hostNetwork: true
  containers:
  - name: main
    image: localhost/testbox:v1
    env:
    - name: PORT
      value: "18080"
