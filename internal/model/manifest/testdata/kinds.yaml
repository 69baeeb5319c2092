# Kinds that are taken, known and unknown.
---
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {ports: [{port: 80}]}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: night}
---
apiVersion: v1
kind: pod
metadata: {name: small-letters}
---
apiVersion: extensions/v1beta1
kind: Deployment
metadata: {name: old}
---
kind: Pod
---
apiVersion: v1
kind: [Pod]
---
apiVersion: v1
kind: List
metadata: {resourceVersion: "5"}
items:
- apiVersion: v1
  kind: Pod
  metadata: {name: in-a-list}
  spec: {containers: [{name: c, command: [x]}]}
- apiVersion: v1
  kind: List
  items: []
- apiVersion: v1
  kind: Secret
  metadata: {name: s}
- nothing
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: last}
  spec:
    replicas: 0
    selector: {matchExpressions: [{key: a, operator: In, values: [b]}]}
    template:
      metadata: {labels: {a: b}}
      spec: {containers: [{name: c, command: [x]}]}
---
apiVersion: v1
kind: List
