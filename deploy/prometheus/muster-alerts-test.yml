# Run with "promtool test rules". This file covers the faults that take too long to cause in a real cluster.
# TestAlertsFireInPrometheus in test/cluster causes all others.
rule_files: [muster-alerts.yml]
tests:
  - name: slow faults
    interval: 1m
    input_series: # healthy for 20 minutes, then faulty
      - {series: muster_store_size_bytes, values: 70x20 90x20}
      - {series: muster_node_network_unavailable, values: 0x25 1x15}
      - {series: muster_store_quota_bytes, values: 100x41}
      - {series: muster_ca_not_after_timestamp_seconds, values: 300000000x20 10000000x20}
      - {series: 'muster_prober_lag_seconds_bucket{le="0.25"}', values: 0+60x20 1200x20}
      - {series: 'muster_prober_lag_seconds_bucket{le="1"}', values: 0+60x41}
      - {series: 'muster_prober_lag_seconds_bucket{le="+Inf"}', values: 0+60x41}
      - {series: 'up{job="muster-coordinator", instance="active"}', values: 1x41}
      - {series: 'up{job="muster-coordinator", instance="standby"}', values: 0x41}
      - {series: 'muster_pod_unhealthy{pod="crashed-once", state="CrashLooping"}', values: _x10 1 stale}
      - {series: 'muster_nodes{verdict="Ready"}', values: 1x41}
      - {series: 'up{job="muster-agent"}', values: 1x20 stale}
    promql_expr_test:
      - expr: max_over_time(ALERTS{alertstate="firing"}[25m])
        eval_time: 25m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="MusterStoreAlmostFull"}', value: 1}
          - {labels: '{alertname="MusterNodeNetworkUnavailable"}', value: 1}
          - {labels: '{alertname="MusterCAExpiring"}', value: 1}
          - {labels: '{alertname="MusterProbesLate"}', value: 1}
          - {labels: '{alertname="MusterAgentsNotDiscovered"}', value: 1}
  - name: checks
    interval: 1m
    input_series:
      - {series: 'up{job="muster-coordinator"}', values: 1x10}
      - {series: muster_alert_receivers_failing, values: 1x10}
      - {series: 'muster_check_verdict{check="a", instance="a", verdict="Warning", reason="Slow"}', values: 1x10}
      - {series: 'muster_check_verdict{check="paused", instance="b", verdict="Warning", reason="Slow"}', values: 1x10}
      - {series: 'muster_check_paused{check="paused", instance="b"}', values: 1x10}
      - {series: 'muster_check_verdict{check="c", instance="c", verdict="Unknown", reason="NoNodes"}', values: 1x10}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="MusterCheckWarning"}', value: 1}
          - {labels: '{alertname="MusterChecksUnknown"}', value: 1}
          - {labels: '{alertname="MusterNotificationsFailing"}', value: 1}
