- {kind: ConfigMap, metadata: {namespace: kube-system, name: corten-ingress-hosts}, data: {owners: "held b\nleft c\n"}}
- kind: Ingress
  metadata: {namespace: a, name: older}
  spec: &spec
    ingressClassName: corten
    defaultBackend: &web {service: {name: web, port: {number: 80}}}
    rules: [{host: held}, {host: left}, {host: new}]
- {kind: Ingress, metadata: {namespace: b, name: newer}, spec: *spec}
- {kind: Ingress, metadata: {namespace: a, name: no-class}, spec: {defaultBackend: *web}}
- kind: Ingress
  metadata: {namespace: a, name: tls}
  spec: {ingressClassName: corten, defaultBackend: *web, tls: [{secretName: tls}], rules: [{host: x.tls.test}]}
# The server already listens and keeps the port. The other proxy does not take it.
- {kind: Service, metadata: {namespace: c, name: pending}, spec: {type: LoadBalancer, ports: [{port: 80}]}}
- {kind: Service, metadata: {namespace: c, name: rival}, spec: {externalIPs: [192.0.2.1], ports: [{port: 80}]}}
- kind: Pod
  metadata: {namespace: c, name: other-proxy}
  spec: {nodeName: server, containers: [{name: c, ports: [{containerPort: 443, hostPort: 443}]}]}
- kind: Pod
  metadata: {namespace: c, name: first}
  spec: {nodeName: edge, containers: [{name: c, ports: [{containerPort: 443, hostPort: 443}]}]}
# It was served before they asked for the ports.
- kind: Ingress
  metadata: {namespace: a, name: served-without-class}
  spec: {defaultBackend: *web, rules: [{host: served}]}
  status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}
