# Scrapes a muster cluster. Put the coordinator's advertised address into the three places below. See docs/monitoring.md.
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
    static_configs:
      - targets: ["COORDINATOR:7701"]

  - job_name: muster-checks
    scheme: https
    metrics_path: /metrics/checks
    honor_labels: true # "instance" is the target of the check
    tls_config: *viewer
    static_configs:
      - targets: ["COORDINATOR:7701"]

  - job_name: muster-agent
    scheme: https
    tls_config:
      <<: *viewer
      server_name: node.muster.internal # every node's certificate contains this name
    # The coordinator lists the agents, and adds the label "node".
    http_sd_configs:
      - url: https://COORDINATOR:7701/discovery/agents
        refresh_interval: 15s
        tls_config: *viewer
