# A small shop: the front end calls the catalogue and the cart, and the cart counts its items in redis. Each part is behind a Service whose
# port differs from its target port. Try it with "muster port-forward svc/frontend 8080:80".
#
# The redis here is a stand-in that knows one command, so that the example needs no download. For the real one, use an image of redis and
#   command: [redis-server, --bind, $(POD_IP), --port, "6380", --protected-mode, "no", --save, ""]
apiVersion: v1
kind: Service
metadata:
  name: frontend
spec:
  type: NodePort
  selector: {app: frontend}
  ports:
  - {name: http, port: 80, targetPort: 8100}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: frontend
spec:
  replicas: 2
  selector:
    matchLabels: {app: frontend}
  template:
    metadata:
      labels: {app: frontend}
    spec:
      terminationGracePeriodSeconds: 5
      containers:
      - name: frontend
        image: registry.example.com/sample:1
        command: [sample, frontend]
        env:
        - name: PORT
          value: "8100"
        - name: POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        - name: NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        ports:
        - {name: http, containerPort: 8100}
        readinessProbe:
          httpGet: {path: /ready, port: http}
          periodSeconds: 1
---
apiVersion: v1
kind: Service
metadata:
  name: cart
spec:
  selector: {app: cart}
  ports:
  - {name: http, port: 80, targetPort: 8101}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: cart
spec:
  replicas: 2
  selector:
    matchLabels: {app: cart}
  template:
    metadata:
      labels: {app: cart}
    spec:
      terminationGracePeriodSeconds: 5
      containers:
      - name: cart
        image: registry.example.com/sample:1
        command: [sample, cart]
        env:
        - name: PORT
          value: "8101"
        - name: POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        - name: NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        ports:
        - {name: http, containerPort: 8101}
        readinessProbe:
          httpGet: {path: /ready, port: http}
          periodSeconds: 1
---
apiVersion: v1
kind: Service
metadata:
  name: catalogue
spec:
  selector: {app: catalogue}
  ports:
  - {name: http, port: 80, targetPort: 8102}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: catalogue
spec:
  replicas: 2
  selector:
    matchLabels: {app: catalogue}
  template:
    metadata:
      labels: {app: catalogue}
    spec:
      terminationGracePeriodSeconds: 5
      containers:
      - name: catalogue
        image: registry.example.com/sample:1
        command: [sample, catalogue]
        env:
        - name: PORT
          value: "8102"
        - name: POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        ports:
        - {name: http, containerPort: 8102}
        readinessProbe:
          httpGet: {path: /ready, port: http}
          periodSeconds: 1
---
apiVersion: v1
kind: Service
metadata:
  name: redis
spec:
  selector: {app: redis}
  ports:
  - {name: redis, port: 6379, targetPort: 6380}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: redis
spec:
  replicas: 1
  selector:
    matchLabels: {app: redis}
  template:
    metadata:
      labels: {app: redis}
    spec:
      terminationGracePeriodSeconds: 5
      containers:
      - name: redis
        image: registry.example.com/sample:1
        command: [sample, fake-redis]
        env:
        - name: PORT
          value: "6380"
        - name: POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        ports:
        - {name: redis, containerPort: 6380}
        readinessProbe:
          tcpSocket: {port: redis}
          periodSeconds: 1
