# The objects that every test has. Each object is older than the next.
- {kind: IngressClass, metadata: {name: corten}, spec: {controller: corten.dev/ingress}}
- kind: Node
  metadata: {name: server, annotations: {corten.dev/ingress-ports: "80,443"}}
  status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}
- kind: Node
  metadata: {name: edge, labels: {node-role.kubernetes.io/ingress: ""}}
  status: {addresses: [{type: InternalIP, address: 192.0.2.2}]}
# A worker cannot attract traffic by claiming to listen.
- kind: Node
  metadata: {name: worker, annotations: {corten.dev/ingress-ports: "80,443"}}
  status: {addresses: [{type: InternalIP, address: 192.0.2.3}]}
- kind: EndpointSlice
  metadata: {namespace: default, name: kubernetes, labels: {kubernetes.io/service-name: kubernetes}}
  endpoints: [{addresses: [192.0.2.1]}]
- {kind: Service, metadata: {namespace: a, name: web}, spec: {clusterIP: 10.43.0.5, ports: [{name: http, port: 80}]}}
- {kind: Service, metadata: {namespace: a, name: next}, spec: {ports: [{port: 80}]}}
- {kind: Service, metadata: {namespace: b, name: web}, spec: {ports: [{port: 80}]}}
- kind: EndpointSlice
  metadata: {namespace: a, name: web, labels: {kubernetes.io/service-name: web}}
  ports: [{name: http, port: 8080}]
  endpoints:
    - {addresses: [10.42.0.2]}
    - {addresses: [10.42.0.3], conditions: {ready: false}}
    - {addresses: [10.42.0.4], conditions: {ready: false, serving: true, terminating: true}}
- kind: EndpointSlice
  metadata: {namespace: a, name: next, labels: {kubernetes.io/service-name: next}}
  ports: [{port: 8080}]
  endpoints: [{addresses: [10.42.0.5], conditions: {ready: false, serving: true, terminating: true}}]
- {kind: Secret, metadata: {namespace: a, name: tls}, stringData: {tls.crt: CERTIFICATE, tls.key: KEY}}
- {kind: Secret, metadata: {namespace: a, name: id}, stringData: {issuer: "https://id.test", client-id: shop}}
