# MariaDB blocks an address after 100 connections without a login. The probe still passes, but real clients with that
# address are refused.
apiVersion: v1
kind: Pod
metadata: {name: locks-out}
spec:
  containers:
  - name: main
    command: [sh, -c, "exec sleep infinity"]
    livenessProbe:
      tcpSocket: {port: 3306}
