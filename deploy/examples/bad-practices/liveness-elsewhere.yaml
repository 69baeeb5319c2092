# This container restarts repeatedly while another host, 10.0.0.1, is down. Probes may reach only their own pod and
# localhost, unless the coordinator allows other hosts with --allow-probe-host.
apiVersion: v1
kind: Pod
metadata: {name: liveness-elsewhere}
spec:
  containers:
  - name: main
    command: [sh, -c, "exec sleep infinity"]
    livenessProbe:
      httpGet: {path: /healthz, port: 8080, host: 10.0.0.1}
