# Settings for "muster agent --config-file". The keys are flag names. Commented-out lines show the
# defaults.
# Environment variables (MUSTER_AGENT_NODE for node) override this file, and flags override both.
# Unknown keys are errors. Add --print-config to see the effective settings and their sources.
# Files in agent.yaml.d override this file too. "muster init" and "muster join" set node and join
# there.

# directory for the server's state (required)
data-dir: /var/lib/muster/agent

# fixed address at which other nodes reach this node (default: the current local address of the
# coordinator connection)
#advertise: ""

# let pods with their own network reach a cloud's metadata service
#allow-cloud-metadata: false

# allow any user and group, capabilities beyond NET_BIND_SERVICE, host namespaces, any hostPath and
# setuid programs in pods
#allow-privileged-pods: false

# add a local route for --advertise, if the machine can't reach itself at its outer address behind
# 1:1 NAT; needs root
#behind-nat: false

# networks that checks may reach although they are denied by default: loopback, link-local and
# metadata addresses, the node's own, and on an outpost private ones and its own networks
#check-allow: []

# PEM file with private CAs that checks trust, in addition to the system's
#check-ca: ""

# networks that checks must not reach; the longest matching prefix wins
#check-deny: []

# domains and networks that HTTP checks reach without --check-proxy
#check-no-proxy: []

# directory with the monitoring plugins that exec:// checks may run
#check-plugins: ""

# proxy for HTTP checks, http://[USER:PASSWORD@]HOST:PORT
#check-proxy: ""

# trace the path to a target when it does not answer, and on request
#check-trace: true

# probe the targets of checks
#checks: true

# HOST:PORT for gossip (TCP and UDP); port 0 picks a free port
#gossip-listen: ":7702"

# HOST:PORT of the node's guard process (TCP); port 0 picks a free port
#guard-listen: ":7704"

# group IDs, other than that of --run-as, for containers without an image
#host-group-allow: []

# host files and directories that any pod may mount as a hostPath, with their subdirectories
#host-path-allow: []

# ports that host ports and node ports may take from a program of the node
#host-port-allow: []

# user IDs, other than that of --run-as, for containers without an image
#host-user-allow: []

# HOST:PORT for metrics and health checks (HTTPS); port 0 picks a free port
#http-listen: ":7703"

# how to treat container images: run, ignore (run the command on the host) or refuse (default: run
# if the node supports it, otherwise refuse)
#images: ""

# registries (HOST or HOST:PORT) that may use plain HTTP or an untrusted certificate
#insecure-registry: []

# API addresses of coordinators, HOST:PORT (required)
#join: []

# node labels (KEY=VALUE) in addition to kubernetes.io/hostname, os and arch; ignored on an outpost
#labels: []

# format of the log on stderr: text or json
#log-format: "text"

# minimum log level: debug, info, warn or error
#log-level: "info"

# whether metrics and health checks need a client certificate or token: required, except-health or
# none
#metrics-auth: "required"

# pod network: host-gw (flat cluster network) or none (pods share the node's network, with separate
# addresses if possible) (default: host-gw if the agent runs as root on a non-loopback address)
#network: ""

# accept no pods, and create no pod network; for a machine that only probes the targets of checks
#no-pods: false

# name of the node, a DNS-1123 subdomain (required)
#node: ""

# only probe the targets of checks: needs no root, runs no pods and opens no port
#outpost: false

# HOST:PORT at which an outpost serves health checks and metrics (HTTPS, without authentication);
# off by default
#outpost-listen: ""

# maximum processes and threads per pod (needs cgroups), up to half of what all pods may have; 0
# means no limit
#pod-pids-limit: 8192

# emit a warning event if probes use more than this percentage of a container's CPU limit over a
# minute, up to 100; 0 disables it
#probe-cpu-warning: 10

# disk space for probe history in MiB, 4 to 4096; the oldest results are overwritten; 0 keeps the
# history in memory only
#probe-history-mib: 64

# Docker config.json file with registry credentials for all pods of the node
#registry-auth: ""

# directory with registry mirrors and CAs, in containerd's HOST/hosts.toml format
#registry-config: ""

# refuse containers without an image
#require-image: false

# default user for containers without an image (default: "nobody" if the agent runs as root,
# otherwise the agent's user)
#run-as: ""

# directory that all nodes mount, such as an NFS export, for claims of the storage class "shared"
#shared-volume-dir: ""

# longest grace period of a pod when systemd shuts the machine down, up to 20m; 0 leaves the pods to
# systemd
#shutdown-grace-period: 1m0s

# cpu, memory and pid that pods can't have, such as memory=1Gi,pid=4000 (default: no cpu; 256Mi of
# memory and 2048 pids, each plus 5% of the node and at most half of it)
#system-reserved: []

# join token from "muster token create"; needed only for the first start
#token: ""
