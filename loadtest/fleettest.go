package loadtest

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"
)

// Limits of a fleet test.
const (
	MaxFleetAgents = 10_000
	MaxFleetProbes = 1_000_000
)

// FleetResult is the result of a fleet test. Its JSON form always has the same keys. The steady state can be measured several
// times, and the result contains the medians. The churn phase and the coordinator restart are measured only once.
type FleetResult struct {
	*IngestResult
	// Writes is the number of store transactions per second in the steady state. It should be 0, unless other clients use the
	// coordinator.
	Writes float64 `json:"etcd_writes_per_second"`
	// CPUCores is the average number of CPUs that the coordinator used. It equals IngestResult.Busy.
	CPUCores *float64 `json:"cpu_cores"`
	// Gossip is always false, because simulated agents don't gossip.
	Gossip bool `json:"gossip"`
	// LeaseTTL is the coordinator's lease TTL in seconds, or 0 for an external coordinator.
	LeaseTTL float64 `json:"lease_ttl_seconds"`
	// LastAck is the time from killing the coordinator until all agents had renewed their leases. It is nil if Restart is nil.
	LastAck *float64     `json:"last_ack_after_restart_ms"`
	Churn   *ChurnResult `json:"churn"`
	// Restart is nil if the test ended early or did not start the coordinator itself.
	Restart *RestartResult `json:"restart"`
	// Failures describes each requirement that the coordinator did not meet.
	Failures []string `json:"failures"`
}

// ChurnResult is the result of the phase that replaces pods and cuts agent connections.
type ChurnResult struct {
	Offered         int             `json:"pods_offered"`
	Replaced        int             `json:"pods_replaced"`
	Cuts            int             `json:"connections_cut"`
	Settled         float64         `json:"settled_after_ms"`
	Writes          float64         `json:"etcd_writes_per_second"`
	CPUCores        *float64        `json:"cpu_cores"`
	RSS             *int64          `json:"rss_bytes"`
	ChangeToWatcher *WatcherLatency `json:"change_to_watcher_ms"`
	// RolloutPods is the number of pods that the test replaced through a Deployment rollout.
	RolloutPods int `json:"rollout_pods"`
	// RolloutTime is the time until all new pods of the rollout were ready. It is nil for an external coordinator.
	RolloutTime *float64 `json:"rollout_ms"`
	// Lost is the number of nodes whose loss the test simulated.
	Lost      int `json:"nodes_lost"`
	MovedPods int `json:"pods_of_lost_nodes"`
	// MoveTime is the time until all pods of the lost nodes were reassigned. It is nil if Lost is 0.
	MoveTime *float64 `json:"pods_elsewhere_after_ms"`
}

// RestartResult describes the recovery after the coordinator is killed and restarted. Times are in ms since the kill.
type RestartResult struct {
	ServingAfter float64 `json:"serves_after_ms"`
	LastAck      float64 `json:"last_ack_after_ms"`
	// CorrectAfter is the time until GetStatus reported all probe verdicts correctly, or nil if that never happened.
	CorrectAfter *float64 `json:"verdicts_right_after_ms"`
	// LastVerdict is the time until the last probe verdict arrived on the WatchProbes stream.
	LastVerdict float64 `json:"last_verdict_after_ms"`
	// LateAcks counts the agents that could not renew their lease within the lease TTL.
	LateAcks int `json:"late_acks"`
	// LateVerdicts counts the probe verdicts that were delivered late: more than one probe period after the coordinator was killed.
	LateVerdicts int `json:"late_verdicts"`
	// Missing counts the verdicts that the probe watch never delivered.
	Missing int `json:"missing_verdicts"`
	// Flips counts how often the API watch showed a false probe failure, or replaced a correct verdict with an unknown one.
	Flips int `json:"verdict_flips"`
	// NodeFlips counts the node updates with a verdict other than Ready.
	NodeFlips int `json:"node_flips"`
	// NodeCauses counts the same node updates as NodeFlips, grouped by verdict and cause. It is nil if NodeFlips is 0.
	NodeCauses map[string]int `json:"node_causes"`
	// Watches is the number of times that the probe watch was opened.
	Watches int `json:"watches"`
}

// FleetTest adds two phases to IngestTest: churn, which replaces pods and cuts connections, and a coordinator restart. It can be
// run only once.
type FleetTest struct{ *IngestTest }

// NewFleet validates cfg and returns the test. It allows more agents and probes than NewIngest.
func NewFleet(cfg IngestConfig) (*FleetTest, error) {
	t, err := newIngest(cfg, MaxFleetAgents, MaxFleetProbes)
	return &FleetTest{t}, err
}

// Run runs the test. It handles progress, cancellation and errors like IngestTest.Run.
func (t *FleetTest) Run(ctx context.Context, progress func(IngestProgress)) (*FleetResult, error) {
	o, err := t.run(ctx, fleetJob{Churn: true, Restart: t.cfg.External == nil}, progress)
	if len(o.runs) == 0 {
		return nil, cmp.Or(err, ErrNoData)
	}
	return t.fleetResult(o), err
}

func msOf(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

func (r *ingestRun) writes() float64 { return float64(r.Writes) / r.Seconds }

func (t *FleetTest) fleetResult(o *outcome) *FleetResult {
	r := &FleetResult{IngestResult: t.result(o), Failures: []string{}}
	r.Test, r.CPUCores, r.Writes = "fleet", r.Busy, median(o.runs, (*ingestRun).writes)
	r.Spread["etcd_writes_per_second"] = new(spreadOf(o.runs, (*ingestRun).writes))
	fail := func(n int, what string) {
		if n > 0 {
			r.Failures = append(r.Failures, fmt.Sprintf("%d %s", n, what))
		}
	}
	if r.External == nil {
		r.LeaseTTL = t.cfg.LeaseTTL.Seconds()
		for i := range o.runs {
			fail(int(o.runs[i].Writes), fmt.Sprintf("store writes in the steady state of run %d", i+1))
		}
	}
	if c := o.churned; c != nil {
		r.Churn = &ChurnResult{
			Offered: c.Offered, Replaced: c.Replaced, Cuts: c.Cuts, Settled: msOf(c.Settled),
			Writes: c.Run.writes(), CPUCores: c.Run.busy(), RSS: c.Run.rss(),
			ChangeToWatcher: latencyOf([]ingestRun{c.Run}), RolloutPods: c.RolloutPods, Lost: c.Lost, MovedPods: c.MovedPods,
		}
		if c.RolloutPods > 0 {
			r.Churn.RolloutTime = new(msOf(c.RolloutTime))
		}
		if c.Lost > 0 {
			r.Churn.MoveTime = new(msOf(c.MoveTime))
		}
	}
	if acks, s := o.restarted, o.observed; acks != nil {
		s.Flips = max(s.Flips, s.Polled.Wrong)
		r.Restart = &RestartResult{
			msOf(s.ServingAfter), msOf(acks.LastAck), nil, msOf(s.LastVerdict), acks.LateAcks,
			s.LateVerdicts, s.Missing, s.Flips, s.NodeFlips, s.Causes, s.Watches,
		}
		r.LastAck = &r.Restart.LastAck
		fail(acks.LateAcks, fmt.Sprintf("agents had no acknowledgement within %v of the kill", t.cfg.LeaseTTL))
		if right := s.Polled.CorrectAfter; right > 0 {
			r.Restart.CorrectAfter = new(msOf(right))
			if right > t.cfg.Period {
				r.Failures = append(r.Failures, fmt.Sprintf("verdicts took %v to recover after the kill, longer than the period of %v",
					right.Round(time.Millisecond), t.cfg.Period))
			}
		} else {
			r.Failures = append(r.Failures, "some verdicts never recovered after the kill")
		}
		fail(s.Missing, "verdicts never reached the watcher")
		fail(s.Flips, "verdicts flipped")
		fail(s.NodeFlips, "node verdicts were not Ready")
		fail(s.Wrong-s.Missing, "verdicts were wrong at the end")
	}
	return r
}

// Table returns the summary as rows of cells. The first row is the header.
func (r *FleetResult) Table() [][]string {
	rows := r.IngestResult.Table()
	end := len(rows) - len(machineRows(&r.Machine, r.Version))
	suffix := ""
	if r.External != nil {
		suffix = ", including other clients"
	}
	extra := [][]string{{"store writes", fmt.Sprintf("%.2f/s in the steady state%s", r.Writes, suffix), ""}}
	add := func(name, format string, args ...any) {
		extra = append(extra, []string{name, fmt.Sprintf(format, args...), ""})
	}
	if c := r.Churn; c != nil {
		busy := "CPU usage " + unknownText
		if c.CPUCores != nil {
			busy = fmt.Sprintf("%.2f CPUs", *c.CPUCores)
		}
		add("churn", "%d of %d pods replaced, %d connections cut: %s, %.0f writes/s, watch latency %s, settled after %.0fms",
			c.Replaced, c.Offered, c.Cuts, busy, c.Writes, c.ChangeToWatcher.text(), c.Settled)
		if c.RolloutTime != nil {
			add("rollout", "%d pods of a Deployment replaced in %.0fms", c.RolloutPods, *c.RolloutTime)
		}
		if c.MoveTime != nil {
			add("nodes lost", "%d; their %d pods were reassigned after %.0fms", c.Lost, c.MovedPods, *c.MoveTime)
		}
	}
	if s := r.Restart; s != nil {
		add("coordinator restart", "serving after %.0fms, verdicts %s, watcher up to date after %.0fms, last acknowledgement after %.0fms",
			s.ServingAfter, correctText(s.CorrectAfter), s.LastVerdict, s.LastAck)
		extra = append(extra,
			[]string{"flips", fmt.Sprintf("%d probes, %d nodes; %d late acknowledgements, %d late verdicts, %d missing verdicts",
				s.Flips, s.NodeFlips, s.LateAcks, s.LateVerdicts, s.Missing), strconv.Itoa(s.Watches) + " watches"})
	}
	if r.External != nil {
		add("skipped", "connection cuts, rollout, node loss and restart, because the coordinator is external")
	}
	for _, f := range r.Failures {
		add("failed", "%s", f)
	}
	add("note", "simulated agents don't gossip or run containers")
	return slices.Concat(rows[:end], extra, rows[end:])
}

func correctText(after *float64) string {
	if after == nil {
		return "never all correct"
	}
	return fmt.Sprintf("correct after %.0fms", *after)
}
