# The container is not probed for four minutes, even if it starts in two seconds.
apiVersion: v1
kind: Pod
metadata: {name: delay-for-start}
spec:
  containers:
  - name: main
    command: [sh, -c, "exec sleep infinity"]
    livenessProbe:
      httpGet: {path: /healthz, port: 8080}
      initialDelaySeconds: 240
