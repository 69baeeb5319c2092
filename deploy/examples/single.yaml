# A bare pod is of the class "fenced": at most one instance of it runs, whatever happens to its node. It moves when the
# old instance is certainly dead, and keeps its name and uid.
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
