# docs/guides/helm.md and docs/reference/helm.md explain these values.
# The names in the comments are those of a release that is called "muster".

image:
  repository: muster
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with the credentials for the registry.
  pullSecrets: []

# Replaces the beginning of all names. It must not change after the installation.
fullnameOverride: ""

# The StatefulSet "muster". Its pods have the containers "coordinator" and "operator".
coordinator:
  # 1 or 3. With 3, any one may fail.
  replicas: 3
  # Each coordinator has a claim, also with an external etcd. Kubernetes refuses later changes of these values.
  storage:
    size: 2Gi
    # The default is the cluster's default class.
    className: ""
  # The Service "muster", with the API on port 7700.
  service:
    type: ClusterIP
    annotations: {}
  # More flags of "muster coordinator", such as --repeat-interval=1h.
  extraArgs: []
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 1Gi}
  podAnnotations: {}
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  # The default prefers different nodes and zones.
  affinity: {}

# "muster operator" renews the tokens and client configs, and keeps the outposts in step with the Nodes.
operator:
  # For each of these roles (viewer, responder, editor, admin), the Secret "muster-ROLE" gets a client config for your own use.
  roles: []
  resources:
    requests: {cpu: 5m, memory: 32Mi}
    limits: {memory: 256Mi}

# The operator can take traffic and pods off dead Nodes. It needs three Nodes, and for traffic and replace also three coordinators.
failover:
  # off      does nothing, and needs no further right.
  # report   only writes Events that say what "replace" would do.
  # traffic  taints a dead Node, and takes its pods out of their Services.
  # replace  also deletes the pods that are safe to run twice, so that their ReplicaSets replace them.
  mode: "off"

externalEtcd:
  # URLs such as https://etcd-0.etcd:2379. Without any, the coordinators use their embedded etcd.
  endpoints: []
  # A Secret with the key ca.crt, which verifies the endpoints.
  caSecretName: ""
  # A Secret with the keys tls.crt and tls.key of a client certificate.
  certSecretName: ""
  # A user of etcd, and a Secret with the key "password".
  user: ""
  passwordSecretName: ""

receivers:
  # A Secret with the key receivers.yaml. That file has lists of URLs under notify, webhook, alertmanager and heartbeat.
  secretName: ""

# The Service "muster-ping", with the pings of push checks on port 80.
ping:
  enabled: true
  service:
    type: ClusterIP
    annotations: {}

# The DaemonSet "muster-outpost". Each outpost has the name of its Node.
outpost:
  # The private networks that checks may reach.
  allow: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16, 100.64.0.0/10, "fc00::/7"]
  # More flags of "muster agent", such as --check-deny=10.1.0.0/16.
  extraArgs: []
  # More volumes, such as one with the file for --check-ca.
  extraVolumes: []
  extraVolumeMounts: []
  resources:
    requests: {cpu: 10m, memory: 48Mi}
    limits: {memory: 256Mi}
  podAnnotations: {}
  priorityClassName: ""
  nodeSelector: {}
  # The default of the DaemonSet tolerates every taint.
  tolerations: []
  affinity: {}

# The Deployment and the Service "muster-page", on port 80. Its token is in the Secret "muster-page", under the key "token".
page:
  enabled: true
  # The address under which browsers reach the page. Alerts link to it.
  externalURL: ""
  service:
    type: ClusterIP
    annotations: {}
  # More flags of "muster ui", such as --title=Home.
  extraArgs: []
  resources:
    requests: {cpu: 10m, memory: 48Mi}
    limits: {memory: 512Mi}
  podAnnotations: {}
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}

# The Deployment "muster-discovery", which runs "muster discover kubernetes".
discovery:
  enabled: true
  # The checks are called NAME.KIND.NAMESPACE.OBJECT.
  name: kubernetes
  # Any of httproute, ingress and service. The default is ingress, and httproute if the cluster has the Gateway API.
  kinds: []
  # Only the objects of this namespace, and only those that match this label selector.
  namespace: ""
  selector: ""
  interval: 30s
  # The "metadata" and "spec" of a Check without targets, such as {spec: {periodSeconds: 10}}.
  template: {}
  # More flags, such as --prune-after=1h.
  extraArgs: []
  resources:
    requests: {cpu: 10m, memory: 48Mi}
    limits: {memory: 512Mi}
  podAnnotations: {}
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}

# These two need the Prometheus operator. The labels are those by which your Prometheus selects them.
serviceMonitor:
  enabled: false
  labels: {}
  interval: 30s
prometheusRule:
  enabled: false
  labels: {}
  # Alerts to leave out. This one expects agents that run pods.
  exclude: [MusterAgentsNotDiscovered]

# With "join", the chart installs only the Deployment "muster-outpost": one outpost of a muster elsewhere. The values under "outpost" apply.
remote:
  # HOST:PORT of that muster's coordinators.
  join: []
  # The outpost's name there. Each Kubernetes cluster needs its own.
  name: ""
  # A Secret with the key "token", from "muster token create --role outpost --ephemeral --ttl 87600h".
  tokenSecretName: ""
