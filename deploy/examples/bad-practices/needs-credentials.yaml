# The probed page requires a login, so the probe gets 401 and the container keeps restarting.
# This rule needs a running pod: muster probe lint needs-credentials
apiVersion: v1
kind: Pod
metadata: {name: needs-credentials}
spec:
  containers:
  - name: main
    command: [sh, -c, "exec sleep infinity"]
    livenessProbe:
      httpGet: {path: /admin/status, port: 8080}
