# The timeout is not shorter than the period, so a slow response delays the next attempt.
apiVersion: v1
kind: Pod
metadata: {name: timeout-not-below-period}
spec:
  containers:
  - name: main
    command: [sh, -c, "exec sleep infinity"]
    livenessProbe:
      httpGet: {path: /healthz, port: 8080}
      periodSeconds: 5
      timeoutSeconds: 5
