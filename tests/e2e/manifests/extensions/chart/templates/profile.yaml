apiVersion: example.com/v1
kind: Profile
metadata: {name: default}
maxSize: {{ .Values.maxSize }}
