# Anyone. The certificate applies to every Ingress of the host.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    ingress.corten.dev/acme: "true"
spec:
  ingressClassName: corten
  rules:
  - host: shop.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {name: public}}}}
      - {path: /api/products, pathType: Prefix, backend: {service: {name: catalog, port: {name: public}}}}
---
# Every account of the provider.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: orders
  annotations:
    ingress.corten.dev/auth-oidc: sign-in
spec:
  ingressClassName: corten
  rules:
  - host: shop.example.com
    http:
      paths:
      - {path: /api/orders, pathType: Prefix, backend: {service: {name: orders, port: {name: public}}}}
---
# Administrators only.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: admin
  annotations:
    ingress.corten.dev/auth-oidc: sign-in
    ingress.corten.dev/auth-claims: groups=admins
spec:
  ingressClassName: corten
  rules:
  - host: shop.example.com
    http:
      paths:
      - {path: /api/admin, pathType: Prefix, backend: {service: {name: orders, port: {name: public}}}}
