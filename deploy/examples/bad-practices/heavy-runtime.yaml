# Each attempt starts a Java virtual machine, which uses the container's memory and CPU time.
apiVersion: v1
kind: Pod
metadata: {name: heavy-runtime}
spec:
  containers:
  - name: main
    command: [sh, -c, "exec sleep infinity"]
    livenessProbe:
      exec: {command: [java, -jar, /opt/probe.jar]}
