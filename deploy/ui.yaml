# Settings for "muster ui --config-file". The keys are flag names. Commented-out lines show the
# defaults.
# For a public status page, set public and selector, and remove token-file. See
# docs/guides/status-page.md.

# client config file (default: $MUSTER_CONFIG or ~/.config/muster/config.yaml)
config: /var/lib/muster/ui/client.yaml

# file that keeps the token across restarts; it is created if missing (default: a new token)
token-file: /var/lib/muster/ui/token

# context to use (default: $MUSTER_CONTEXT or the file's current context)
#context: ""

# URL under which browsers reach the page, if it has another host name or a path
#external-url: ""

# HOST:PORT of the page; port 0 picks a free port (default: 127.0.0.1:7707 if it is free)
#listen: ""

# format of the log on stderr: text or json
#log-format: "text"

# minimum log level: debug, info, warn or error
#log-level: "info"

# picture at the top of the page: an SVG, PNG, JPEG, GIF or WebP file of at most 256 KiB
#logo: ""

# with --public: show only the checks of this namespace (default: all namespaces)
#namespace: ""

# serve the public status page; needs -l
#public: false

# with --public: label selector for the checks to show
#selector: ""

# name at the top of the page (default: the context's name, or "Status" with --public)
#title: ""

# serve HTTPS with this PEM certificate chain; a renewal needs no restart
#tls-cert-file: ""

# PEM key of --tls-cert-file
#tls-key-file: ""
