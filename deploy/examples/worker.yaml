# A worker without a port. An exec probe checks that it still makes progress.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: worker
  labels: {app: worker}
spec:
  replicas: 1
  selector:
    matchLabels: {app: worker}
  template:
    metadata:
      labels: {app: worker}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - name: worker
        image: registry.example.com/sample:1
        command: [sample, worker]
        livenessProbe:
          exec: {command: [sample, check]}
          initialDelaySeconds: 1
          periodSeconds: 1
