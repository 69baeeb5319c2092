# Settings of "muster coordinator", for --config-file: each under its flag's name. What is commented
# out is at its default.
# A variable (MUSTER_COORDINATOR_LISTEN for listen) is stronger than this file, a flag stronger than
# both; a name that is misspelt is refused. "muster coordinator --config-file FILE --print-config"
# shows what is in force, and from where.

# this server's directory (required)
data-dir: /var/lib/muster/coordinator

# the host that agents reach this coordinator at (default: the listen host, else the default route's
# address, else the machine's only one)
#advertise: ""

# how long a dead agent's pods stay where they run while their machine lives, 0 to 1h
#agent-grace: 10s

# networks, as CIDR, that probes may reach besides the pod's own address
#allow-probe-host: []

# PEM file of who has signed the certificates of --etcd-endpoints (default: whom this machine
# trusts)
#etcd-ca: ""

# PEM file of the certificate to show to --etcd-endpoints; needs --etcd-key
#etcd-cert: ""

# URLs of an etcd of your own, https://HOST:PORT or http://HOST:PORT (default: one inside the
# coordinator)
#etcd-endpoints: []

# PEM file of the key of --etcd-cert
#etcd-key: ""

# file with the password of --etcd-user
#etcd-password-file: ""

# the user of --etcd-endpoints, where they ask for one; needs --etcd-password-file
#etcd-user: ""

# where the gossip is, TCP and UDP, HOST:PORT; port 0: any free one
#gossip-listen: ":7702"

# where HTTPS is served (metrics, health), HOST:PORT; port 0: any free one
#http-listen: ":7701"

# how long a node's acknowledged renewal lasts, 3s to 10m
#lease-ttl: 10s

# where the API and the agents' sessions are served, HOST:PORT; port 0: any free one
#listen: ":7700"

# how to log on stderr: text or json
#log-format: "text"

# what to log: debug, info, warn or error, and what is worse
#log-level: "info"

# required: metrics and health need a client certificate; none: they are open
#metrics-auth: "required"

# this coordinator's name in the gossip (default: coordinator-HOSTNAME)
#name: ""

# the IPv4 network, /8 to /24, that pods have addresses of: a /24 for each node; nodes keep what
# they have
#pod-cidr: "10.77.0.0/16"

# the IPv4 network, /12 to /30, of the Services' virtual addresses; it can grow later (default:
# 10.96.0.0/16; on loopback a /19 in 127.128.0.0/9)
#service-cidr: ""
