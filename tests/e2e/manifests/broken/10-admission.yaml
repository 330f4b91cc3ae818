# Pods that the API server rejects. The policies match only the workloads of this file.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: require-team}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
    objectSelector: {matchLabels: {app: no-team}}
  validations:
  - expression: "'team' in object.metadata.labels"
    message: "every pod needs a team label"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: require-team}
spec:
  policyName: require-team
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: scanner}
webhooks:
- name: scan.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  objectSelector: {matchLabels: {app: unscanned}}
  clientConfig: {service: {namespace: broken, name: scanner}}
---
apiVersion: v1
kind: Namespace
metadata: {name: broken-restricted, labels: {pod-security.kubernetes.io/enforce: restricted}}
---
apiVersion: v1
kind: Namespace
metadata: {name: broken-limited}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: team, namespace: broken-limited}
spec:
  hard: {pods: "0"}
---
apiVersion: v1
kind: LimitRange
metadata: {name: small, namespace: broken-limited}
spec:
  limits: [{type: Container, max: {memory: "64Mi"}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: no-team, namespace: broken, annotations: {expect: AdmissionPolicyDenied}}
spec:
  replicas: 1
  selector: {matchLabels: {app: no-team}}
  template:
    metadata: {labels: {app: no-team}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: localhost/testbox:v1}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: unscanned, namespace: broken, annotations: {expect: WebhookUnavailable}}
spec:
  replicas: 1
  selector: {matchLabels: {app: unscanned}}
  template:
    metadata: {labels: {app: unscanned}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: localhost/testbox:v1}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: no-account, namespace: broken, annotations: {expect: MissingServiceAccount}}
spec:
  replicas: 1
  selector: {matchLabels: {app: no-account}}
  template:
    metadata: {labels: {app: no-account}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: localhost/testbox:v1}]
      serviceAccountName: deployer
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: as-root, namespace: broken-restricted, annotations: {expect: PodSecurityDenied}}
spec:
  selector: {matchLabels: {app: as-root}}
  template:
    metadata: {labels: {app: as-root}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: localhost/testbox:v1}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: too-large, namespace: broken-limited, annotations: {expect: LimitRangeViolated}}
spec:
  replicas: 1
  selector: {matchLabels: {app: too-large}}
  template:
    metadata: {labels: {app: too-large}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: localhost/testbox:v1, resources: {limits: {memory: "1Gi"}}}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: over-quota, namespace: broken-limited, annotations: {expect: QuotaExceeded}}
spec:
  replicas: 1
  selector: {matchLabels: {app: over-quota}}
  template:
    metadata: {labels: {app: over-quota}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: localhost/testbox:v1}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: no-priority-class, namespace: broken, annotations: {expect: PodCreationFailed}}
spec:
  replicas: 1
  selector: {matchLabels: {app: no-priority-class}}
  template:
    metadata: {labels: {app: no-priority-class}}
    spec:
      terminationGracePeriodSeconds: 1
      priorityClassName: urgent
      containers: [{name: app, image: localhost/testbox:v1}]
