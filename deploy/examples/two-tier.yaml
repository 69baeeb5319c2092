# The front end calls the back end for every request, and finds it through a Service. A ConfigMap sets the back end's
# response, and a Secret contains the token that it requires. Only the front end's readiness depends on the back end. Its
# liveness does not, because a restart would not repair the back end.
apiVersion: v1
kind: ConfigMap
metadata:
  name: back
data:
  greeting: hello
---
apiVersion: v1
kind: Secret
metadata:
  name: back
stringData:
  token: change-me
---
apiVersion: v1
kind: Service
metadata:
  name: back
  labels: {app: back}
spec:
  clusterIP: None # a name for the pods themselves, without a virtual address
  selector: {app: back}
  ports:
  - {name: http, port: 8090}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: back
  labels: {app: back}
spec:
  replicas: 3
  selector:
    matchLabels: {app: back}
  template:
    metadata:
      labels: {app: back}
    spec:
      terminationGracePeriodSeconds: 5
      containers:
      - name: back
        image: registry.example.com/sample:1
        command: [sample, back]
        env:
        - name: PORT
          value: "8090"
        - name: POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: GREETING
          valueFrom: {configMapKeyRef: {name: back, key: greeting}}
        - name: TOKEN_FILE
          value: /etc/back/token
        ports:
        - {name: http, containerPort: 8090}
        livenessProbe:
          tcpSocket: {port: http}
          periodSeconds: 5
        readinessProbe:
          httpGet: {path: /ready, port: http}
          periodSeconds: 1
          failureThreshold: 1
        volumeMounts:
        - {name: token, mountPath: /etc/back, readOnly: true}
      volumes:
      - name: token
        secret: {secretName: back}
---
apiVersion: v1
kind: Service
metadata:
  name: front
  labels: {app: front}
spec:
  clusterIP: None
  selector: {app: front}
  ports:
  - {name: http, port: 8091}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: front
  labels: {app: front}
spec:
  replicas: 2
  selector:
    matchLabels: {app: front}
  template:
    metadata:
      labels: {app: front}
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
          httpGet: {path: /healthz, port: http}
          periodSeconds: 2
        readinessProbe:
          httpGet: {path: /ready, port: http}
          periodSeconds: 1
        volumeMounts:
        - {name: token, mountPath: /etc/back, readOnly: true}
      volumes:
      - name: token
        secret: {secretName: back}
