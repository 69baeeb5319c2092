# A pod without a Deployment has the failover class "fenced": at most one instance runs at any time. If its node is lost,
# the pod moves after the old instance is guaranteed to have stopped. It keeps its name and UID.
apiVersion: v1
kind: Pod
metadata:
  name: single
  labels: {app: single}
spec:
  terminationGracePeriodSeconds: 2
  containers:
  - name: counter
    image: registry.example.com/sample:1
    command: [sample, counter]
    env:
    - name: NODE_NAME
      valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
