- {kind: Service, metadata: {namespace: b, name: db}, spec: {clusterIP: 10.43.0.6}}
- {kind: Service, metadata: {namespace: b, name: granted}, spec: {clusterIP: 10.43.0.7}}
- kind: Service
  metadata: {namespace: b, name: listed, annotations: {ingress.corten.dev/auth-namespaces: "c, a"}}
  spec: {clusterIP: 10.43.0.8}
- {kind: Service, metadata: {namespace: a, name: alias}, spec: {type: ExternalName, externalName: db.b.svc}}
- {kind: Secret, metadata: {namespace: a, name: db}, stringData: {issuer: "https://db.b.svc", client-id: shop}}
- kind: ReferenceGrant
  metadata: {namespace: b, name: grant}
  spec: {from: [{group: networking.k8s.io, kind: Ingress, namespace: a}], to: [{kind: Service, name: granted}]}
- kind: Ingress
  metadata: {namespace: a, name: name, annotations: {ingress.corten.dev/auth-url: "http://db.b.svc"}}
  spec: {defaultBackend: &web {service: {name: web, port: {number: 80}}}, rules: [{host: name}]}
- kind: Ingress
  metadata: {namespace: a, name: address, annotations: {ingress.corten.dev/auth-url: "http://10.43.0.6"}}
  spec: {defaultBackend: *web, rules: [{host: address}]}
- kind: Ingress
  metadata: {namespace: a, name: issuer, annotations: {ingress.corten.dev/auth-jwt: db}}
  spec: {defaultBackend: *web, rules: [{host: issuer}]}
- kind: Ingress
  metadata: {namespace: a, name: alias, annotations: {ingress.corten.dev/auth-url: "http://alias"}}
  spec: {defaultBackend: *web, rules: [{host: alias}]}
- kind: Ingress
  metadata: {namespace: a, name: own-address, annotations: {ingress.corten.dev/auth-url: "http://10.43.0.5"}}
  spec: {defaultBackend: *web, rules: [{host: own-address}]}
- kind: Ingress
  metadata: {namespace: a, name: granted, annotations: {ingress.corten.dev/auth-url: "http://granted.b.svc"}}
  spec: {defaultBackend: *web, rules: [{host: granted}]}
- kind: Ingress
  metadata: {namespace: a, name: listed, annotations: {ingress.corten.dev/auth-url: "http://listed.b.svc"}}
  spec: {defaultBackend: *web, rules: [{host: listed}]}
