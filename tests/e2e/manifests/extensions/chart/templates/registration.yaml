{{- /* An upgrade keeps the certificate. */}}
{{- $tls := (lookup "v1" "Secret" .Release.Namespace "webhook").data }}
{{- if not $tls }}
{{- $host := printf "webhook.%s.svc" .Release.Namespace }}
{{- $ca := genCA "gadgets" 1 }}
{{- $cert := genSignedCert $host nil (list $host) 1 $ca }}
{{- $tls = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $cert.Cert) "tls.key" (b64enc $cert.Key) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata: {name: webhook}
type: kubernetes.io/tls
data: {{ toJson $tls }}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: gadgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: gadgets, kind: Gadget}
  conversion:
    strategy: Webhook
    webhook:
      conversionReviewVersions: [v1]
      clientConfig:
        caBundle: {{ get $tls "ca.crt" }}
        service: {namespace: {{ .Release.Namespace }}, name: webhook, path: /convert}
  versions:
  - name: v1
    served: true
    storage: {{ not .Values.v2 }}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec: {type: object, properties: {size: {type: integer}}}
  {{- if .Values.v2 }}
  - name: v2
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec: {type: object, properties: {length: {type: integer}}}
  {{- end }}
{{- range $kind := list "Mutating" "Validating" }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: {{ $kind }}WebhookConfiguration
metadata: {name: gadgets}
webhooks:
- name: {{ lower $kind }}.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  rules: [{apiGroups: [example.com], apiVersions: [v1], resources: [gadgets], operations: [CREATE, UPDATE]}]
  clientConfig:
    caBundle: {{ get $tls "ca.crt" }}
    service: {namespace: {{ $.Release.Namespace }}, name: webhook, path: /{{ lower $kind }}}
{{- end }}
