# The blackbox_exporter modules of a home network. prometheus.yaml has their targets.
modules:
  http_home:
    prober: http
    timeout: 5s
    http:
      valid_http_versions: [HTTP/1.1, HTTP/2.0]
      valid_status_codes: [200, 302, 401, 403]
      no_follow_redirects: true
  ssh_banner:
    prober: tcp
    timeout: 5s
    tcp:
      query_response:
        - expect: "^SSH-2.0-"
  dns_home:
    prober: dns
    timeout: 5s
    dns:
      preferred_ip_protocol: ip4
      query_name: nas.example.test
      query_type: A
  icmp:
    prober: icmp
    timeout: 5s
