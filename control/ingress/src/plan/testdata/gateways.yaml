- {kind: GatewayClass, metadata: {name: corten}, spec: {controllerName: corten.dev/ingress}}
- {kind: Namespace, metadata: {name: b, labels: {team: shop}}}
- kind: Gateway
  metadata: {namespace: a, name: main}
  spec:
    gatewayClassName: corten
    listeners:
      - {name: any, port: 80, protocol: HTTP}
      - name: team
        port: 80
        protocol: HTTP
        hostname: "*.team.test"
        allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {team: shop}}}}
      - {name: https, port: 443, protocol: HTTPS, hostname: "*.tls.test", tls: {certificateRefs: [{name: tls}]}}
      - {name: tcp, port: 5432, protocol: TCP}
      - {name: ssh, port: 22, protocol: HTTP}
- kind: Gateway
  metadata: {namespace: b, name: invalid}
  spec:
    gatewayClassName: corten
    listeners:
      - {name: taken, port: 80, protocol: HTTP, hostname: x.test}
      - {name: secret, port: 443, protocol: HTTPS, hostname: b.test, tls: {certificateRefs: [{name: tls, namespace: a}]}}
- kind: HTTPRoute
  metadata: {namespace: a, name: redirect}
  spec:
    parentRefs: [{name: main, sectionName: any}]
    rules: [{matches: [{path: {value: /long/path}}], filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]}]
- kind: HTTPRoute
  metadata: {namespace: a, name: rules}
  spec:
    parentRefs: [{name: main, port: 80}, {name: main, sectionName: https}, {name: main, sectionName: none}, {name: other}]
    hostnames: [x.test, isolated.team.test]
    rules:
      - backendRefs: [{name: web, port: 80, weight: 9}, {name: web, namespace: b, port: 80}]
      - matches: [{headers: [{name: X-A, value: "1"}]}, {method: POST}, {path: {type: Exact, value: /}}]
        filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /new}}}]
        backendRefs: [{name: next, port: 80}]
      - {matches: [{path: {value: /filtered}}], filters: [{type: ExtensionRef}], backendRefs: [{name: web, port: 80}]}
  status: {parents: [{parentRef: {name: other}, controllerName: example.test/other}]}
- kind: ReferenceGrant
  metadata: {namespace: a, name: web}
  spec:
    from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: b}]
    to: [{group: "", kind: Service, name: web}]
- kind: HTTPRoute
  metadata: {namespace: b, name: granted}
  spec:
    parentRefs: [{name: main, namespace: a}, {name: main, namespace: a, sectionName: any}]
    rules: [{backendRefs: [{name: web, namespace: a, port: 80}], timeouts: {request: 5s}}]
- kind: HTTPRoute
  metadata: {namespace: a, name: orphan}
  spec: {parentRefs: [{name: deleted}]}
  status: {parents: [{parentRef: {name: deleted}, controllerName: corten.dev/ingress}]}
