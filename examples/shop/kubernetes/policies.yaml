# This policy selects every pod, so a pod accepts only the connections that this file lists.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: from-proxy}
spec:
  podSelector: {}
  ingress:
  - ports: [{port: 8080}]
    from:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
      podSelector: {matchLabels: {k8s-app: corten-ingress}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: catalog}
spec:
  podSelector: {matchLabels: {app: catalog}}
  ingress:
  - ports: [{port: 8081}]
    from: [{podSelector: {matchLabels: {app: orders}}}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: orders}
spec:
  podSelector: {matchLabels: {app: orders}}
  ingress:
  - ports: [{port: 8081}]
    from: [{podSelector: {matchLabels: {app: catalog}}}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: postgres}
spec:
  podSelector: {matchLabels: {app: postgres}}
  ingress:
  - ports: [{port: 5432}]
    from: [{podSelector: {matchLabels: {app: orders}}}]
