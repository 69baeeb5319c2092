// Package metrics exposes the state of the cluster to Prometheus, as kube-state-metrics does for
// Kubernetes.
//
// [Register] adds metrics about nodes, pods and workloads. The metrics are computed from the
// store's cache on each scrape.
// Healthy pods appear only in totals, so the number of series depends on the number of nodes and
// workloads. [Agents] lists the agents as scrape targets.
package metrics

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/telemetry"
)

// These constants limit the number of per-pod series, so that a scrape stays small even if every
// pod is broken. The totals per state always include all pods.
const (
	maxUnhealthyPerState = 250
	maxRestarted         = 1000
)

var help = telemetry.Help{
	"muster_nodes":                          "Nodes by verdict.",
	"muster_node_status":                    "Always 1. The labels contain the node's current verdict.",
	"muster_node_network_unavailable":       "1 if the pod network does not work on the node, for example because of a firewall.",
	"muster_node_network_blocked":           "1 if a network path to or from the node does not work, for example because of a firewall.",
	"muster_node_disk_pressure":             "1 if the node can't start pods because its data directory is full or not writable.",
	"muster_node_allocatable":               "Capacity of the node for pods: cpu in cores, memory in bytes, and pods.",
	"muster_node_requested":                 "Sum of the requests of the node's unfinished pods: cpu in cores, memory in bytes, and pods.",
	"muster_free_capacity":                  "Unrequested capacity of the nodes that accept pods: cpu in cores, memory in bytes, and pods.",
	"muster_pods":                           "Pods by phase.",
	"muster_pods_by_state":                  "Pods by state, as in muster status.",
	"muster_pod_unhealthy":                  "1 for each pod that is neither ready nor finished. The number of series per state is limited.",
	"muster_pod_probe_errored":              "1 for each pod with a probe that can't run. The number of series is limited.",
	"muster_pod_restarts_total":             "Container restarts of the most recently restarted pods.",
	"muster_deployment_replicas_desired":    "Replicas in the Deployment's spec.",
	"muster_deployment_replicas_available":  "Available replicas of the Deployment.",
	"muster_deployment_rollout_stuck":       "1 for each Deployment whose rollout has exceeded its progress deadline.",
	"muster_statefulset_replicas_desired":   "Replicas in the StatefulSet's spec.",
	"muster_statefulset_replicas_available": "Available replicas of the StatefulSet.",
	"muster_daemonset_replicas_desired":     "Nodes that should have a pod of the DaemonSet.",
	"muster_daemonset_replicas_available":   "Nodes that have an available pod of the DaemonSet.",
	"muster_job_active":                     "Running and pending pods of each Job that has not finished.",
	"muster_job_failed":                     "1 for each failed Job, unless its CronJob has succeeded since then.",
	"muster_failovers_in_progress":          "Pods that are waiting on a lost node, or starting on their new node.",
	"muster_store_revision":                 "Newest store revision that this coordinator has seen.",

	"muster_cronjob_last_success_timestamp_seconds": "Unix time at which a Job of the CronJob last completed, or 0.",
}

// Register adds the metrics about the cluster's state to m. They are reported only while the
// callback leads returns true, which means that this coordinator is the leader. So Prometheus gets
// each series from only one coordinator.
func Register(m *telemetry.Metrics, index *fleet.SharedIndex, leads func() bool) error {
	return m.Observe(help, func(report telemetry.Report) {
		if !leads() {
			return
		}
		// index.Read holds a lock that the leader also needs. So only copy the data there, and
		// compute the metrics afterwards.
		var v *store.View
		var nodes []fleet.Node
		var pods []fleet.Pod
		index.Read(func(x *fleet.Index) {
			v = x.View
			nodes = copyAll(x.NodesAndOutposts())
			pods = copyAll(x.Pods)
		})
		report("muster_store_revision", float64(v.Revision()))
		reportNodes(report, nodes)
		reportCapacity(report, nodes, pods)
		reportPods(report, v, pods)
		reportProbeErrors(report, pods)
		reportRestarts(report, pods)
		reportWorkloads(report, v)
	})
}

func copyAll[T any](items []*T) []T {
	out := make([]T, len(items))
	for i, item := range items {
		out[i] = *item
	}
	return out
}

func reportNodes(report telemetry.Report, nodes []fleet.Node) {
	counts := map[spec.Verdict]float64{
		spec.VerdictReady: 0, spec.VerdictUnreachable: 0, spec.VerdictAgentDown: 0, spec.VerdictPartitioned: 0, spec.VerdictLost: 0,
	}
	for _, n := range nodes {
		if n.Retiring() { // the rules for Prometheus would alert about it
			continue
		}
		verdict := cmp.Or(n.Verdict(), "Unknown")
		counts[verdict]++
		report("muster_node_status", 1, "node", n.Name, "verdict", string(verdict))
		report("muster_node_disk_pressure", telemetry.Bool(n.Info != nil && n.Info.CannotStart != ""), "node", n.Name)
		report("muster_node_network_unavailable", telemetry.Bool(n.Info != nil && n.Info.NetworkUnavailable != ""), "node", n.Name)
		report("muster_node_network_blocked", telemetry.Bool(n.Status != nil && n.Status.Paths.Cause() != ""), "node", n.Name)
	}
	for verdict, n := range counts {
		report("muster_nodes", n, "verdict", string(verdict))
	}
}

func reportCapacity(report telemetry.Report, nodes []fleet.Node, pods []fleet.Pod) {
	type resources struct{ milliCPU, memory, pods int64 }
	requested := make(map[string]resources, len(nodes))
	for _, p := range pods {
		if !p.Phase().Final() {
			sum := requested[p.Node()]
			r := p.Spec.Requests()
			requested[p.Node()] = resources{sum.milliCPU + r.MilliCPU, sum.memory + r.MemoryBytes, sum.pods + 1}
		}
	}
	reportEach := func(name string, r resources, labels ...string) {
		report(name, float64(r.milliCPU)/1000, append(labels, "resource", "cpu")...)
		report(name, float64(r.memory), append(labels, "resource", "memory")...)
		report(name, float64(r.pods), append(labels, "resource", "pods")...)
	}
	var free resources
	for _, n := range nodes {
		if n.Info == nil || n.Outpost() {
			continue
		}
		total := resources{n.Info.Allocatable.MilliCPU, n.Info.Allocatable.MemoryBytes, int64(n.Info.MaxPods)}
		used := requested[n.Name]
		reportEach("muster_node_allocatable", total, "node", n.Name)
		reportEach("muster_node_requested", used, "node", n.Name)
		if total.pods == 0 || n.Info.ShuttingDown || n.Info.NetworkUnavailable != "" {
			continue
		}
		cordoned := n.User != nil && n.User.Unschedulable
		if n.Verdict() == spec.VerdictReady && n.Info.CannotStart == "" && !cordoned {
			free.milliCPU += max(0, total.milliCPU-used.milliCPU)
			free.memory += max(0, total.memory-used.memory)
			free.pods += max(0, total.pods-used.pods)
		}
	}
	reportEach("muster_free_capacity", free)
}

func reportPods(report telemetry.Report, v *store.View, pods []fleet.Pod) {
	phases := map[spec.Phase]float64{}
	states := map[fleet.PodState]float64{}
	stages := map[string]float64{}
	for i := range pods {
		p := &pods[i]
		phase := p.Phase()
		state := p.State(v)
		phases[phase]++
		states[state]++
		if state == fleet.Ready || phase.Final() || p.RetiresWithNode(v) {
			continue
		}
		stages[failoverStage(v, p)]++
		if states[state] <= maxUnhealthyPerState {
			report("muster_pod_unhealthy", 1, "namespace", p.Namespace, "pod", p.Name, "node", p.Node(), "state", string(state))
		}
	}
	for _, phase := range []spec.Phase{spec.PhasePending, spec.PhaseRunning, spec.PhaseSucceeded, spec.PhaseFailed} {
		report("muster_pods", phases[phase], "phase", string(phase))
	}
	for _, state := range fleet.States {
		report("muster_pods_by_state", states[state], "state", string(state))
	}
	for _, stage := range []string{"waiting", "starting"} {
		report("muster_failovers_in_progress", stages[stage], "stage", stage)
	}
}

func reportProbeErrors(report telemetry.Report, pods []fleet.Pod) {
	reported := 0
	for i := range pods {
		p := &pods[i]
		if reported < maxUnhealthyPerState && p.ProbeError() != nil {
			reported++
			report("muster_pod_probe_errored", 1, "namespace", p.Namespace, "pod", p.Name)
		}
	}
}

// failoverStage returns "waiting" for a pod on a lost node, "starting" for a moved pod that has not
// been ready yet, and "" otherwise.
func failoverStage(v *store.View, p *fleet.Pod) string {
	if p.Binding == nil || p.Deleting() {
		return ""
	}
	node, ok := v.NodeStatus(p.Node())
	if ok && node.Verdict == spec.VerdictLost {
		return "waiting"
	}
	move, _, ok := store.Get[*spec.Failover](v, store.Key{Family: store.Failovers, Name: p.Binding.Cause})
	if ok && move.Phases.Ready < 0 {
		return "starting"
	}
	return ""
}

func reportRestarts(report telemetry.Report, pods []fleet.Pod) {
	type restarted struct {
		pod   *spec.Pod
		count int32
		last  time.Time
	}
	var all []restarted
	for _, p := range pods {
		if p.Reported == nil {
			continue
		}
		r := restarted{pod: p.Pod}
		for _, containers := range [][]spec.ContainerStatus{p.Reported.Status.InitContainers, p.Reported.Status.Containers} {
			for _, c := range containers {
				r.count += c.Restarts
				if end := c.Last.Terminated; end != nil && end.FinishedAt.After(r.last) {
					r.last = end.FinishedAt
				}
			}
		}
		if r.count > 0 {
			all = append(all, r)
		}
	}
	slices.SortFunc(all, func(a, b restarted) int { return b.last.Compare(a.last) })
	for _, r := range all[:min(len(all), maxRestarted)] {
		report("muster_pod_restarts_total", float64(r.count), "namespace", r.pod.Namespace, "pod", r.pod.Name)
	}
}

func reportWorkloads(report telemetry.Report, v *store.View) {
	for _, kind := range fleet.Workloads {
		name := strings.ToLower(kind.Name)
		label := name
		if kind.Name == spec.KindJob {
			label = "job_name" // Prometheus reserves the label "job"
		}
		for stored := range store.AllOf[spec.Workload](v, kind.Objects) {
			one := func(suffix string, value int64) {
				report("muster_"+name+suffix, float64(value), "namespace", stored.ObjectMeta().Namespace, label, stored.ObjectMeta().Name)
			}
			replicas := func(desired, available int32) {
				one("_replicas_desired", int64(desired))
				one("_replicas_available", int64(available))
			}
			switch w, _ := kind.WithStatus(v, stored); w := w.(type) {
			case *spec.Deployment:
				replicas(w.Spec.Replicas, w.Status.Available)
				if w.Status.DeadlineExceeded() {
					one("_rollout_stuck", 1)
				}
			case *spec.StatefulSet:
				replicas(w.Spec.Replicas, w.Status.AvailableReplicas)
			case *spec.DaemonSet:
				replicas(w.Status.DesiredNumberScheduled, w.Status.NumberAvailable)
			case *spec.Job:
				if w.Status.Finished() == nil {
					one("_active", int64(w.Status.Active))
				}
				if failed := w.Status.Holds(spec.JobFailureTarget); failed != nil && lastSuccess(v, w).Before(failed.TransitionTime) {
					one("_failed", 1)
				}
			case *spec.CronJob:
				one("_last_success_timestamp_seconds", max(0, w.Status.LastSuccessfulTime.Unix()))
			}
		}
	}
}

// lastSuccess returns when the CronJob that owns j last had a successful Job. It returns zero if
// there is no such CronJob or no success.
func lastSuccess(v *store.View, j *spec.Job) time.Time {
	if j.Owner != nil {
		key := store.Key{Family: store.CronJobState, Namespace: j.Namespace, Name: j.Owner.Name}
		if s, _, ok := store.Get[*spec.CronJobStatus](v, key); ok {
			return s.LastSuccessfulTime
		}
	}
	return time.Time{}
}
