apiVersion: v1
kind: Pod
metadata:
  name: yes
  labels: {version: 1.20, on: x}
spec:
  HostNetwork: true
  restartpolicy: Never
  containers:
  - name: c
    comand: [x]
    command: x
    args: [1, true]
    image: {a: b}
    env: [{name: PORT, value: 8080}]
    ports: [{containerPort: "80"}, {containerPort: 99999999999}, {containerPort: 1.5}]
    resources: {requests: {cpu: lots}}
    livenes: {}
    livenessProbe:
      httpGet: {port: true, paht: /}
      periodSeconds: 500ms
  volumes: {name: v}
---
apiVersion: v1
kind: Pod
metadata: {name: unknown-only, anotations: {}}
spec:
  containers:
  - name: c
    command: [x]
    livenessProbe: {exec: {command: [x], shell: true}, periodSecond: 3, zzzzzzzzzz: 1}
