# The probed page requires a login, so the probe gets 401 and the container keeps restarting.
# This rule needs a running pod: muster probe lint needs-credentials
apiVersion: v1
kind: Pod
metadata: {name: needs-credentials}
spec:
  containers:
  - name: main
    image: registry.example.com/sample:1 # docs/tutorials/tour.md shows how to import it
    command: [sample, back]
    env: [{name: PORT, value: "8095"}]
    livenessProbe:
      httpGet: {path: /, port: 8095}
