# Scrapes a muster cluster. Put the advertised address of each coordinator into the two lists below. See docs/guides/prometheus.md.
# Paths are relative to this file. Create the certificates with:
#   muster config export --role viewer /etc/prometheus/muster

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - muster-alerts.yml

# To receive notifications, add your Alertmanager:
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: ["localhost:9093"]

# The alerts and dashboards depend on these job names.
scrape_configs:
  - job_name: muster-coordinator
    scheme: https
    tls_config: &viewer
      ca_file: muster/ca.pem
      cert_file: muster/cert.pem
      key_file: muster/key.pem
    # Only the leader reports the cluster and its checks, so no series appears twice.
    static_configs: &coordinators
      - targets: ["COORDINATOR1:7701", "COORDINATOR2:7701", "COORDINATOR3:7701"]

  - job_name: muster-checks
    scheme: https
    metrics_path: /metrics/checks
    honor_labels: true # "instance" is the target of the check
    tls_config: *viewer
    static_configs: *coordinators

  - job_name: muster-agent
    scheme: https
    tls_config:
      <<: *viewer
      server_name: node.muster.internal # every node's certificate contains this name
    # Each coordinator lists all agents, and adds the label "node". Prometheus scrapes each agent once.
    http_sd_configs:
      - {url: "https://COORDINATOR1:7701/discovery/agents", refresh_interval: 15s, tls_config: *viewer}
      - {url: "https://COORDINATOR2:7701/discovery/agents", refresh_interval: 15s, tls_config: *viewer}
      - {url: "https://COORDINATOR3:7701/discovery/agents", refresh_interval: 15s, tls_config: *viewer}
