# The probe uses about 0.1 s of CPU time every 2 s, which is a quarter of the container's limit.
# This rule needs a running pod: muster probe lint expensive-probe
apiVersion: v1
kind: Pod
metadata: {name: expensive-probe}
spec:
  containers:
  - name: main
    command: [sh, -c, "exec sleep infinity"]
    resources: {limits: {cpu: 200m}}
    livenessProbe:
      exec: {command: [sh, -c, "i=0; while [ $i -lt 60000 ]; do i=$((i+1)); done"]}
      periodSeconds: 2
