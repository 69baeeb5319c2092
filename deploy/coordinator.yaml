# Settings for "muster coordinator --config-file". The keys are flag names. Commented-out lines show
# the defaults.
# Environment variables (MUSTER_COORDINATOR_LISTEN for listen) override this file, and flags
# override both. Unknown keys are errors. Add --print-config to see the effective settings and their
# sources.
# Files in coordinator.yaml.d override this file too. "muster join" sets join there.
# To get alerts, set notify and heartbeat, restart the coordinator, and run "muster notify test".
# Their URLs are secrets, so put them into a file there that only the user muster can read. See
# docs/guides/alerts.md.

# directory for the server's state (required)
data-dir: /var/lib/muster/coordinator

# host at which others reach the coordinator (default: the host of --listen, or the source of the
# route to --join or of the default route)
#advertise: ""

# time before pods move off a node whose agent is down but whose machine is up, 0 to 1h
#agent-grace: 10s

# [NAME=]URL of an Alertmanager for alerts (may be repeated)
#alertmanager: []

# CIDR ranges that probes may reach in addition to the pod's address
#allow-probe-host: []

# for tests: shortest interval of the kept latency, 1s to 5m; a change discards the kept latency
#check-history-step: 5m0s

# number of targets whose latency is kept for 30 days, at most 100000; 0 turns that off and deletes
# it
#check-history-targets: 10000

# also send alerts about nodes, coordinators, the store, receivers, pods and Jobs
#cluster-alerts: true

# PEM file with the CA certificates that verify --etcd-endpoints (default: the system's CAs)
#etcd-ca: ""

# PEM file with the client certificate for --etcd-endpoints; requires --etcd-key
#etcd-cert: ""

# URLs of an external etcd, http[s]://HOST:PORT (default: embedded etcd)
#etcd-endpoints: []

# PEM file with the private key of --etcd-cert
#etcd-key: ""

# file with the password of --etcd-user
#etcd-password-file: ""

# user name for --etcd-endpoints; requires --etcd-password-file
#etcd-user: ""

# address of the cluster's page, for links in notifications
#external-url: ""

# HOST:PORT for gossip (TCP and UDP); port 0 picks a free port
#gossip-listen: ":7706"

# URL of an outside watchdog that gets a GET every minute (may be repeated)
#heartbeat: []

# HOST:PORT for metrics and health checks (HTTPS); port 0 picks a free port
#http-listen: ":7701"

# API addresses of the coordinators to join, HOST:PORT; needed only for the first start
#join: []

# Secret of Kubernetes in which "muster operator" keeps the join token; --join must then list all
# coordinators, including this one
#kubernetes-secret: ""

# time for which a node's lease is valid after each renewal, 3s to 10m
#lease-ttl: 10s

# HOST:PORT of the API for clients, agents and other coordinators; port 0 picks a free port
#listen: ":7700"

# format of the log on stderr: text or json
#log-format: "text"

# minimum log level: debug, info, warn or error
#log-level: "info"

# whether metrics and health checks need a client certificate or token: required, except-health or
# none
#metrics-auth: "required"

# name of this coordinator, unique among coordinators and nodes (default: coordinator-HOSTNAME)
#name: ""

# [NAME=]URL of a chat, push or mail service for alerts, such as slack://… or smtp://… (may be
# repeated)
#notify: []

# HOST:PORT at which jobs send the pings of push checks, such as :7705 (default: off)
#ping-listen: ""

# serve pings over HTTPS with this PEM certificate chain; a renewal needs no restart
#ping-tls-cert-file: ""

# PEM key of --ping-tls-cert-file
#ping-tls-key-file: ""

# IPv4 CIDR ranges that may reach pods and cluster IPs, in addition to nodes and coordinators; may
# be empty
#pod-access-from: []

# IPv4 range for pod addresses, /8 to /24; each node gets a /24, and existing nodes keep theirs
#pod-cidr: "10.77.0.0/16"

# how pods reach other nodes: vxlan (UDP port 7708) or direct (default: the current mode; vxlan in a
# new cluster)
#pod-network: ""

# time between reminders of critical alerts, at least 10s; 0 turns off all reminders
#repeat-interval: 4h0m0s

# IPv4 range for the virtual addresses of Services, /12 to /30; can be enlarged later (default:
# 10.96.0.0/16; on loopback a /19 in 127.128.0.0/9)
#service-cidr: ""

# directory for automatic snapshots (default: snapshots in the data directory)
#snapshot-dir: ""

# interval between automatic snapshots of the store, at least 1s; 0 disables them
#snapshot-every: 24h0m0s

# number of automatic snapshots to keep, at least 1
#snapshot-keep: 3

# program that takes a lost node's access to --shared-volume-dir away; it gets the node's name and
# address
#storage-fence-command: ""

# join token from "muster token create --role coordinator"; needed only for the first start
#token: ""

# [NAME=]URL that gets alerts in the JSON of Alertmanager's webhook (may be repeated)
#webhook: []
