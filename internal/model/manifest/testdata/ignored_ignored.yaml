apiVersion: v1
kind: Pod
metadata: {name: ok, finalizers: [a/b]}
spec:
  hostNetwork: true
  initContainers: [{name: i, command: [x], env: [{name: S, valueFrom: {secretKeyRef: {name: s, key: k}}}]}]
  containers:
  - name: c
    command: [x]
    securityContext: {runAsUser: 5}
    env: [{name: S, valueFrom: {secretKeyRef: {name: s, key: k}}}, {name: T, value: t}]
    resources: {requests: {nvidia.com/gpu: 1, cpu: 1.5, memory: 1k}}
---
apiVersion: v1
kind: Pod
metadata: {name: novolume}
spec:
  volumes: [{name: v, secret: {secretName: s}}]
  containers: [{name: c, command: [x]}]
