# Two replicas of a TCP server. They are live and ready while their port accepts connections.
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
        livenessProbe: # tolerates more failures than readiness, so a busy server is not restarted
          tcpSocket: {port: echo}
          periodSeconds: 1
          failureThreshold: 6
        readinessProbe:
          tcpSocket: {port: echo}
          periodSeconds: 1
