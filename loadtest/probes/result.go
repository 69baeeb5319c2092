package probes

import (
	"slices"
	"time"

	"github.com/musterhq/muster/agent/probing/prober"
	"github.com/musterhq/muster/internal/version"
	"github.com/musterhq/muster/loadtest/harness"
)

// Result is the result of a probe test. Most values are the median of all runs. Missed and Failed
// are sums, and the maximum lag and latency are the highest values of any run. The JSON form always
// has the same keys, with null for values that don't apply.
type Result struct {
	harness.Answer
	// Test is "probes".
	Test    string          `json:"test"`
	Kind    string          `json:"kind"`
	Version string          `json:"version"`
	Machine harness.Machine `json:"machine"`

	// ProbesPerSecond is the rate of attempts that finished in the measurement window.
	ProbesPerSecond float64 `json:"probes_per_second"`
	// CPU is the prober's user and system time per attempt, in µs.
	CPU float64 `json:"cpu_us_per_probe"`
	// CPUPods is the CPU time of the supervisors and containers per attempt, in µs. It is set only
	// for exec probes.
	CPUPods *float64 `json:"pods_cpu_us_per_probe"`
	// CPUCommands is the part of CPUPods that the probe commands used. It is set only for exec
	// probes.
	CPUCommands *float64 `json:"commands_cpu_us_per_probe"`
	// RSS is the prober's peak resident memory, sampled once per second.
	RSS int64 `json:"rss_bytes"`
	// Anon is like RSS, but excludes memory that is backed by files.
	Anon int64 `json:"anon_bytes"`
	// AnonEmpty is the prober's anonymous memory before any probe is added.
	AnonEmpty int64 `json:"anon_empty_bytes"`
	// Lag is the delay between an attempt's due time and its start. Attempts that never started are
	// included. A probe is due once per period, counted from its first attempt. The values are nil
	// if ClosedLoop is true.
	Lag latencies `json:"lag_ms"`
	// Latency is how long attempts took. If ClosedLoop is true, it is corrected for "coordinated
	// omission": it includes estimates for the attempts that a slow attempt prevented from
	// starting.
	Latency latencies `json:"latency_ms"`
	// Missed counts the attempts that did not start within one period after they were due. It is
	// nil if ClosedLoop is true.
	Missed *int64 `json:"missed"`
	// Failed counts unsuccessful attempts, including those on deliberately failing targets.
	Failed int64 `json:"failed"`
	// ConnectionsPerAttempt is the number of connections that the targets accepted, divided by the
	// number of attempts that the prober reported. It is only approximately 1, because attempts
	// that are canceled at shutdown are not reported. It is set only if the test started the
	// targets.
	ConnectionsPerAttempt *float64 `json:"connections_per_attempt"`
	// SlotMaxOverMean shows how evenly the probes are spread over the time slots of a period. It is
	// the number of probes in the fullest slot, divided by the mean number per slot. It is nil if
	// ClosedLoop is true.
	SlotMaxOverMean *float64 `json:"slot_max_over_mean"`
	Targets         int      `json:"targets"`
	// Period is the configured probe period, or 0 if ClosedLoop is true.
	Period float64 `json:"period_seconds"`
	// EnginePeriod is the period that the prober really used. It equals Period unless ClosedLoop is
	// true.
	EnginePeriod float64 `json:"engine_period_seconds"`
	// Duration is the median length of a run.
	Duration float64 `json:"duration_seconds"`
	WarmUp   float64 `json:"warmup_seconds"`
	// ClosedLoop means that the test probed as fast as possible.
	ClosedLoop bool `json:"closed_loop"`
	// Saturated means that the prober could not keep up with the schedule. A ClosedLoop test should
	// saturate the prober. If it does not, run it with more targets.
	Saturated   bool   `json:"saturated"`
	InFlight    int    `json:"in_flight_limit"`
	Cores       int    `json:"cores"`
	EngineCPUs  []int  `json:"engine_cpus"`
	Slow        int    `json:"slow_percent"`
	Failing     int    `json:"failing_percent"`
	Body        int    `json:"body_bytes"`
	Seed        uint64 `json:"seed"`
	Interrupted bool   `json:"interrupted"`
	// Runs contains the measurements of each run.
	Runs []RunFigures `json:"runs"`
	// Spread contains the minimum and maximum of the main measurements. The keys are their JSON
	// names.
	Spread map[string]harness.Spread `json:"spread"`

	// Series and Curves contain the samples and distributions of each run. They are plotted in the
	// HTML report.
	Series [][]Sample        `json:"-"`
	Curves [][]harness.Point `json:"-"`
}

type latencies struct {
	P50 *float64 `json:"p50"`
	P99 *float64 `json:"p99"`
	Max *float64 `json:"max"`
}

// RunFigures contains the measurements from one run of a probe test.
type RunFigures struct {
	ProbesPerSecond float64  `json:"probes_per_second"`
	CPU             float64  `json:"cpu_us_per_probe"`
	RSS             int64    `json:"rss_bytes"`
	Anon            int64    `json:"anon_bytes"`
	LagP99          *float64 `json:"lag_p99_ms"`
	LagMax          *float64 `json:"lag_max_ms"`
	LatencyP99      float64  `json:"latency_p99_ms"`
	LatencyMax      float64  `json:"latency_max_ms"`
	Missed          *int64   `json:"missed"`
	Failed          int64    `json:"failed"`
	Duration        float64  `json:"duration_seconds"`
}

func (r *EngineRun) rate() float64 { return float64(r.Attempts) / max(r.Seconds, 1e-9) }

// perProbe converts a total CPU time in ns to µs per attempt.
func (r *EngineRun) perProbe(ns int64) float64 {
	return float64(ns) / 1000 / float64(max(r.Attempts, 1))
}

func (r *EngineRun) cpu() float64 { return r.perProbe(int64(r.CPU)) }

// fill computes the result from one or more runs.
func (r *Result) fill(t *Test, runs []EngineRun, series [][]Sample, interrupted bool) {
	cfg := &t.cfg
	closed := cfg.Period == 0
	r.Test = "probes"
	r.Kind = cfg.Kind
	r.Version = version.Version
	r.ProbesPerSecond, r.CPU = harness.Median(runs, (*EngineRun).rate), harness.Median(runs, (*EngineRun).cpu)
	r.RSS = harness.Median(runs, func(r *EngineRun) int64 { return r.RSS })
	r.Anon = harness.Median(runs, func(r *EngineRun) int64 { return r.Anon })
	r.AnonEmpty = harness.Median(runs, func(r *EngineRun) int64 { return r.AnonEmpty })
	r.Latency = medians(runs, func(r *EngineRun) quantiles { return r.Latency })
	r.Duration = harness.Median(runs, func(r *EngineRun) float64 { return r.Seconds })
	r.Targets = cfg.Targets
	r.Period = cfg.Period.Seconds()
	r.WarmUp = cfg.Warmup.Seconds()
	r.ClosedLoop = closed
	r.EnginePeriod = max(cfg.Period, harness.MinPeriod).Seconds()
	r.InFlight = prober.MaxInFlight
	// The rate can also be low because few probes were due. So outside a closed loop, report
	// saturation only if attempts were late or missed.
	lowRate := r.ProbesPerSecond < 0.95*float64(r.Targets)/r.EnginePeriod
	fellBehind := closed || slices.ContainsFunc(runs, func(r EngineRun) bool {
		return r.Missed > 0 || prober.Late(time.Duration(r.Lag.P99*float64(time.Millisecond)), cfg.Period)
	})
	r.Saturated = lowRate && fellBehind
	r.Cores = cfg.Cores
	r.EngineCPUs = t.engineCPUs
	r.Interrupted = interrupted
	r.Slow = cfg.Slow
	r.Failing = cfg.Failing
	r.Body = cfg.Body
	r.Seed = cfg.Seed
	if cfg.Kind == KindExec {
		r.CPUCommands = new(harness.Median(runs, func(r *EngineRun) float64 { return r.perProbe(int64(r.CommandCPU)) }))
		if !slices.ContainsFunc(runs, func(r EngineRun) bool { return r.PodCPU < 0 }) {
			r.CPUPods = new(harness.Median(runs, func(r *EngineRun) float64 { return r.perProbe(int64(r.PodCPU)) }))
		}
	}
	if runs[0].Connections >= 0 {
		r.ConnectionsPerAttempt = new(harness.Median(runs, func(r *EngineRun) float64 {
			return float64(r.Connections) / float64(max(r.TotalAttempts, 1))
		}))
	}
	if !closed {
		r.Missed, r.SlotMaxOverMean = new(int64), new(harness.Median(runs, func(r *EngineRun) float64 { return r.Spread }))
		r.Lag = medians(runs, func(r *EngineRun) quantiles { return r.Lag })
	}
	var supply harness.CPUSupply
	var unexpected harness.Failures
	for i := range runs {
		at := &runs[i]
		supply.Add(at.Supply)
		unexpected.Merge(at.Unexpected)
		f := RunFigures{
			ProbesPerSecond: at.rate(), CPU: at.cpu(), RSS: at.RSS, Anon: at.Anon, LatencyP99: at.Latency.P99,
			LatencyMax: at.Latency.Max, Failed: at.Failed,
			Duration: at.Seconds,
		}
		if !closed {
			f.LagP99 = &at.Lag.P99
			f.LagMax = &at.Lag.Max
			f.Missed = &at.Missed
			*r.Missed += at.Missed
		}
		r.Runs = append(r.Runs, f)
		r.Curves = append(r.Curves, at.Curve)
		r.Failed += at.Failed
	}
	r.Series = series
	r.Spread = map[string]harness.Spread{
		"probes_per_second": harness.SpreadOf(runs, (*EngineRun).rate), "cpu_us_per_probe": harness.SpreadOf(runs, (*EngineRun).cpu),
		"anon_bytes": harness.SpreadOf(runs, func(r *EngineRun) float64 { return float64(r.Anon) }),
	}
	finding := r.finding(harness.Median(runs, func(r *EngineRun) float64 { return r.MeanLatency }), supply.UsedCores())
	r.Answer = harness.NewAnswer("probes", finding, supply.Starvation(cfg.Address.IsValid()), unexpected)
}

func medians(runs []EngineRun, of func(*EngineRun) quantiles) latencies {
	p50 := harness.Median(runs, func(r *EngineRun) float64 { return of(r).P50 })
	p99 := harness.Median(runs, func(r *EngineRun) float64 { return of(r).P99 })
	highest := harness.SpreadOf(runs, func(r *EngineRun) float64 { return of(r).Max }).Max
	return latencies{&p50, &p99, &highest}
}
