# Run with "promtool test rules". This file covers the faults that take too long to cause in a real cluster.
# TestAlertsFireInPrometheus in test/cluster causes all others.
rule_files: [muster-alerts.yml]
evaluation_interval: 15s
tests:
  - name: slow faults
    interval: 1m
    input_series: # healthy for 20 minutes, then faulty
      - {series: 'muster_problems{name="StoreAlmostFull"}', values: _x21 1x20}
      - {series: muster_node_network_unavailable, values: 0x25 1x15}
      - {series: 'muster_problems{name="NoReceiver", severity="info"}', values: 1x41}
      - {series: 'muster_problems{name="CertificateExpiring", subject="user/ada"}', values: _x30 1x11}
      - {series: 'muster_problems{name="CertificateExpiring"}', values: _x21 1x20}
      - {series: 'muster_prober_lag_seconds_bucket{le="0.25"}', values: 0+60x20 1200x20}
      - {series: 'muster_prober_lag_seconds_bucket{le="1"}', values: 0+60x41}
      - {series: 'muster_prober_lag_seconds_bucket{le="+Inf"}', values: 0+60x41}
      - {series: 'up{job="muster-coordinator", instance="m1"}', values: 1x41}
      - {series: 'up{job="muster-coordinator", instance="m2"}', values: 0x41}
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
          - {labels: '{alertname="MusterProblem"}', value: 1}
          - {labels: '{alertname="MusterCAExpiring"}', value: 1}
          - {labels: '{alertname="MusterProbesLate"}', value: 1}
          - {labels: '{alertname="MusterAgentsNotDiscovered"}', value: 1}
  - name: a partitioned node has one alert, and blocked nodes share one
    interval: 1m
    input_series:
      - {series: 'up{job="muster-coordinator"}', values: 1x10}
      - {series: 'muster_node_status{node="a", verdict="Partitioned"}', values: 1x10}
      - {series: 'muster_node_status{node="b", verdict="Ready"}', values: 1x10}
      - {series: 'muster_node_status{node="c", verdict="Ready"}', values: 1x10}
      - {series: 'muster_node_network_blocked{node="a"}', values: 1x10}
      - {series: 'muster_node_network_blocked{node="b"}', values: 1x10}
      - {series: 'muster_node_network_blocked{node="c"}', values: 1x10}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="MusterNodePartitioned"}', value: 1}
          - {labels: '{alertname="MusterNodeNetworkBlocked"}', value: 1}
  - name: a lasting probe error and a stuck rollout have an alert, but a short probe error has none
    interval: 15s
    input_series:
      - {series: 'up{job="muster-coordinator"}', values: 1x20}
      - {series: 'muster_pod_probe_errored{pod="broken"}', values: 1x20}
      - {series: 'muster_pod_probe_errored{pod="short"}', values: _x17 1x3}
      - {series: 'muster_deployment_rollout_stuck{deployment="web"}', values: 1x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterProbeErrored"}', value: 1}
          - {labels: '{alertname="MusterRolloutStuck"}', value: 1}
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
  - name: the leader dies after 20 minutes, and the others lose their quorum after 35
    interval: 1m
    input_series:
      - {series: 'up{job="muster-coordinator", instance="m2"}', values: 1x40}
      - {series: 'muster_coordinator_is_leader{instance="m1"}', values: 1x19 stale}
      - {series: 'muster_coordinator_is_leader{instance="m2"}', values: 0x19 1x14 0x5}
      - {series: 'muster_coordinator_leader_changes_seen_total{instance="m2"}', values: 1x19 2x20}
      - {series: 'muster_coordinators{instance="m1"}', values: 3x19 stale}
      - {series: 'muster_coordinators{instance="m2"}', values: _x20 3x14 stale}
      - {series: 'muster_coordinator_failures_tolerated{instance="m1"}', values: 1x19 stale}
      - {series: 'muster_coordinator_failures_tolerated{instance="m2"}', values: _x20 0x14 stale}
      - {series: 'muster_coordinator_reachable{instance="m1", coordinator="m1"}', values: 1x19 stale}
      - {series: 'muster_coordinator_reachable{instance="m2", coordinator="m1"}', values: _x20 0x14 stale}
      - {series: 'muster_coordinator_reachable{instance="m2", coordinator="m2"}', values: _x20 1x14 stale}
    promql_expr_test:
      - expr: max_over_time(ALERTS[19m])
        eval_time: 19m
        exp_samples: []
      - expr: count by (alertname, coordinator) (ALERTS{alertstate="firing"})
        eval_time: 34m
        exp_samples:
          - {labels: '{alertname="MusterQuorumAtRisk"}', value: 1}
          - {labels: '{alertname="MusterCoordinatorUnreachable", coordinator="m1"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="MusterNoLeader"}', value: 1}
  - name: a rolling upgrade causes no alert, but an election every two minutes does
    interval: 2m
    input_series:
      - {series: 'up{job="muster-coordinator"}', values: 1x20}
      - {series: muster_coordinator_leader_changes_seen_total, values: 9x5 1 2 3x5 3+1x8}
    promql_expr_test:
      - expr: max_over_time(ALERTS[26m])
        eval_time: 26m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 44m
        exp_samples:
          - {labels: '{alertname="MusterFrequentElections"}', value: 1}
  - name: a single coordinator is not at risk
    interval: 1m
    input_series:
      - {series: 'up{job="muster-coordinator"}', values: 1x15}
      - {series: muster_coordinators, values: 1x15}
      - {series: muster_coordinator_failures_tolerated, values: 0x15}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 15m, exp_samples: []}
  - name: alerts keep firing through a takeover, although one scrape finds no leader
    interval: 15s
    input_series:
      - {series: 'up{job="muster-coordinator"}', values: 1x40}
      - {series: 'muster_node_status{instance="m1", node="n", verdict="Lost"}', values: 1x23 stale}
      - {series: 'muster_node_status{instance="m2", node="n", verdict="Lost"}', values: _x25 1x15}
      - {series: 'muster_pod_unhealthy{instance="m1", pod="p", state="Unschedulable"}', values: 1x23 stale}
      - {series: 'muster_pod_unhealthy{instance="m2", pod="p", state="Unschedulable"}', values: _x25 1x15}
      - {series: 'probe_success{job="muster-checks", instance="a"}', values: 0x23 stale 0x15}
    promql_expr_test:
      - expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[1m40s]) == 7) # each evaluation since 5m45s
        eval_time: 7m15s
        exp_samples:
          - {labels: '{alertname="MusterNodeLost"}', value: 1}
          - {labels: '{alertname="MusterPodUnschedulable"}', value: 1}
          - {labels: '{alertname="MusterCheckDown"}', value: 1}
