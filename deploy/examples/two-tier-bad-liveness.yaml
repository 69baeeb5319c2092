# A front end for the back end of two-tier.yaml, with a mistake: its *liveness* asks the back end. When the back end goes, every one of
# its pods fails liveness at the same moment, and starting them all again helps nobody: it only takes away what they still do.
#
# The restart guard keeps the harm small. Of the four pods no more than two are restarted. Then the Deployment's restarts are held:
# the other two run on, not ready; the event RestartsHeld and the condition of that name say so, and "muster get deployments -o wide"
# says "holding". When the back end is there again they succeed, and were never restarted. To see it:
#   muster scale deployment/back --replicas=0     # and, later, --replicas=3
#   muster resume deployment/front-bad-liveness   # lets held restarts go on all the same, one at a time
# The annotation sets the guard; what it says here are the defaults, and "off" turns it off.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: front-bad-liveness
  labels: {app: front-bad-liveness}
  annotations:
    muster.dev/restart-guard: share=50% window=60s min=3 release-after=10m
spec:
  replicas: 4
  selector:
    matchLabels: {app: front-bad-liveness}
  template:
    metadata:
      labels: {app: front-bad-liveness}
    spec:
      terminationGracePeriodSeconds: 5
      containers:
      - name: front
        image: registry.example.com/sample:1
        command: [sample, front]
        env:
        - name: PORT
          value: "8091"
        - name: POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: BACKEND
          value: back.default.svc.cluster.local:8090
        - name: TOKEN_FILE
          value: /etc/back/token
        ports:
        - {name: http, containerPort: 8091}
        livenessProbe:
          httpGet: {path: /ready, port: http} # the mistake: /ready asks the back end, /healthz does not
          periodSeconds: 2
        readinessProbe:
          httpGet: {path: /ready, port: http}
          periodSeconds: 1
        volumeMounts:
        - {name: token, mountPath: /etc/back, readOnly: true}
      volumes:
      - name: token
        secret: {secretName: back}
