# Settings of "muster agent", for --config-file: each under its flag's name. What is commented out
# is at its default.
# A variable (MUSTER_AGENT_NODE for node) is stronger than this file, a flag stronger than both; a
# name that is misspelt is refused. "muster agent --config-file FILE --print-config" shows what is
# in force, and from where.
# The join token belongs into /etc/muster/agent.env, as MUSTER_AGENT_TOKEN=…, and only until the
# node has joined.

# this server's directory (required)
data-dir: /var/lib/muster/agent

# the node's name, a DNS-1123 subdomain (required)
node: node-1

# API addresses of coordinators, HOST:PORT (required)
join: ["10.0.0.1:7700"]

# a fixed address that others reach this node at (default: that of the connection to the
# coordinator, also after it has changed)
#advertise: ""

# pods may ask for user and group 0, for capabilities besides NET_BIND_SERVICE, for the host's
# namespaces, and for any hostPath; their set-user-ID programs work
#allow-privileged-pods: false

# where the gossip is, TCP and UDP, HOST:PORT; port 0: any free one
#gossip-listen: ":7702"

# where the guard answers, TCP, HOST:PORT; port 0: any free one
#guard-listen: ":7704"

# directories that every pod's hostPath may be in
#host-path-allow: []

# where HTTPS is served (metrics, health), HOST:PORT; port 0: any free one
#http-listen: ":7703"

# what to do with a container's image: run it, ignore it and run the command on the host, or refuse
# the pod (default: run where that works, else refuse)
#images: ""

# registries, HOST or HOST:PORT, that may be reached by plain HTTP
#insecure-registry: []

# the node's labels, k=v, besides kubernetes.io/hostname, os and arch
#labels: []

# how to log on stderr: text or json
#log-format: "text"

# what to log: debug, info, warn or error, and what is worse
#log-level: "info"

# required: metrics and health need a client certificate; none: they are open
#metrics-auth: "required"

# host-gw: pods have addresses in the cluster's flat network; none: they share the node's, each with
# an address of its own where that can be (default: host-gw as root where the node's address is not
# loopback)
#network: ""

# processes and threads that a pod may have, where the agent may make control groups; 0: no limit
#pod-pids-limit: 8192

# percent of its CPU limit that a container's probes may take over a minute before a warning event
# says so, 0 to 100; 0: no event
#probe-cpu-warning: 10

# MiB on disk for results of probes, of which the oldest are overwritten, 4 to 4096; 0: they are
# kept in memory only
#probe-history-mib: 64

# file with registry credentials for all pods of the node, as Docker's config.json
#registry-auth: ""

# directory with mirrors and CAs of registries, as containerd's HOST/hosts.toml
#registry-config: ""

# the user that containers without an image run as unless they say otherwise (default: nobody as
# root, else the agent's own)
#run-as: ""

# the node's runtimes: process (cri is not built yet)
#runtime: ["process"]

# a join token; needed the first time only
#token: ""
