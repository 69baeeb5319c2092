package fleet

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/version"
	"github.com/musterhq/muster/loadtest/harness"
)

// Result is the result of a Test. Each measured value is the median of all runs. The keys of the
// JSON form depend only on Config.IngestOnly.
type Result struct {
	harness.Answer
	// Test is "fleet".
	Test    string          `json:"test"`
	Version string          `json:"version"`
	Machine harness.Machine `json:"machine"`
	// ResultsPerSecond is the rate at which the coordinator received probe results from the
	// simulated agents. It is based on the coordinator's own counter.
	ResultsPerSecond float64 `json:"results_per_second"`
	// Offered is the rate at which the simulated agents produced probe results.
	Offered float64 `json:"offered_per_second"`
	// CPU is the coordinator's CPU time per probe result, in µs. It covers the whole process,
	// including the store and lease renewals. It is nil if unknown, for example because an external
	// coordinator's metrics are unavailable.
	CPU *float64 `json:"cpu_us_per_result"`
	// Busy is the average number of CPUs that the coordinator used, or nil if unknown.
	Busy *float64 `json:"busy_cores"`
	// AtRest has the CPU usage of the leader and of each follower, sorted by name. It is empty for
	// an external coordinator.
	AtRest []CoordinatorUsage `json:"coordinators_at_rest"`
	// RSS is the coordinator's peak resident memory, or nil if unknown.
	RSS *int64 `json:"rss_bytes"`
	// Anon is the part of RSS that is not backed by files. It is nil for an external coordinator.
	Anon *int64 `json:"anon_bytes"`
	// ChangeToWatcher is the latency of a verdict change, from the agent to a watching client. It
	// is nil if any run had no verdict changes.
	ChangeToWatcher *WatcherLatency `json:"change_to_watcher_ms"`
	// External describes a coordinator that was running before the test. It is nil if the test
	// started the coordinator. If it is set, Machine describes only the agents' machine.
	External *ExternalCoordinator `json:"given_coordinator"`
	Cores    int                  `json:"cores"`
	// CoordinatorCPUs lists the CPUs that the coordinator was pinned to.
	CoordinatorCPUs []int   `json:"coordinator_cpus"`
	Agents          int     `json:"agents"`
	Pods            int     `json:"pods_per_agent"`
	Probes          int     `json:"probes_per_pod"`
	Period          float64 `json:"period_seconds"`
	Duration        float64 `json:"duration_seconds"`
	WarmUp          float64 `json:"warmup_seconds"`
	// Saturated is true if the coordinator processed less than 95% of the results that the agents
	// produced.
	Saturated   bool         `json:"saturated"`
	Seed        uint64       `json:"seed"`
	Interrupted bool         `json:"interrupted"`
	Runs        []RunFigures `json:"runs"`
	// Spread contains the minimum and maximum of the main measurements across all runs. The key is
	// the measurement's JSON name.
	// The value is nil if the measurement is unknown.
	Spread map[string]*harness.Spread `json:"spread"`
	// Resilience is nil with Config.IngestOnly. The JSON form then omits these keys.
	*Resilience

	// Series contains one sample per second, for the HTML report.
	Series []Sample `json:"-"`
	// Curve is the distribution of watch latency in the last steady-state run, for the HTML report.
	Curve []harness.Point `json:"-"`
}

// CoordinatorUsage is what one coordinator has used during the measured runs.
type CoordinatorUsage struct {
	Name string `json:"name"`
	// Leader is true if the coordinator was the leader at the end of the last run.
	Leader bool `json:"leader"`
	// Busy is the average number of CPUs that it used.
	Busy float64 `json:"busy_cores"`
}

// usageOfEach returns the median usage of each coordinator.
func usageOfEach(runs []measurement) []CoordinatorUsage {
	last := &runs[len(runs)-1]
	all := []CoordinatorUsage{}
	for _, name := range slices.Sorted(maps.Keys(last.Each)) {
		busy := harness.Median(runs, func(r *measurement) float64 { return r.Each[name].Seconds() / r.CPUSeconds })
		all = append(all, CoordinatorUsage{Name: name, Leader: name == last.Leader, Busy: busy})
	}
	return all
}

// RunFigures contains the measurements from one run.
type RunFigures struct {
	ResultsPerSecond float64  `json:"results_per_second"`
	Offered          float64  `json:"offered_per_second"`
	CPU              *float64 `json:"cpu_us_per_result"`
	RSS              *int64   `json:"rss_bytes"`
	Duration         float64  `json:"duration_seconds"`
}

// WatcherLatency summarizes how long a changed probe verdict takes to reach a watching client, in
// ms. The field Changes counts these changes over the whole test.
type WatcherLatency struct {
	P50     float64 `json:"p50"`
	P99     float64 `json:"p99"`
	Changes int64   `json:"changes"`
}

// latencyOf returns the median watch latency of the runs, or nil if a run had no verdict changes.
func latencyOf(runs []measurement) *WatcherLatency {
	all := int64(0)
	for i := range runs {
		if runs[i].Watcher.N == 0 {
			return nil
		}
		all += runs[i].Watcher.N
	}
	return &WatcherLatency{
		harness.Median(runs, func(r *measurement) float64 { return r.Watcher.P50 }),
		harness.Median(runs, func(r *measurement) float64 { return r.Watcher.P99 }), all,
	}
}

// Resilience is the part of a Result that Config.IngestOnly omits. The steady state can be measured
// several times, and its figures are medians. The churn phase and the coordinator restart are
// measured only once.
type Resilience struct {
	// Writes is the number of store transactions per second in the steady state. It should be 0,
	// unless other clients use the coordinator.
	Writes float64 `json:"etcd_writes_per_second"`
	// RenewalGap is the longest time from sending one lease renewal until the acknowledgement of
	// the next, over all agents and runs. If the gap exceeds 1.6 s, the coordinator may mark the
	// node as Unreachable, which causes store writes.
	RenewalGap float64 `json:"longest_renewal_gap_ms"`
	// CPUCores is the average number of CPUs that the coordinator used. It equals Result.Busy.
	CPUCores *float64 `json:"cpu_cores"`
	// Gossip is true if the simulated nodes took part in the coordinators' gossip. It is false for
	// an external coordinator.
	Gossip bool `json:"gossip"`
	// LeaseTTL is the coordinator's lease TTL in seconds, or 0 for an external coordinator.
	LeaseTTL float64 `json:"lease_ttl_seconds"`
	// Coordinators is the number of coordinators that the test has started, or 0.
	Coordinators int `json:"coordinators"`
	// SilentLeader is true if the test suspends the leader instead of killing it. The times in
	// Restart are then measured from the suspension.
	SilentLeader bool `json:"silent_leader"`
	// LastAck is the time from killing the coordinator until all agents had renewed their leases.
	// It is nil if Restart is nil.
	LastAck *float64     `json:"last_ack_after_restart_ms"`
	Churn   *ChurnResult `json:"churn"`
	// Restart is nil if the test ended early or did not start the coordinator itself.
	Restart *RestartResult `json:"restart"`
	// Failures describes each requirement that the coordinator did not meet. An invalid run has an
	// entry too.
	Failures []string `json:"failures"`
	// Harm is the sum over all phases. While the coordinators' CPU is throttled, and during the
	// recovery afterwards, leases may expire and nodes may stop being Ready. So for these two
	// phases, the sum includes only moved pods.
	Harm
	Phases []Phase `json:"phases"`
}

// Harm counts the events that must never happen to healthy nodes.
type Harm struct {
	// ExpiredLeases counts how often an agent's lease came within a second of its end without a
	// renewal. At that point, a real agent would stop its fenced pods (the pods that must never run
	// twice).
	ExpiredLeases int `json:"expired_leases"`
	// NodeFlips counts the node updates with a verdict other than Ready.
	NodeFlips int `json:"node_flips"`
	// NodeCauses counts the same node updates as NodeFlips, by "VERDICT: CAUSE". It is nil if
	// NodeFlips is 0.
	NodeCauses map[string]int `json:"node_causes"`
	// MovedPods counts the pods that left a node although the test had not deleted them.
	MovedPods int `json:"moved_pods"`
}

func (h *Harm) add(more Harm) {
	h.ExpiredLeases += more.ExpiredLeases
	h.NodeFlips += more.NodeFlips
	h.MovedPods += more.MovedPods
	for cause, n := range more.NodeCauses {
		if h.NodeCauses == nil {
			h.NodeCauses = map[string]int{}
		}
		if h.NodeCauses[cause] > 0 || len(h.NodeCauses) < maxCauses {
			h.NodeCauses[cause] += n
		}
	}
}

// Phase has the figures of one phase of the test.
type Phase struct {
	Name    string  `json:"name"`
	Seconds float64 `json:"seconds"`
	// SimulatorCPU is the CPU time of the agents' process. LeaderCPU is the CPU time of the leading
	// coordinator, or 0 if the coordinator is external.
	SimulatorCPU float64 `json:"simulator_cpu_seconds"`
	LeaderCPU    float64 `json:"leader_cpu_seconds"`
	// Lag is the longest time that a goroutine of the agents' process waited for a CPU, in ms.
	Lag float64 `json:"simulator_lag_ms"`
	// Elections counts the leader elections in this phase. It leaves out the expected election
	// after the test has killed the leader.
	Elections int `json:"elections"`
	Harm
}

// ChurnResult is the result of the phase that replaces pods and cuts agent connections.
type ChurnResult struct {
	// Offered is the number of pods that the test tried to replace.
	Offered  int `json:"pods_offered"`
	Replaced int `json:"pods_replaced"`
	Cuts     int `json:"connections_cut"`
	// Settled is the time from when the test stopped replacing pods until all pods were assigned.
	Settled         float64         `json:"settled_after_ms"`
	Writes          float64         `json:"etcd_writes_per_second"`
	CPUCores        *float64        `json:"cpu_cores"`
	RSS             *int64          `json:"rss_bytes"`
	ChangeToWatcher *WatcherLatency `json:"change_to_watcher_ms"`
	// RolloutPods is the number of pods that the test replaced through a Deployment rollout.
	RolloutPods int `json:"rollout_pods"`
	// RolloutTime is the time until all new pods of the rollout were ready. It is nil for an
	// external coordinator.
	RolloutTime *float64 `json:"rollout_ms"`
	// Lost is the number of nodes whose loss the test simulated.
	Lost      int `json:"nodes_lost"`
	MovedPods int `json:"pods_of_lost_nodes"`
	// MoveTime is the time until all pods of the lost nodes were reassigned. It is nil if Lost
	// is 0.
	MoveTime *float64 `json:"pods_elsewhere_after_ms"`
}

// RestartResult describes the recovery after the coordinator is killed and restarted. Times are in
// ms since the kill.
type RestartResult struct {
	ServingAfter float64 `json:"serves_after_ms"`
	LastAck      float64 `json:"last_ack_after_ms"`
	// LastSync is the time until every agent had opened a new session and received the full list of
	// its pods. An agent can renew its lease before that, so LastAck may be smaller.
	LastSync float64 `json:"last_sync_after_ms"`
	// CorrectAfter is the time until GetStatus reported all probe verdicts correctly, or nil if
	// that never happened.
	CorrectAfter *float64 `json:"verdicts_right_after_ms"`
	// LastVerdict is the time until the last probe verdict arrived on the WatchProbes stream. The
	// verdicts may still be stale then.
	LastVerdict float64 `json:"last_verdict_after_ms"`
	// UpToDate is the time until that stream had also shown each verdict as not stale, or nil if
	// that never happened.
	UpToDate *float64 `json:"up_to_date_after_ms"`
	// SinceServing has the main times again, counted from ServingAfter.
	SinceServing SinceServing `json:"since_serving"`
	// LateAcks counts the agents that could not renew their lease within the lease TTL.
	LateAcks int `json:"late_acks"`
	// Harm counts only the events after the test has killed the leader.
	Harm
	// RenewalGap is like Resilience.RenewalGap. It covers the time before the kill and the time
	// after each agent has reconnected, but not the outage between them. A long gap can explain
	// NodeFlips.
	RenewalGap float64 `json:"longest_renewal_gap_ms"`
	// LateVerdicts counts the probe verdicts that the watch has delivered, but that were not up to
	// date within one probe period of the kill.
	LateVerdicts int `json:"late_verdicts"`
	// Missing counts the verdicts that the probe watch never delivered.
	Missing int `json:"missing_verdicts"`
	// Flips counts how often the API watch showed a false probe failure, or replaced a correct
	// verdict with an unknown one.
	Flips int `json:"verdict_flips"`
	// Watches is the number of times that the probe watch was opened.
	Watches int `json:"watches"`
	// wrong counts the probe verdicts that are incorrect or missing when the test ends.
	wrong int
}

// SinceServing describes the recovery without the time of the election or restart. Times are in ms
// since the API's first response. An earlier event has the time 0. The fields are as in
// RestartResult.
type SinceServing struct {
	LastAck     float64  `json:"last_ack_after_ms"`
	LastSync    float64  `json:"last_sync_after_ms"`
	LastVerdict float64  `json:"last_verdict_after_ms"`
	UpToDate    *float64 `json:"up_to_date_after_ms"`
}

func (r *RestartResult) sinceServing() SinceServing {
	since := func(ms float64) float64 { return max(0, ms-r.ServingAfter) }
	s := SinceServing{LastAck: since(r.LastAck), LastSync: since(r.LastSync), LastVerdict: since(r.LastVerdict)}
	if r.UpToDate != nil {
		s.UpToDate = new(since(*r.UpToDate))
	}
	return s
}

func (r *measurement) rate() float64    { return float64(r.Ingested) / r.Seconds }
func (r *measurement) offered() float64 { return float64(r.Offered) / r.Seconds }
func (r *measurement) busy() *float64 {
	return ifKnown(r.CPU, r.CPU.Seconds()/r.CPUSeconds)
}

func (r *measurement) cpu() *float64 {
	if r.Ingested <= 0 {
		return nil
	}
	return ifKnown(r.CPU, r.CPU.Seconds()/r.CPUSeconds*1e6/r.rate())
}

func (r *measurement) rss() *int64  { return ifKnown(r.RSS, r.RSS) }
func (r *measurement) anon() *int64 { return ifKnown(r.Anon, r.Anon) }

// ifKnown returns &value, or nil if raw is negative. A negative measurement means "unknown".
func ifKnown[N int64 | time.Duration, T any](raw N, value T) *T {
	if raw < 0 {
		return nil
	}
	return &value
}

// knownMedian returns the median and the range of one measurement across all runs. Both are nil if
// the measurement is unknown in any run.
func knownMedian[T int64 | float64](runs []measurement, of func(*measurement) *T) (*T, *harness.Spread) {
	for i := range runs {
		if of(&runs[i]) == nil {
			return nil, nil
		}
	}
	spread := harness.SpreadOf(runs, func(r *measurement) float64 { return float64(*of(r)) })
	return new(harness.Median(runs, func(r *measurement) T { return *of(r) })), &spread
}

func (t *Test) result(o *outcome) *Result {
	cfg := &t.cfg
	runs := o.runs
	r := &Result{
		Test: "fleet", Version: version.Version, Machine: o.machine, ResultsPerSecond: harness.Median(runs, (*measurement).rate),
		Offered:         harness.Median(runs, (*measurement).offered),
		ChangeToWatcher: latencyOf(runs), External: o.external, Cores: cfg.Cores, CoordinatorCPUs: t.coordinatorCPUs,
		Agents: cfg.Agents, Pods: cfg.Pods, Probes: cfg.Probes, Period: cfg.Period.Seconds(),
		Duration: harness.Median(runs, func(r *measurement) float64 { return r.Seconds }),
		WarmUp:   cfg.Warmup.Seconds(), Seed: cfg.Seed, Interrupted: o.interrupted,
		Series: o.series, Curve: runs[len(runs)-1].Watcher.Curve,
	}
	rate := harness.SpreadOf(runs, (*measurement).rate)
	cpu := (*harness.Spread)(nil)
	r.CPU, cpu = knownMedian(runs, (*measurement).cpu)
	r.Busy, _ = knownMedian(runs, (*measurement).busy)
	r.AtRest = usageOfEach(runs)
	r.RSS, _ = knownMedian(runs, (*measurement).rss)
	r.Anon, _ = knownMedian(runs, (*measurement).anon)
	r.Spread = map[string]*harness.Spread{"results_per_second": &rate, "cpu_us_per_result": cpu}
	r.Saturated = r.ResultsPerSecond < 0.95*r.Offered
	for i := range runs {
		at := &runs[i]
		r.Runs = append(r.Runs, RunFigures{at.rate(), at.offered(), at.cpu(), at.rss(), at.Seconds})
	}
	starvation := t.starvation(o)
	if !cfg.IngestOnly {
		t.addResilience(r, o)
		if starvation != "" {
			r.Failures = append(r.Failures, "the run is invalid: "+starvation)
		}
	}
	r.Answer = harness.NewAnswer("nodes", r.finding(), starvation, harness.Failures{}) // simulated attempts never fail by themselves
	if late := r.lateText(); late != "" {
		r.Summary = strings.TrimSuffix(r.Summary, ".") + "; " + late + "."
	}
	return r
}

func msOf(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

func (r *measurement) writes() float64 { return float64(r.Writes) / r.Seconds }

// addResilience fills in r.Resilience with the figures of all phases, and lists each requirement
// that the coordinator did not meet.
func (t *Test) addResilience(r *Result, o *outcome) {
	r.Resilience = &Resilience{Churn: o.churned, Restart: o.restarted, Failures: []string{}, Phases: o.phases}
	for _, p := range o.phases {
		r.addPhase(p)
	}
	r.CPUCores = r.Busy
	r.Writes = harness.Median(o.runs, (*measurement).writes)
	r.Spread["etcd_writes_per_second"] = new(harness.SpreadOf(o.runs, (*measurement).writes))
	r.RenewalGap = harness.SpreadOf(o.runs, func(r *measurement) float64 { return msOf(r.RenewalGap) }).Max
	fail := func(n int, what string) {
		if n > 0 {
			r.Failures = append(r.Failures, fmt.Sprintf("%d %s", n, what))
		}
	}
	fail(r.ExpiredLeases, "leases of healthy nodes expired")
	fail(r.MovedPods, "pods left healthy nodes")
	if r.External == nil {
		// Require that the nodes stay Ready only if the test has started the coordinator. An
		// external cluster can't reach the simulated nodes to check that their machines are alive.
		fail(r.NodeFlips, "node verdicts were not Ready")
		r.LeaseTTL = t.cfg.LeaseTTL.Seconds()
		r.Coordinators = t.cfg.Coordinators
		r.SilentLeader = t.cfg.SilentLeader
		r.Gossip = true
		for i := range o.runs {
			fail(int(o.runs[i].Writes), fmt.Sprintf("store writes in the steady state of run %d", i+1))
		}
	}
	if s := r.Restart; s != nil {
		r.LastAck = &s.LastAck
		fail(s.LateAcks, fmt.Sprintf("agents had no acknowledgement within %v of the kill", t.cfg.LeaseTTL))
		if s.CorrectAfter == nil {
			r.Failures = append(r.Failures, "some verdicts never recovered after the kill")
		} else if took := time.Duration(*s.CorrectAfter * float64(time.Millisecond)); took > t.cfg.Period {
			r.Failures = append(r.Failures, fmt.Sprintf("verdicts took %v to recover after the kill, longer than the period of %v",
				took.Round(time.Millisecond), t.cfg.Period))
		}
		fail(s.Missing, "verdicts never reached the watcher")
		fail(s.Flips, "verdicts flipped")
		fail(s.wrong-s.Missing, "verdicts were wrong at the end")
	}
}

// addPhase adds the counters in p.Harm to the totals of the test. It records a failure if the
// recovery from the CPU throttle took too long.
func (r *Resilience) addPhase(p Phase) {
	if p.Name == recoveryPhase && p.Seconds > maxRecovery.Seconds() {
		r.Failures = append(r.Failures, fmt.Sprintf("the agents were not all back within %v after the throttle", maxRecovery))
	}
	if p.Name == throttlePhase || p.Name == recoveryPhase {
		p.Harm = Harm{MovedPods: p.MovedPods}
	}
	r.add(p.Harm)
	afterKill := p.Name == takeoverPhase || p.Name == aftermathPhase
	if r.Restart != nil && afterKill {
		r.Restart.add(p.Harm)
	}
}
