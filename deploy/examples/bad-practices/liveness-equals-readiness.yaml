# Liveness and readiness use the same check, so an overloaded container is restarted and its load moves to the others.
apiVersion: v1
kind: Pod
metadata: {name: liveness-equals-readiness}
spec:
  containers:
  - name: main
    command: [sh, -c, "exec sleep infinity"]
    livenessProbe:
      httpGet: {path: /healthz, port: 8080}
    readinessProbe:
      httpGet: {path: /healthz, port: 8080}
