apiVersion: v1
kind: Namespace
metadata:
  name: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: back-network
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
spec:
  podSelector:
    matchLabels:
      network.compose.corten.dev/back: "true"
  policyTypes:
  - Ingress
  ingress:
  - from:
    - podSelector:
        matchLabels:
          network.compose.corten.dev/back: "true"
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: front-network
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
spec:
  podSelector:
    matchLabels:
      network.compose.corten.dev/front: "true"
  policyTypes:
  - Ingress
  ingress:
  - from:
    - podSelector:
        matchLabels:
          network.compose.corten.dev/front: "true"
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: db-data
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 1Gi
---
apiVersion: v1
kind: Secret
metadata:
  name: password-2d711642b7
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
data:
  password: eA==
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: settings-27a12c6c0e
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
data:
  settings: |
    workers = 2
---
apiVersion: v1
kind: Service
metadata:
  name: db
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
    compose.corten.dev/service: db
spec:
  clusterIP: None
  selector:
    compose.corten.dev/service: db
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: db-internal
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
    compose.corten.dev/service: db
spec:
  policyTypes:
  - Egress
  egress:
  - to:
    - podSelector:
        matchLabels:
          network.compose.corten.dev/back: "true"
  - to:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: kube-system
      podSelector:
        matchLabels:
          k8s-app: kube-dns
  podSelector:
    matchLabels:
      compose.corten.dev/service: db
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: db
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
    compose.corten.dev/service: db
spec:
  replicas: 1
  revisionHistoryLimit: 2
  selector:
    matchLabels:
      compose.corten.dev/service: db
  strategy:
    type: Recreate
  template:
    metadata:
      labels:
        app.kubernetes.io/managed-by: corten-compose
        compose.corten.dev/project: demo
        compose.corten.dev/service: db
        network.compose.corten.dev/back: "true"
        compose.corten.dev/exclusive: "true"
      annotations:
        compose.corten.dev/service-name: DB
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      containers:
      - name: db
        image: postgres:17
        imagePullPolicy: IfNotPresent
        readinessProbe:
          exec:
            command:
            - /bin/sh
            - -c
            - pg_isready
          periodSeconds: 10
          timeoutSeconds: 30
          failureThreshold: 3
        startupProbe:
          exec:
            command:
            - /bin/sh
            - -c
            - pg_isready
          periodSeconds: 5
          timeoutSeconds: 30
          failureThreshold: 2147483647
        volumeMounts:
        - mountPath: /var/lib/postgresql/data
          name: var-lib-postgresql-data
        - mountPath: /run/secrets/password
          subPath: password
          readOnly: true
          name: run-secrets-password
      volumes:
      - name: var-lib-postgresql-data
        persistentVolumeClaim:
          claimName: db-data
      - name: run-secrets-password
        secret:
          secretName: password-2d711642b7
          items:
          - key: password
            path: password
            mode: 256
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                compose.corten.dev/service: db
                compose.corten.dev/exclusive: "true"
            topologyKey: kubernetes.io/hostname
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            compose.corten.dev/service: db
        matchLabelKeys:
        - pod-template-hash
        topologyKey: kubernetes.io/hostname
        maxSkew: 1
        whenUnsatisfiable: ScheduleAnyway
---
apiVersion: v1
kind: Service
metadata:
  name: migrate
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
    compose.corten.dev/service: migrate
spec:
  clusterIP: None
  selector:
    compose.corten.dev/service: migrate
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: migrate-internal
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
    compose.corten.dev/service: migrate
spec:
  policyTypes:
  - Egress
  egress:
  - to:
    - podSelector:
        matchLabels:
          network.compose.corten.dev/back: "true"
  - to:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: kube-system
      podSelector:
        matchLabels:
          k8s-app: kube-dns
  podSelector:
    matchLabels:
      compose.corten.dev/service: migrate
---
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
    compose.corten.dev/service: migrate
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        app.kubernetes.io/managed-by: corten-compose
        compose.corten.dev/project: demo
        compose.corten.dev/service: migrate
        network.compose.corten.dev/back: "true"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      restartPolicy: Never
      terminationGracePeriodSeconds: 10
      containers:
      - name: migrate
        image: web:1
        imagePullPolicy: IfNotPresent
        command:
        - /migrate
---
apiVersion: v1
kind: Service
metadata:
  name: web
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
    compose.corten.dev/service: web
spec:
  clusterIP: None
  selector:
    compose.corten.dev/service: web
---
apiVersion: v1
kind: Service
metadata:
  name: www
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
    compose.corten.dev/service: web
spec:
  clusterIP: None
  selector:
    alias.compose.corten.dev/www: "true"
---
apiVersion: v1
kind: Service
metadata:
  name: web-published
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
    compose.corten.dev/service: web
spec:
  type: LoadBalancer
  allocateLoadBalancerNodePorts: false
  selector:
    compose.corten.dev/service: web
  ports:
  - name: tcp-80
    port: 80
    protocol: TCP
    targetPort: tcp-80
---
apiVersion: v1
kind: Service
metadata:
  name: web-localhost
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
    compose.corten.dev/service: web
spec:
  loadBalancerSourceRanges:
  - 127.0.0.0/8
  type: LoadBalancer
  allocateLoadBalancerNodePorts: false
  selector:
    compose.corten.dev/service: web
  ports:
  - name: tcp-9090
    port: 9090
    protocol: TCP
    targetPort: tcp-9090
---
apiVersion: v1
kind: Service
metadata:
  name: web-node-ports
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
    compose.corten.dev/service: web
spec:
  type: NodePort
  selector:
    compose.corten.dev/service: web
  ports:
  - name: udp-to-5000
    port: 5000
    protocol: UDP
    targetPort: udp-to-5000
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: web-published
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
    compose.corten.dev/service: web
spec:
  policyTypes:
  - Ingress
  ingress:
  - ports:
    - port: tcp-80
      protocol: TCP
    - port: tcp-9090
      protocol: TCP
    - port: udp-to-5000
      protocol: UDP
  podSelector:
    matchLabels:
      compose.corten.dev/service: web
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  namespace: demo
  labels:
    app.kubernetes.io/managed-by: corten-compose
    compose.corten.dev/project: demo
    compose.corten.dev/service: web
spec:
  replicas: 2
  revisionHistoryLimit: 2
  selector:
    matchLabels:
      compose.corten.dev/service: web
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  template:
    metadata:
      annotations:
        route: Host(`shop`)
      labels:
        tier: front
        app.kubernetes.io/managed-by: corten-compose
        compose.corten.dev/project: demo
        compose.corten.dev/service: web
        network.compose.corten.dev/back: "true"
        network.compose.corten.dev/front: "true"
        alias.compose.corten.dev/www: "true"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      nodeSelector:
        kubernetes.io/hostname: node-1
      os:
        name: linux
      hostAliases:
      - ip: "192.0.2.1"
        hostnames:
        - host.docker.internal
      terminationGracePeriodSeconds: 13
      containers:
      - name: web
        image: web:1
        imagePullPolicy: IfNotPresent
        args:
        - sh
        - -c
        - echo $$(hostname) $HOME $$$
        env:
        - name: DEBUG
          value: "yes"
        - name: EMPTY
        - name: MODE
          value: "0755"
        resources:
          limits:
            cpu: 500m
            memory: 256Mi
          requests:
            cpu: "0"
            memory: 64Mi
        securityContext:
          capabilities:
            drop:
            - ALL
          runAsUser: 1000
          runAsGroup: 100
        lifecycle:
          preStop:
            sleep:
              seconds: 3
          stopSignal: SIGQUIT
        startupProbe:
          tcpSocket:
            port: 8080
          periodSeconds: 1
          failureThreshold: 2147483647
        ports:
        - name: tcp-80
          containerPort: 8080
          protocol: TCP
        - name: tcp-9090
          containerPort: 9090
          protocol: TCP
        - name: udp-to-5000
          containerPort: 5000
          protocol: UDP
        volumeMounts:
        - mountPath: /static
          readOnly: true
          name: static
        - mountPath: /tmp
          name: tmp
        - mountPath: /etc/web.conf
          subPath: settings
          readOnly: true
          name: etc-web-conf
      volumes:
      - name: static
        hostPath:
          path: /srv/static
      - name: tmp
        emptyDir:
          medium: Memory
          sizeLimit: 64Mi
      - name: etc-web-conf
        configMap:
          name: settings-27a12c6c0e
          items:
          - key: settings
            path: settings
            mode: 292
