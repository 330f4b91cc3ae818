apiVersion: v1
kind: Pod
metadata:
  name: info
  labels: {colour: rust}
spec:
  hostname: one
  subdomain: many
  setHostnameAsFQDN: true
  hostAliases: [{ip: 127.0.0.9, hostnames: [alias.test]}]
  dnsConfig: {searches: [more.test]}
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    image: localhost/testbox:v1
    env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
    startupProbe: {tcpSocket: {port: 7000}, periodSeconds: 1, failureThreshold: 60}
    volumeMounts:
    - {name: facts, mountPath: /facts}
    - {name: data, mountPath: /facts/nested}
    - {name: data, mountPath: /all}
    - {name: data, mountPath: /own, subPathExpr: $(POD)}
  - name: echo
    image: localhost/testbox:v1
    args: [shell]
    stdin: true
  volumes:
  - {name: data, emptyDir: {}}
  - name: facts
    downwardAPI:
      items: [{path: labels, fieldRef: {fieldPath: metadata.labels}}]
---
apiVersion: v1
kind: Pod
metadata:
  name: hog
spec:
  restartPolicy: Never
  containers:
  - name: main
    image: localhost/testbox:v1
    args: [memory, "200"]
    resources: {limits: {memory: 32Mi}}
