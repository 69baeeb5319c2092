# The Prometheus configuration of a home network. blackbox.yaml has its modules.
global:
  scrape_interval: 15s

scrape_configs:
  - job_name: prometheus
    static_configs:
      - targets: [localhost:9090]

  - job_name: web
    metrics_path: /probe
    params:
      module: [http_home]
    static_configs:
      - targets:
          - http://nas.example.test/ # this name has A and AAAA records
          - router.example.test/login
    relabel_configs: &exporter
      - source_labels: [__address__]
        target_label: __param_target
      - source_labels: [__param_target]
        target_label: instance
      - target_label: __address__
        replacement: localhost:9115

  - job_name: ssh
    metrics_path: /probe
    params:
      module: [ssh_banner]
    static_configs:
      - targets: [nas.example.test:22]
        labels: {group: home, node: nas}
    relabel_configs: *exporter

  - job_name: dns
    metrics_path: /probe
    params:
      module: [dns_home]
    static_configs:
      - targets: [ns.example.test]
    relabel_configs: *exporter

  - job_name: ping
    metrics_path: /probe
    scrape_interval: 10s
    params:
      module: [icmp]
    static_configs:
      - targets: [nas.example.test, router.example.test]
    relabel_configs: *exporter
