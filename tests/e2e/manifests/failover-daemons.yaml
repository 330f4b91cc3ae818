# A DaemonSet without probes, whose old pods serve while they drain.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: daemons}
spec:
  selector: {matchLabels: {app: daemons}}
  template:
    metadata: {labels: {app: daemons}}
    spec:
      containers: [{name: main, image: "localhost/testbox:v1", env: [{name: DRAIN_SECONDS, value: "3"}]}]
---
apiVersion: v1
kind: Service
metadata: {name: daemons}
spec:
  type: LoadBalancer
  loadBalancerIP: 172.30.0.243
  selector: {app: daemons}
  ports: [{port: 80, targetPort: 8080}]
