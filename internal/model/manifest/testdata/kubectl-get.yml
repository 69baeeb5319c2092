# Objects with the defaults that Kubernetes' API server and its admission plugins add.
apiVersion: v1
kind: List
metadata: {resourceVersion: ""}
items:
- apiVersion: v1
  kind: Pod
  metadata: {name: web-x7k2p, generateName: web-, namespace: default, creationTimestamp: "2026-01-02T03:04:05Z", generation: 1, uid: u}
  spec:
    containers:
    - name: web
      image: web:1
      imagePullPolicy: IfNotPresent
      env:
      - {name: CPUS, valueFrom: {resourceFieldRef: {divisor: "0", resource: limits.cpu}}}
      resources: {}
      terminationMessagePath: /dev/termination-log
      terminationMessagePolicy: File
      volumeMounts:
      - {name: data, mountPath: /data}
      - {name: kube-api-access-7xk2p, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
    dnsPolicy: ClusterFirst
    enableServiceLinks: true
    nodeName: node-1
    preemptionPolicy: PreemptLowerPriority
    priority: 0
    restartPolicy: Always
    schedulerName: default-scheduler
    securityContext: {}
    serviceAccount: default
    serviceAccountName: default
    terminationGracePeriodSeconds: 30
    tolerations:
    - {effect: NoExecute, key: node.kubernetes.io/not-ready, operator: Exists, tolerationSeconds: 300}
    volumes:
    - {name: data, emptyDir: {}}
    - name: kube-api-access-7xk2p
      projected:
        defaultMode: 420
        sources:
        - serviceAccountToken: {expirationSeconds: 3607, path: token}
        - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
  status: {phase: Running, qosClass: BestEffort}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web, creationTimestamp: null, annotations: {deployment.kubernetes.io/revision: "1"}}
  spec:
    progressDeadlineSeconds: 600
    replicas: 1
    revisionHistoryLimit: 10
    selector: {matchLabels: {app: web}}
    strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 25%, maxUnavailable: 25%}}
    template:
      metadata: {creationTimestamp: null, labels: {app: web}}
      spec:
        affinity: {nodeAffinity: null, podAffinity: null}
        containers: [{name: web, image: web:1, resources: {}, securityContext: {procMount: Default, seLinuxOptions: {}}}]
        schedulerName: default-scheduler
  status: {}
- apiVersion: v1
  kind: Service
  metadata: {name: web}
  spec:
    clusterIP: 10.96.0.7
    clusterIPs: [10.96.0.7]
    internalTrafficPolicy: Cluster
    ipFamilies: [IPv4]
    ipFamilyPolicy: SingleStack
    ports: [{port: 80, protocol: TCP, targetPort: 80, nodePort: null}]
    sessionAffinity: None
    type: ClusterIP
  status: {loadBalancer: {}}
---
{apiVersion: v1, kind: List, items: [], metadata: {resourceVersion: ""}}
