apiVersion: apps/v1
kind: Deployment
metadata: {name: identity}
spec:
  selector: {matchLabels: {app: identity}}
  template:
    metadata: {labels: {app: identity}}
    spec:
      containers:
      - name: identity
        image: shop-identity:1
        env:
        - {name: REDIRECT_URI, value: "https://shop.example.com/.corten/callback"}
        - {name: ISSUER, valueFrom: {secretKeyRef: {name: sign-in, key: issuer}}}
        - {name: CLIENT_SECRET, valueFrom: {secretKeyRef: {name: sign-in, key: client-secret}}}
        - {name: PASSWORD, valueFrom: {secretKeyRef: {name: accounts, key: password}}}
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
---
apiVersion: v1
kind: Service
metadata: {name: identity}
spec:
  selector: {app: identity}
  ports: [{name: public, port: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: identity
  annotations:
    ingress.corten.dev/acme: "true"
    ingress.corten.dev/proxy-body-size: 16k
spec:
  ingressClassName: corten
  rules:
  - host: id.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: identity, port: {name: public}}}}
