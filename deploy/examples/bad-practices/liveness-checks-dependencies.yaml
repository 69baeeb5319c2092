# Liveness depends on the database, so a database outage restarts healthy containers. In a Deployment, the restart limiter
# stops at half of the pods: see ../two-tier-bad-liveness.yaml.
apiVersion: v1
kind: Pod
metadata: {name: liveness-checks-dependencies}
spec:
  containers:
  - name: main
    command: [sh, -c, "exec sleep infinity"]
    livenessProbe:
      httpGet: {path: /healthz/db, port: 8080}
