apiVersion: v2
name: gadgets
description: CRDs with admission and conversion webhooks, whose server is a pod
version: 1.0.0
