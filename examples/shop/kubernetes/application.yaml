apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: shop-web:1
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
        # A pod serves on until every node has stopped sending it requests.
        lifecycle: {preStop: {sleep: {seconds: 2}}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{name: public, port: 8080}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: catalog}
data:
  PRODUCTS: |
    [{"id": "tea", "name": "Tea", "cents": 450}, {"id": "coffee", "name": "Coffee", "cents": 700}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: catalog
  annotations: {corten.dev/restart-on-config-change: "true"}
spec:
  selector: {matchLabels: {app: catalog, track: stable}}
  template:
    metadata: {labels: {app: catalog, track: stable}}
    spec:
      containers:
      - name: catalog
        image: shop-services:1
        command: [node, catalog.js]
        envFrom: [{configMapRef: {name: catalog}}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
        lifecycle: {preStop: {sleep: {seconds: 2}}}
---
apiVersion: v1
kind: Service
metadata: {name: catalog}
spec:
  selector: {app: catalog, track: stable}
  ports: [{name: public, port: 8080}, {name: internal, port: 8081}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: orders}
spec:
  selector: {matchLabels: {app: orders}}
  template:
    metadata: {labels: {app: orders}}
    spec:
      containers:
      - name: orders
        image: shop-services:1
        command: [node, orders.js]
        env:
        - {name: PGHOST, value: postgres}
        - {name: PGUSER, value: postgres}
        - {name: PGPASSWORD, valueFrom: {secretKeyRef: {name: postgres, key: password}}}
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
        lifecycle: {preStop: {sleep: {seconds: 2}}}
---
apiVersion: v1
kind: Service
metadata: {name: orders}
spec:
  selector: {app: orders}
  ports: [{name: public, port: 8080}, {name: internal, port: 8081}]
