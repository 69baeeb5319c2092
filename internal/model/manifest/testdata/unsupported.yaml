apiVersion: v1
kind: Pod
metadata:
  name: much
  generateName: much-
  uid: abc
  creationTimestamp: null
  ownerReferences: [{apiVersion: v1, kind: Node, name: node, uid: u}]
  finalizers: [example.org/f]
spec:
  hostNetwork: true
  hostPID: false
  serviceAccountName: robot
  dnsPolicy: Default
  nodeName: n1
  securityContext: {}
  affinity:
    podAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
      - {topologyKey: zone, namespaceSelector: {matchLabels: {a: b}}, matchLabelKeys: [a]}
      - {topologyKey: zone, namespaceSelector: {}, labelSelector: {}}
    nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: []}}
  shareProcessNamespace: false
  initContainers: [{name: i, command: [x], lifecycle: {}, stdin: true}]
  tolerations: [{effect: Never}]
  topologySpreadConstraints: [{topologyKey: zone, maxSkew: 1, whenUnsatisfiable: Perhaps}]
  volumes:
  - {name: tmp, emptyDir: {}}
  - {name: cfg, configMap: {name: c}}
  - {name: sock, hostPath: {path: /s, type: Socket}}
  - {name: none}
  containers:
  - name: c
    image: nginx
    imagePullPolicy: Always
    command: [x]
    securityContext: {runAsUser: 0}
    lifecycle: {preStop: {tcpSocket: {port: 1}}, postStart: {exec: {command: [x]}}, stopSignal: SIGINT}
    envFrom: [{configMapRef: {name: c}}]
    env:
    - {name: S, valueFrom: {secretKeyRef: {name: s, key: k}}}
    - {name: E, valueFrom: {}}
    - {name: F, valueFrom: {fieldRef: {fieldPath: spec.serviceAccountName}}}
    - {name: G, value: x, valueFrom: {fieldRef: {apiVersion: v2, fieldPath: metadata.name}}}
    ports: [{containerPort: 80, hostPort: 80, hostIP: 1.2.3.4, protocol: SCTP}]
    resources:
      requests: {cpu: "0", memory: "-1", nvidia.com/gpu: 1, ephemeral-storage: 1Gi}
      limits: {cpu: 1, memory: 1Ei}
    volumeMounts:
    - {name: sock, mountPath: /s, subPath: a, readOnly: true}
    restartPolicyRules: [{action: Restart, exitCodes: {operator: Near, values: [1]}}, {action: RestartAllContainers}]
    livenessProbe: {grpc: {port: 1, service: s}, terminationGracePeriodSeconds: 9999999999}
    readinessProbe: {httpGet: {port: "8080", host: example.org}, tcpSocket: {port: 1}, terminationGracePeriodSeconds: 1}
    startupProbe: {}
    tty: true
status: {phase: Running}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: d}
spec:
  replicas: -1
  paused: true
  strategy: {type: Recreate}
  revisionHistoryLimit: 0
  selector: {matchLabels: {a: b}}
  template:
    metadata: {name: t, labels: {a: c}, finalizers: [x/y]}
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: -1
      runtimeClassName: r
      containers: [{name: c, command: [x], stdin: true, livenessProbe: {tcpSocket: {}, periodSeconds: -3}}]
