package loadtest

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"
)

// The bounds of a test of a fleet.
const (
	MaxFleetAgents = 10_000
	MaxFleetProbes = 1_000_000
)

// FleetResult is what a test of a fleet has measured: one JSON object, with the same keys always. Figures are of the steady fleet,
// medians of the runs, but for those of churn and restart, which come once.
type FleetResult struct {
	*IngestResult
	// Writes are the store's revisions, each a transaction, while the fleet is steady; 0 is meant, but a given coordinator has others
	// that write. CPUCores is busy_cores.
	Writes   float64  `json:"etcd_writes_per_second"`
	CPUCores *float64 `json:"cpu_cores"`
	// Gossip is false: simulated agents are in none.
	Gossip bool `json:"gossip"`
	// LeaseTTL is the coordinator's, in seconds; 0 for a given one.
	LeaseTTL float64 `json:"lease_ttl_seconds"`
	// LastAck is how long after the coordinator was killed the last agent had an acknowledgement again; null, as Restart, when the test
	// ended before, and of a given coordinator, which is not killed.
	LastAck *float64       `json:"last_ack_after_restart_ms"`
	Churn   *ChurnResult   `json:"churn"`
	Restart *RestartResult `json:"restart"`
	// Failures says what was not as it has to be, a sentence each.
	Failures []string `json:"failures"`
}

// ChurnResult is of the time in which pods were replaced and agents' connections cut.
type ChurnResult struct {
	Offered         int             `json:"pods_offered"`
	Replaced        int             `json:"pods_replaced"`
	Cuts            int             `json:"connections_cut"`
	Settled         float64         `json:"settled_after_ms"`
	Writes          float64         `json:"etcd_writes_per_second"`
	CPUCores        *float64        `json:"cpu_cores"`
	RSS             *int64          `json:"rss_bytes"`
	ChangeToWatcher *WatcherLatency `json:"change_to_watcher_ms"`
	// After that Rolled pods of a Deployment were replaced, a quarter at a time, and Lost nodes went, and with them Left pods: how long
	// until the last new pod was ready, and until the last of those left was assigned to another node. Null for a given coordinator.
	RolloutPods int      `json:"rollout_pods"`
	RolloutTime *float64 `json:"rollout_ms"`
	Lost        int      `json:"nodes_lost"`
	MovedPods   int      `json:"pods_of_lost_nodes"`
	MoveTime    *float64 `json:"pods_elsewhere_after_ms"`
}

// RestartResult is of a coordinator that was killed and started anew. Times are since the kill, in ms.
type RestartResult struct {
	ServingAfter float64 `json:"serves_after_ms"`
	LastAck      float64 `json:"last_ack_after_ms"`
	// CorrectAfter is when who asked was told that every verdict is what it has to be; null: never. LastVerdict is when a client that watches every
	// probe had been told of all.
	CorrectAfter *float64 `json:"verdicts_right_after_ms"`
	LastVerdict  float64  `json:"last_verdict_after_ms"`
	// LateAcks are agents without an acknowledgement within the lease, LateVerdicts probes of which the watching client was told only after
	// a period, Missing those of which it never was, Flips verdicts that were wrong or unknown again, for it or who asked, NodeFlips nodes
	// that were not Ready.
	LateAcks     int `json:"late_acks"`
	LateVerdicts int `json:"late_verdicts"`
	Missing      int `json:"missing_verdicts"`
	Flips        int `json:"verdict_flips"`
	NodeFlips    int `json:"node_flips"`
	// NodeCauses counts NodeFlips by verdict and the coordinator's word for why; null where there are none.
	NodeCauses map[string]int `json:"node_causes"`
	// Watches is how often the watching client had to begin.
	Watches int `json:"watches"`
}

// FleetTest is a test of a fleet. Make one with NewFleet, and run it once.
type FleetTest struct{ *IngestTest }

// NewFleet checks the configuration: that of a test of ingest, with the bounds of a fleet.
func NewFleet(cfg IngestConfig) (*FleetTest, error) {
	t, err := newIngest(cfg, MaxFleetAgents, MaxFleetProbes)
	return &FleetTest{t}, err
}

// Run measures, and tells progress. The end of ctx ends it early, as IngestTest's.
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
	if r.External == nil {
		r.LeaseTTL = t.cfg.LeaseTTL.Seconds()
	}
	writes := spreadOf(o.runs, (*ingestRun).writes)
	r.Spread["etcd_writes_per_second"] = &writes
	fail := func(n int, what string) {
		if n > 0 {
			r.Failures = append(r.Failures, fmt.Sprintf("%d %s", n, what))
		}
	}
	for i := range o.runs {
		if r.External != nil {
			break
		}
		fail(int(o.runs[i].Writes), fmt.Sprintf("writes to the store in run %d, though the fleet was steady", i+1))
	}
	if c := o.churned; c != nil {
		r.Churn = &ChurnResult{
			Offered: c.Offered, Replaced: c.Replaced, Cuts: c.Cuts, Settled: msOf(c.Settled), Writes: c.Run.writes(), CPUCores: c.Run.busy(), RSS: c.Run.rss(),
			ChangeToWatcher: latencyOf([]ingestRun{c.Run}), RolloutPods: c.RolloutPods, Lost: c.Lost, MovedPods: c.MovedPods,
		}
		if c.RolloutPods > 0 {
			in := msOf(c.RolloutTime)
			r.Churn.RolloutTime = &in
		}
		if c.Lost > 0 {
			in := msOf(c.MoveTime)
			r.Churn.MoveTime = &in
		}
	}
	if acks, s := o.restarted, o.observed; acks != nil {
		s.Flips = max(s.Flips, s.Polled.Wrong)
		r.Restart = &RestartResult{
			msOf(s.ServingAfter), msOf(acks.LastAck), nil, msOf(s.LastVerdict), acks.LateAcks, s.LateVerdicts, s.Missing, s.Flips, s.NodeFlips, s.Causes, s.Watches,
		}
		r.LastAck = &r.Restart.LastAck
		fail(acks.LateAcks, fmt.Sprintf("agents had no acknowledgement within %v of the kill", t.cfg.LeaseTTL))
		if right := s.Polled.CorrectAfter; right > 0 {
			in := msOf(right)
			r.Restart.CorrectAfter = &in
			if right > t.cfg.Period {
				r.Failures = append(r.Failures, fmt.Sprintf("verdicts were right %v after the kill, not within a period of %v", right.Round(time.Millisecond), t.cfg.Period))
			}
		} else {
			r.Failures = append(r.Failures, "verdicts were never all right after the kill")
		}
		fail(s.Missing, "verdicts never came to who watches them all")
		fail(s.Flips, "verdicts flipped")
		fail(s.NodeFlips, "verdicts of nodes were not Ready")
		fail(s.Wrong-s.Missing, "verdicts were not right at the end")
	}
	return r
}

// Table is the result for people: rows of cells, the header first.
func (r *FleetResult) Table() [][]string {
	rows := r.IngestResult.Table()
	end := len(rows) - len(machineRows(&r.Machine, r.Version))
	whose := ""
	if r.External != nil {
		whose = ", whoever made them"
	}
	mine := [][]string{{"writes to the store", fmt.Sprintf("%.2f/s while steady%s", r.Writes, whose), ""}}
	if c := r.Churn; c != nil {
		busy := "processors " + unknownText
		if c.CPUCores != nil {
			busy = fmt.Sprintf("%.2f processors", *c.CPUCores)
		}
		mine = append(mine, []string{"churn", fmt.Sprintf("%d of %d pods replaced, %d connections cut: %s, %.0f writes/s, change to watcher %s, settled after %.0fms",
			c.Replaced, c.Offered, c.Cuts, busy, c.Writes, c.ChangeToWatcher.text(), c.Settled), ""})
		if c.RolloutTime != nil {
			mine = append(mine, []string{"rollout", fmt.Sprintf("%d pods of a Deployment replaced in %.0fms", c.RolloutPods, *c.RolloutTime), ""})
		}
		if c.MoveTime != nil {
			mine = append(mine, []string{"nodes lost", fmt.Sprintf("%d; their %d pods were all elsewhere after %.0fms", c.Lost, c.MovedPods, *c.MoveTime), ""})
		}
	}
	if s := r.Restart; s != nil {
		mine = append(mine,
			[]string{"killed and restarted", fmt.Sprintf("serves after %.0fms, verdicts %s, all told to a watcher after %.0fms, last acknowledgement after %.0fms",
				s.ServingAfter, correctText(s.CorrectAfter), s.LastVerdict, s.LastAck), ""},
			[]string{"flips", fmt.Sprintf("%d of verdicts, %d of nodes; late: %d acknowledgements, and %d verdicts for the watcher; %d missing",
				s.Flips, s.NodeFlips, s.LateAcks, s.LateVerdicts, s.Missing), strconv.Itoa(s.Watches) + " watches"})
	}
	if r.External != nil {
		mine = append(mine, []string{"left out", "connections cut, a rollout, nodes lost, and the coordinator killed and restarted: it was given", ""})
	}
	for _, f := range r.Failures {
		mine = append(mine, []string{"failed", f, ""})
	}
	mine = append(mine, []string{"note", "simulated agents are in no gossip and run nothing", ""})
	return slices.Concat(rows[:end], mine, rows[end:])
}

func correctText(after *float64) string {
	if after == nil {
		return "never all right"
	}
	return fmt.Sprintf("right after %.0fms", *after)
}
