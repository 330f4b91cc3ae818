# The Ingress is first, so that `kubectl delete` removes it before its pods. It gets no requests until they are ready.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: catalog-canary
  annotations:
    ingress.corten.dev/canary: "true"
    ingress.corten.dev/canary-weight: "10"
spec:
  ingressClassName: corten
  rules:
  - host: shop.example.com
    http:
      paths:
      - {path: /api/products, pathType: Prefix, backend: {service: {name: catalog-canary, port: {name: public}}}}
---
apiVersion: v1
kind: Service
metadata: {name: catalog-canary}
spec:
  selector: {app: catalog, track: canary}
  ports: [{name: public, port: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: catalog-canary}
spec:
  selector: {matchLabels: {app: catalog, track: canary}}
  template:
    metadata: {labels: {app: catalog, track: canary}}
    spec:
      containers:
      - name: catalog
        image: shop-services:2
        command: [node, catalog.js]
        envFrom: [{configMapRef: {name: catalog}}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
        lifecycle: {preStop: {sleep: {seconds: 2}}}
