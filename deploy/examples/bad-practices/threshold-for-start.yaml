# The failure threshold allows five minutes for the start, so every later hang also lasts five minutes.
apiVersion: v1
kind: Pod
metadata: {name: threshold-for-start}
spec:
  containers:
  - name: main
    command: [sh, -c, "exec sleep infinity"]
    livenessProbe:
      httpGet: {path: /healthz, port: 8080}
      failureThreshold: 30
