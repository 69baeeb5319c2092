# The command retries until it succeeds, so the probe hides failures for up to half a minute.
apiVersion: v1
kind: Pod
metadata: {name: retry-loop}
spec:
  containers:
  - name: main
    command: [sh, -c, "exec sleep infinity"]
    livenessProbe:
      exec: {command: [sh, -c, "for i in 1 2 3; do test -f /tmp/up && exit 0; sleep 5; done; exit 1"]}
      timeoutSeconds: 20
      periodSeconds: 30
