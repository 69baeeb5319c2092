# A front end for two-tier.yaml with a deliberate mistake: its liveness probe depends on the back end. If the back end
# stops, all four pods fail liveness at the same time.
#
# The restart limiter restarts at most two of them and defers the other restarts. The Deployment gets the event and the
# condition RestartsDeferred. When the back end returns, the other two pods recover without a restart. To try it:
#   muster scale deployment/back --replicas=0     # later: --replicas=3
#   muster resume deployment/front-bad-liveness   # performs the deferred restarts, one at a time
# The annotation below configures the limiter. It shows the defaults, and "off" disables it.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: front-bad-liveness
  labels: {app: front-bad-liveness}
  annotations:
    muster.dev/restart-limit: share=50% window=60s min=3 release-after=10m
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
          httpGet: {path: /ready, port: http} # the mistake: /ready calls the back end, /healthz does not
          periodSeconds: 2
        readinessProbe:
          httpGet: {path: /ready, port: http}
          periodSeconds: 1
        volumeMounts:
        - {name: token, mountPath: /etc/back, readOnly: true}
      volumes:
      - name: token
        secret: {secretName: back}
