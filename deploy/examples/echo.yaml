# A TCP server in two copies: alive and ready as long as its port takes connections.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: echo
  labels: {app: echo}
spec:
  replicas: 2
  selector:
    matchLabels: {app: echo}
  template:
    metadata:
      labels: {app: echo}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - name: echo
        image: registry.example.com/sample:1
        command: [sample, echo]
        env:
        - name: PORT
          value: "7007"
        - name: POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        ports:
        - {name: echo, containerPort: 7007}
        livenessProbe: # more patient than readiness: what is busy is not restarted
          tcpSocket: {port: echo}
          periodSeconds: 1
          failureThreshold: 6
        readinessProbe:
          tcpSocket: {port: echo}
          periodSeconds: 1
