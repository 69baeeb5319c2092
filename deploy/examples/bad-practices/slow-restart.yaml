# This container can hang for an hour before the liveness probe restarts it.
apiVersion: v1
kind: Pod
metadata: {name: slow-restart}
spec:
  containers:
  - name: main
    command: [sh, -c, "exec sleep infinity"]
    livenessProbe:
      httpGet: {path: /healthz, port: 8080}
      periodSeconds: 60
      failureThreshold: 60
