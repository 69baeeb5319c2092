# Alert rules for muster. docs/reference/monitoring.md has a runbook for each. They need Prometheus 2.42 or later.
#
# Only the leader reports the cluster's metrics. A rule about them drops the label "instance", so that its alert stays the same when
# another coordinator takes over. "keep_firing_for" covers the time until the first scrape of the new leader.
groups:
  - name: muster-cluster
    rules:
      - alert: MusterCoordinatorDown
        expr: absent(up{job="muster-coordinator"} == 1)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No muster coordinator is reachable.
          description: "Without a coordinator there is no failover, and fenced pods stop."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#mustercoordinatordown

      - alert: MusterNoLeader
        expr: max(muster_coordinator_is_leader) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No reachable coordinator is the leader.
          description: "Without a leader there is no API and no failover, and fenced pods stop."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musternoleader

      - alert: MusterQuorumAtRisk
        expr: min(muster_coordinator_failures_tolerated) == 0 and max(muster_coordinators) > 1
        for: 10m
        keep_firing_for: 30s
        labels:
          severity: critical
        annotations:
          summary: One more loss stops the cluster.
          description: "The loss of one more coordinator can stop the API, failover and fenced pods."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterquorumatrisk

      - alert: MusterCoordinatorUnreachable
        expr: max without (instance) (muster_coordinator_reachable) == 0
        for: 1m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: A coordinator does not answer the leader.
          description: "Coordinator {{ $labels.coordinator }} is down or cut off."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#mustercoordinatorunreachable

      - alert: MusterFrequentElections
        expr: max(increase(muster_coordinator_leader_changes_seen_total[15m])) > 5
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The leader changes often.
          description: "The leader has changed about {{ $value | printf \"%.0f\" }} times in 15 minutes."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterfrequentelections

      - alert: MusterFailoverFrozen
        expr: max without (instance) (muster_failover_frozen) == 1
        for: 1m
        keep_firing_for: 30s
        labels:
          severity: critical
        annotations:
          summary: Failover is frozen.
          description: "Too many nodes are unreachable at once, so their pods are not being moved."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterfailoverfrozen

      - alert: MusterStoreAlmostFull
        expr: max without (instance, name, subject, severity, coordinator) (muster_problems{name="StoreAlmostFull"})
        for: 10m
        keep_firing_for: 30s
        labels:
          severity: critical
        annotations:
          summary: The store is almost full.
          description: "The store accepts no writes when its quota or its disk is used up."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterstorealmostfull

      - alert: MusterSnapshotTooOld
        expr: max without (instance) (muster_problems{name="SnapshotsFailing"})
        for: 5m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: Scheduled snapshots are failing.
          description: "Coordinator {{ $labels.coordinator }} has no snapshot from the last two intervals."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#mustersnapshottooold

      - alert: MusterDiskAlmostFull
        expr: muster_data_dir_available_bytes / muster_data_dir_size_bytes < 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The disk of a data directory is almost full.
          description: "{{ $labels.job }} on {{ or $labels.node $labels.instance }} has {{ $value | humanizePercentage }} of its disk left."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterdiskalmostfull

      - alert: MusterCertificateExpiring
        expr: muster_certificate_not_after_timestamp_seconds - time() < 7 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A server has not renewed its certificate.
          description: "The certificate of {{ $labels.job }} on {{ or $labels.node $labels.instance }} expires in {{ $value | humanizeDuration }}."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#mustercertificateexpiring

      - alert: MusterScraperCertificateExpiring
        expr: min(muster_scraper_certificate_not_after_timestamp_seconds) - time() < 30 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The client certificate of Prometheus expires soon.
          description: "Prometheus loses access to muster in {{ $value | humanizeDuration }}."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterscrapercertificateexpiring

      - alert: MusterCAExpiring
        expr: max without (instance) (muster_problems{name="CertificateExpiring", subject="", coordinator=""})
        for: 10m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: The cluster's CA expires soon.
          description: "All connections in the cluster will fail within 180 days."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#mustercaexpiring

      # This rule has all of muster's own problems that no other rule has.
      - alert: MusterProblem
        expr: >-
          max without (instance) (
            muster_problems{severity!="info", name!~"StoreAlmostFull|SnapshotsFailing|DiskAlmostFull|LeaderFlapping|NotificationsFailing|Node(Partitioned|NetworkBlocked|DiskPressure)"}
            unless muster_problems{name="CertificateExpiring", subject="", coordinator=""})
        for: 1m
        keep_firing_for: 30s
        annotations:
          summary: muster has a problem of its own.
          description: "{{ $labels.name }} {{ $labels.coordinator }} {{ $labels.subject }}: muster status has the remedy."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterproblem

  - name: muster-nodes
    rules:
      - alert: MusterAgentDown
        expr: up{job="muster-agent"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: An agent is not reachable.
          description: "Prometheus cannot scrape the agent of node {{ $labels.node }}."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musteragentdown

      - alert: MusterAgentsNotDiscovered
        expr: sum(max without (instance) (muster_nodes)) > 0 unless on () up{job="muster-agent"}
        for: 5m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: Prometheus has not discovered any agent.
          description: "The disks, certificates and probes of {{ $value }} node(s) are not monitored."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musteragentsnotdiscovered

      - alert: MusterNodeLost
        expr: max without (instance) (muster_node_status{verdict="Lost"})
        for: 1m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: A node is lost.
          description: "The coordinator considers node {{ $labels.node }} lost."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musternodelost

      - alert: MusterNodePartitioned
        expr: max without (instance) (muster_node_status{verdict="Partitioned"})
        for: 1m
        keep_firing_for: 30s
        labels:
          severity: critical
        annotations:
          summary: The other nodes can't reach a node.
          description: "Node {{ $labels.node }} reaches the coordinator, but the other nodes can't reach it."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musternodepartitioned

      - alert: MusterNodeNetworkBlocked
        expr: count without (node) (max without (instance) (muster_node_network_blocked) == 1 and on (node) muster_node_status{verdict="Ready"})
        for: 1m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: Network paths between nodes are blocked.
          description: "A port that muster needs is blocked for {{ $value }} node(s)."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musternodenetworkblocked

      - alert: MusterNodeNotReady
        expr: max without (instance, verdict) (muster_node_status{verdict!~"Ready|Lost|Partitioned"})
        for: 5m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: A node is not ready.
          description: "Node {{ $labels.node }} is not ready, but its pods stay because it is not confirmed lost."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musternodenotready

      - alert: MusterNodeNetworkUnavailable
        expr: max without (instance) (muster_node_network_unavailable) == 1
        for: 1m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: The pod network does not work on a node.
          description: "Pods on node {{ $labels.node }} can't reach other pods or DNS, and the node gets no new pods."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musternodenetworkunavailable

      - alert: MusterNodeDiskPressure
        expr: max without (instance) (muster_node_disk_pressure) == 1
        for: 1m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: A node cannot start pods.
          description: "The data directory of node {{ $labels.node }} is full or not writable."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musternodediskpressure

      - alert: MusterProbesLate
        expr: histogram_quantile(0.99, rate(muster_prober_lag_seconds_bucket[5m])) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Probes start late.
          description: "The slowest 1% of the probes on node {{ $labels.node }} start at least {{ $value | humanizeDuration }} late."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterprobeslate

  - name: muster-workloads
    rules:
      - alert: MusterPodCrashLooping
        expr: max without (instance, node, state) (max_over_time(muster_pod_unhealthy{state="CrashLooping"}[5m]))
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A pod is crash-looping.
          description: "A container of pod {{ $labels.namespace }}/{{ $labels.pod }} keeps restarting."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterpodcrashlooping

      - alert: MusterPodNotReady
        expr: max without (instance, node, state) (muster_pod_unhealthy{state=~"Starting|NotReady|Unreachable|Terminating"})
        for: 15m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: A pod is not ready.
          description: "Pod {{ $labels.namespace }}/{{ $labels.pod }} has not been ready for 15 minutes."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterpodnotready

      - alert: MusterPodUnschedulable
        expr: max without (instance) (muster_pod_unhealthy{state="Unschedulable"})
        for: 5m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: A pod cannot be scheduled.
          description: "Pod {{ $labels.namespace }}/{{ $labels.pod }} fits on no node."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterpodunschedulable

      - alert: MusterProbeErrored
        expr: max without (instance) (muster_pod_probe_errored)
        for: 1m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: A probe cannot run.
          description: "Pod {{ $labels.namespace }}/{{ $labels.pod }} has a probe that neither passes nor fails."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterprobeerrored

      - alert: MusterDeploymentReplicasMissing
        expr: max without (instance) (muster_deployment_replicas_desired - muster_deployment_replicas_available) > 0
        for: 10m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: A Deployment has too few available replicas.
          description: "Deployment {{ $labels.namespace }}/{{ $labels.deployment }} is missing {{ $value }} of its replicas."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterdeploymentreplicasmissing

      - alert: MusterDeploymentUnavailable
        expr: max without (instance) (muster_deployment_replicas_available == 0 and muster_deployment_replicas_desired > 0)
        for: 5m
        keep_firing_for: 30s
        labels:
          severity: critical
        annotations:
          summary: A Deployment has no available replica.
          description: "Deployment {{ $labels.namespace }}/{{ $labels.deployment }} is down."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterdeploymentunavailable

      - alert: MusterRolloutStuck
        expr: max without (instance) (muster_deployment_rollout_stuck)
        for: 1m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: A rollout is stuck.
          description: "Deployment {{ $labels.namespace }}/{{ $labels.deployment }} has exceeded its progress deadline."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterrolloutstuck

      - alert: MusterStatefulSetReplicasMissing
        expr: max without (instance) (muster_statefulset_replicas_desired - muster_statefulset_replicas_available) > 0
        for: 10m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: A StatefulSet has too few available replicas.
          description: "StatefulSet {{ $labels.namespace }}/{{ $labels.statefulset }} is missing {{ $value }} of its replicas."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterstatefulsetreplicasmissing

      - alert: MusterDaemonSetReplicasMissing
        expr: max without (instance) (muster_daemonset_replicas_desired - muster_daemonset_replicas_available) > 0
        for: 10m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: A DaemonSet has no available pod on some nodes.
          description: "DaemonSet {{ $labels.namespace }}/{{ $labels.daemonset }} is missing on {{ $value }} node(s)."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterdaemonsetreplicasmissing

      - alert: MusterJobFailed
        expr: max without (instance) (muster_job_failed) > 0
        for: 1m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: A Job has failed.
          description: "Job {{ $labels.namespace }}/{{ $labels.job_name }} has failed."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterjobfailed

      - alert: MusterRestartsDeferred
        expr: max without (instance) (muster_restarts_deferred{kind="deployments"}) > 0
        for: 5m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: Liveness restarts are deferred.
          description: "In {{ $value }} Deployment(s), too many pods fail their liveness probes at once."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterrestartsdeferred

  - name: muster-checks
    rules:
      - alert: MusterCheckDown
        expr: probe_success{job="muster-checks"} == 0
        for: 1m
        keep_firing_for: 30s
        labels:
          severity: critical
        annotations:
          summary: A target is down.
          description: "{{ $labels.instance }}{{ with $labels.node }} on {{ . }}{{ end }} of the check {{ $labels.namespace }}/{{ $labels.check }} is Down."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#mustercheckdown

      - alert: MusterCheckWarning
        expr: muster_check_verdict{verdict="Warning"} unless on (namespace, check, instance) muster_check_paused == 1
        for: 5m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: A target needs attention.
          description: "{{ $labels.instance }}{{ with $labels.node }} on {{ . }}{{ end }} of the check {{ $labels.namespace }}/{{ $labels.check }} has the warning {{ $labels.reason }}."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#mustercheckwarning

      - alert: MusterChecksUnknown
        expr: count(muster_check_verdict{verdict="Unknown", reason!~"Dependency|NoPing"} unless on (namespace, check, instance) muster_check_paused == 1)
        for: 5m
        keep_firing_for: 30s
        labels:
          severity: warning
        annotations:
          summary: Targets have no verdict.
          description: "{{ $value }} target(s) are Unknown, so their outages would go unnoticed."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musterchecksunknown

      - alert: MusterNotificationsFailing
        expr: max without (instance) (muster_alert_receivers_failing) > 0
        for: 5m
        keep_firing_for: 30s
        labels:
          severity: critical
        annotations:
          summary: Notifications about checks are not delivered.
          description: "{{ $value }} receiver(s) refuse notifications or do not respond."
          runbook_url: https://github.com/musterhq/muster/blob/main/docs/reference/monitoring.md#musternotificationsfailing
