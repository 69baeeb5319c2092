package harness_test

import (
	"math"

	"github.com/musterhq/muster/loadtest/checks"
	"github.com/musterhq/muster/loadtest/fleet"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/loadtest/probes"
	"github.com/musterhq/muster/test/bench/failover"
)

// This file contains fixed, fake results, which make the report tests deterministic.

func aMachine() harness.Machine {
	return harness.Machine{
		CPU: "A processor with a rather long name @ 2.50GHz", CPUs: 2, MemoryBytes: 8 << 30, Kernel: "6.18.0", Arch: "amd64", Go: "go1.26.8",
		LoadBefore: 0.1, LoadAfter: 1.4,
	}
}

// wave returns the i-th value of a sine wave around the given mean.
func wave(mean float64, i int) float64 { return mean * (1 + 0.2*math.Sin(float64(i)/3)) }

// aCurve returns a latency distribution with a long tail.
func aCurve(most float64) (c []harness.Point) {
	for _, q := range []float64{1, 10, 25, 50, 75, 90, 95, 99, 99.9, 99.99, 100} {
		at := most * math.Pow(q/100, 8)
		c = append(c, harness.Point{Percentile: q, Latency: 0.2 + at, Lag: 0.1 + at/2})
	}
	return c
}

// aResult and aClosedLoop return results of a probe test with two runs.
func aResult() *probes.Result {
	r := aClosedLoop()
	r.ClosedLoop = false
	r.Period = 10
	r.Missed = new(int64(0))
	r.SlotMaxOverMean = new(1.4)
	r.Lag.P50, r.Lag.P99, r.Lag.Max = new(1.0), new(4.0), new(9.0)
	return r
}

func aClosedLoop() *probes.Result {
	r := &probes.Result{
		Test: "probes", Kind: probes.KindHTTP, Machine: aMachine(), Targets: 10_000, ClosedLoop: true, InFlight: 256, WarmUp: 12, Duration: 20,
		ProbesPerSecond: 1000, CPU: 90, RSS: 62 << 20, Anon: 41 << 20, AnonEmpty: 6 << 20, ConnectionsPerAttempt: new(1.0),
		Runs: make([]probes.RunFigures, 2), Spread: map[string]harness.Spread{"anon_bytes": {Min: 40 << 20, Max: 42 << 20}},
	}
	r.Latency.P50, r.Latency.P99, r.Latency.Max = new(0.4), new(3.0), new(12.0)
	for n := range r.Runs {
		var samples []probes.Sample
		for i := range 32 {
			samples = append(samples, probes.Sample{
				At: float64(i + 1), Seconds: 1, WarmUp: i < 12, CPU: wave(0.09, i+n), Attempts: int64(wave(1000, i+n)),
				LatencyP99: wave(3, i), LagP99: wave(4, i+n),
				LagMax: wave(9, i+2*n), RSS: int64(wave(60<<20, i)), Anon: int64(wave(40<<20, i+n)),
			})
		}
		r.Series, r.Curves = append(r.Series, samples), append(r.Curves, aCurve(12+float64(n)))
	}
	return r
}

// aFailoverResult returns a result in which both fast and fenced pods moved. In some of the moves,
// the old and new instances ran at the same time.
func aFailoverResult() *failover.Result {
	const kill, hang, fast, fenced = failover.LossKill, failover.LossHang, failover.ClassFast, failover.ClassFenced
	r := &failover.Result{Test: "failover", Version: "v0.0.0", Machine: aMachine(), Agents: 3,
		Pods: 3, Rounds: 2, Lease: 5, Seed: 1, Doubled: 1, Overlapped: 1, Losses: []failover.Loss{
			{Kind: kill, Node: "node-2", Detected: 590, Doubled: 1, Moves: []failover.Move{
				{Pod: "fast-7d9c5b7f6c-x2k4v", Class: fast, To: "node-1", Bound: 800, Started: 1290, Ready: 920},
				{Pod: "fast-7d9c5b7f6c-q8s1z", Class: fast, To: "node-3", Bound: 810, Started: 1370, Ready: 1230, Doubled: true},
				{Pod: "single-2", Class: fenced, To: "node-1", Bound: 5440, Started: 5760, Ready: 5670, Doubled: true},
			}},
			{Kind: hang, Node: "node-1", Detected: 1450, Moves: []failover.Move{
				{Pod: "fast-7d9c5b7f6c-x2k4v", Class: fast, To: "node-2", Bound: 1940, Started: 2250, Ready: 2060},
				{Pod: "single-2", Class: fenced, To: "node-3", Bound: 5820, Started: 6270, Ready: 5940},
			}},
		}}
	q := failover.Quantiles{P50: new(920.0), P95: new(5670.0), Max: new(5940.0)}
	for _, class := range []string{fast, fenced} {
		for _, kind := range []string{kill, hang} {
			r.Figures = append(r.Figures, failover.Figure{Kind: kind, Class: class, Moves: 1, Detected: q, Bound: q, Started: q, Ready: q})
		}
		r.Figures = append(r.Figures, failover.Figure{Kind: failover.LossCut, Class: class})
	}
	return r
}

// aSeries returns typical samples of an ingest or fleet test. Each phase lasts ten seconds, and
// each "measuring" is one run.
func aSeries(phases ...string) (series []fleet.Sample) {
	for i := range 10 * len(phases) {
		s := fleet.Sample{
			At: float64(i), Seconds: 1, Offered: wave(9000, i), CPU: wave(0.3, i), RSS: int64(wave(700<<20, i)), WarmUp: i < 10,
			Changes: int64(i % 7), WatcherP50: wave(1, i), WatcherMax: wave(20, i), Phase: phases[i/10],
		}
		if s.Phase == "measuring" {
			s.Run = i / 10
		}
		series = append(series, s)
	}
	return series
}

// anIngestResult returns a result of an ingest test with two runs.
func anIngestResult() *fleet.Result {
	return &fleet.Result{
		Test: "fleet", Machine: aMachine(), Agents: 100, Pods: 30, Probes: 3, Period: 1, WarmUp: 10, Duration: 10,
		ResultsPerSecond: 8450, Offered: 9000, Saturated: true, Runs: []fleet.RunFigures{{ResultsPerSecond: 8950}, {ResultsPerSecond: 7950}},
		CPU: new(35.6), Busy: new(0.3), RSS: new(int64(751 << 20)), Anon: new(int64(700 << 20)),
		ChangeToWatcher: &fleet.WatcherLatency{P50: 0.9, P99: 51, Changes: 400},
		Spread:          map[string]*harness.Spread{"results_per_second": {Min: 7950, Max: 8950}},
		Series:          aSeries("warming up", "measuring", "measuring"), Curve: aCurve(60),
	}
}

// anExternalIngestResult returns a result in which the coordinator's usage is unknown.
func anExternalIngestResult() *fleet.Result {
	r := anIngestResult()
	r.External = &fleet.ExternalCoordinator{Server: "10.0.0.1:7400", Version: "0.1.0", Unmeasured: "read the coordinator's metrics: refused"}
	r.CPU = nil
	r.Busy = nil
	r.RSS = nil
	r.Anon = nil
	return r
}

// aFleetResult returns a result that includes all phases.
func aFleetResult() *fleet.Result {
	r := anIngestResult()
	r.Series = aSeries("warming up", "measuring", "measuring", "churn", "churn", "restart", "restart", "restart")
	r.Resilience = &fleet.Resilience{
		Churn: &fleet.ChurnResult{Replaced: 600, Cuts: 20, Settled: 300, CPUCores: r.Busy, ChangeToWatcher: r.ChangeToWatcher},
		Restart: &fleet.RestartResult{
			ServingAfter: 5200, LastAck: 7600, CorrectAfter: new(5900.0), LastVerdict: 21_700, LateVerdicts: 90_000, Watches: 2,
			Harm: fleet.Harm{NodeFlips: 647}, UpToDate: new(22_400.0), SinceServing: fleet.SinceServing{LastAck: 2400, UpToDate: new(17_200.0)},
		},
		Failures: []string{"647 node verdicts were not Ready"},
	}
	return r
}

// aChecksResult returns a result of a checks test with the given times from a failure to a watcher.
func aChecksResult(down map[string]float64) *checks.Result {
	r := &checks.Result{Test: "checks", Machine: aMachine(), Agents: 3, Targets: 1000, Period: 10, Down: down}
	for i := range 30 {
		r.Loaded = checks.Figures{Seconds: 1, Attempts: wave(300, i), Coordinator: wave(0.03, i), Agents: wave(0.2, i)}
		r.Loaded.RSS = int64(wave(70<<20, i))
		r.Series = append(r.Series, checks.Sample{Phase: []string{"without checks", "with checks"}[i/15], At: float64(i), Figures: r.Loaded})
	}
	return r
}
