apiVersion: v2
name: metrics
description: The APIService of metrics-server, without its server
version: 1.0.0
