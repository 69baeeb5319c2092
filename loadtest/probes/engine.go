package probes

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"os/signal"
	"runtime/pprof"
	"strings"
	"syscall"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"github.com/musterhq/muster/agent"
	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/agent/probing/prober"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/version"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
)

// EngineJob is the input of RunEngine, the child process that runs the prober.
type EngineJob struct {
	Kind    string
	Targets int
	// Period is the probes' period. Zero means that probes run as fast as possible.
	Period           time.Duration
	Warmup, Duration time.Duration
	Seed             uint64
	// Base is the IP address that the first probe connects to. If it is a loopback address, each
	// further probe uses the next address.
	Base                        netip.Addr
	Port, SlowPort, FailingPort int
	// Slow is the number of probes that connect to SlowPort, and Failing the number that connect to
	// FailingPort. All other probes connect to Port.
	Slow, Failing int
	// SlowTimesOut means that SlowPort responds only after the probes' timeout.
	SlowTimesOut bool
	// DataDir is the data directory of the container runtime that runs exec probes.
	DataDir string
	// Supervisor is the command that starts a pod supervisor. It is used only if this build does
	// not embed the supervisor binary.
	Supervisor []string
	// Profile is an optional output file for a CPU profile. The profile excludes the warm-up.
	Profile string
}

// closedExecTimeout is the timeout of exec probes in a closed loop. All commands in flight share
// the CPUs, so each takes about a second.
const closedExecTimeout = 30 * time.Second

// timeout returns the timeout of the job's probes.
func (j *EngineJob) timeout() time.Duration {
	if j.Kind == KindExec && j.Period == 0 {
		return closedExecTimeout
	}
	return harness.ProbeTimeout
}

// asksForFailure reports whether the job has made the failed attempt of probe i fail on purpose.
func (j *EngineJob) asksForFailure(i int, a *spec.Attempt) bool {
	if i < j.Slow {
		return j.SlowTimesOut
	}
	return i < j.Slow+j.Failing && a.HTTPStatus == http.StatusInternalServerError
}

// engineMessage is one line of RunEngine's output. Exactly one field is set.
type engineMessage struct {
	Sample *Sample    `json:",omitempty"`
	Run    *EngineRun `json:",omitempty"`
}

// Sample contains the prober's statistics for one interval of a load test. An interval lasts about
// one second.
type Sample struct {
	// At is the end of the sample, in seconds since probing started.
	At float64 `json:"at_seconds"`
	// Seconds is the length of the sample.
	Seconds float64 `json:"seconds"`
	WarmUp  bool    `json:"warm_up"`
	// CPU is the CPU time in seconds.
	CPU        float64 `json:"cpu_seconds"`
	Attempts   int64   `json:"attempts"`
	Failed     int64   `json:"failed"`
	Missed     int64   `json:"missed"`
	LatencyP99 float64 `json:"latency_p99_ms"`
	LagP99     float64 `json:"lag_p99_ms"`
	LagMax     float64 `json:"lag_max_ms"`
	RSS        int64   `json:"rss_bytes"`
	Anon       int64   `json:"anon_bytes"`
}

// EngineRun is the final result of RunEngine.
type EngineRun struct {
	// Seconds is the length of the measurement window, or 0 if the run was interrupted during the
	// warm-up.
	Seconds                  float64
	Complete                 bool
	Attempts, Failed, Missed int64
	// Unexpected has the failed attempts that the job has not asked for.
	Unexpected harness.Failures
	// Supply is the CPU time of the whole test during the run. The parent process sets it.
	Supply harness.CPUSupply
	// MeanLatency is the mean duration of an attempt, in seconds.
	MeanLatency float64
	// TotalAttempts counts all attempts, including those outside the measurement window.
	TotalAttempts int64
	// Connections counts all connections that the probed servers accepted. It is negative if
	// unknown.
	Connections     int64
	CPU, CommandCPU time.Duration
	// PodCPU is the CPU time of the pods in which exec probes run, including supervisors and probe
	// commands. It is negative if unknown.
	PodCPU               time.Duration
	RSS, Anon, AnonEmpty int64
	Spread               float64
	Lag, Latency         quantiles
	Curve                []harness.Point
}

// quantiles summarizes a distribution, in ms.
type quantiles struct{ P50, P99, Max float64 }

func quantilesOf(h *hdrhistogram.Histogram) quantiles {
	return quantiles{harness.Millis(h.ValueAtQuantile(50)), harness.Millis(h.ValueAtQuantile(99)), harness.Millis(h.Max())}
}

// RunEngine implements the child process that runs the prober. Its input is an EngineJob, and its
// output is a stream of measurements. It returns after an error, or when the input is closed.
func RunEngine(ctx context.Context, in io.Reader, out io.Writer) error {
	signal.Ignore(syscall.SIGPIPE) // keep running after the parent exits, in order to remove the pods
	var j EngineJob
	ctx, cancel, _, err := harness.ReadJob(ctx, in, &j)
	if err != nil {
		return err
	}
	defer cancel()
	var exec attempt.Execer
	var pods *execPods
	if j.Kind == KindExec {
		if pods, err = startPods(ctx, &j); err != nil {
			ended := ctx.Err() != nil
			if err = errors.Join(err, removePods(j.DataDir, j.Supervisor)); ended {
				return os.RemoveAll(j.DataDir)
			}
			return err
		}
		defer pods.close()
		exec = pods.runtime
	}
	enc := json.NewEncoder(out)
	attempter := attempt.New(exec)
	e := &engine{
		job: &j, pods: pods, attempt: attempter.Attempt, begin: attempter.Begin, send: func(s engineMessage) error { return enc.Encode(s) },
	}
	if err := e.run(ctx); err != nil {
		return err
	}
	<-ctx.Done() // the parent reads this process's waits for a CPU, which are unknown after its exit
	return nil
}

// ReadRun reads the output of a child process that calls RunEngine. It passes each sample to the
// callback, and returns the final result. The error wraps io.EOF if the child has exited without a
// result.
func ReadRun(engine *harness.Child, sampled func(Sample)) (*EngineRun, error) {
	for {
		var m engineMessage
		switch err := engine.Receive(&m); {
		case err != nil:
			return nil, fmt.Errorf("read from the engine: %w", err)
		case m.Run != nil:
			return m.Run, nil
		case m.Sample != nil:
			sampled(*m.Sample)
		}
	}
}

// engine runs the agent's prober and measures it.
type engine struct {
	job     *EngineJob
	pods    *execPods
	attempt func(context.Context, *attempt.Request) attempt.Result
	// begin is passed to the prober as prober.Config.Begin. It may be nil.
	begin func(context.Context, *attempt.Request, attempt.Callback) (attempt.Result, attempt.Progress)
	send  func(engineMessage) error
}

// probes yields the probes, each with a separate pod and spec. It creates them lazily, so that the
// measured memory includes only the data that the prober retains.
func (e *engine) probes(now time.Time) iter.Seq[prober.Target] {
	j := e.job
	period := cmp.Or(j.Period, harness.MinPeriod)
	return func(yield func(prober.Target) bool) {
		address := j.Base
		for i := range j.Targets {
			port := int32(j.Port)
			switch {
			case i < j.Slow:
				port = int32(j.SlowPort)
			case i < j.Slow+j.Failing:
				port = int32(j.FailingPort)
			}
			id := podUID(i, j.Seed)
			row := prober.Target{
				ID:  spec.ProbeID{PodUID: id, Container: "main", Kind: spec.Readiness},
				Pod: spec.ObjectName{Namespace: "loadtest", Name: fmt.Sprintf("pod-%d", i)},
				Probe: &spec.Probe{
					Handler: handler(j.Kind, port, i), Period: period, Timeout: j.timeout(), SuccessThreshold: 1, FailureThreshold: 3,
				},
				Address: address.String(), Instance: container.ContainerID("loadtest://" + id + "/main/0"),
				StartedAt: now, Running: true, Started: true,
				// Pretend that the pods were already running when the agent started, so that the
				// probe load is even from the beginning. With new pods, the load would take ten
				// probe periods to become even.
				Adopted: true,
			}
			if e.pods != nil {
				row.Instance = e.pods.instance(i)
			}
			if address.IsLoopback() {
				address = address.Next()
			}
			if !yield(row) {
				return
			}
		}
	}
}

func handler(kind string, port int32, i int) spec.Handler {
	at := spec.PortRef{Number: port}
	switch kind {
	case KindHTTP, KindHTTPS:
		return spec.Handler{HTTP: &spec.HTTPAction{Scheme: strings.ToUpper(kind), Port: at, Path: fmt.Sprintf("/ready/%d", i)}}
	case KindTCP:
		return spec.Handler{TCP: &spec.TCPAction{Port: at}}
	case KindGRPC:
		return spec.Handler{GRPC: &spec.GRPCAction{Port: port}}
	}
	return spec.Handler{Exec: &spec.ExecAction{Command: []string{"true"}}}
}

// run executes probes during the warm-up and the measurement window, and sends the samples and the
// result. If ctx is canceled, it sends a partial result.
func (e *engine) run(ctx context.Context) error {
	j := e.job
	log := slog.New(slog.DiscardHandler)
	metrics, err := telemetry.NewMetrics("agent", "loadtest", version.Version, log)
	if err != nil {
		return err
	}
	defer func() { _ = metrics.Shutdown(context.WithoutCancel(ctx)) }()
	rec := newRecorder(j)
	probing, err := agent.NewProbing(prober.Config{
		Attempt: e.attempt, Begin: e.begin, Report: func(prober.Report) {}, StateChanged: func(spec.ProbeState) {}, Log: log,
		Result: func(id spec.ProbeID, a spec.Attempt) { rec.observe(id, &a) },
	}, metrics, nil)
	if err != nil {
		return err
	}
	empty := selfUsage().Anon
	probes, stop := context.WithCancel(context.WithoutCancel(ctx))
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = probing.Prober.Run(probes) // returns nil when canceled
	}()
	defer func() {
		stop()
		<-ended
	}()

	w := &sampler{rec: rec, start: time.Now(), send: e.send}
	w.since, w.cpu = w.start, harness.SelfCPUTime()
	for r := range e.probes(w.start) {
		probing.Prober.Set(r)
	}
	set := time.Now()
	if !w.sampleUntil(ctx, w.start.Add(j.Warmup), true) {
		return e.send(engineMessage{Run: &EngineRun{}})
	}
	if err := w.sample(true); err != nil {
		return err
	}
	pods := e.podCPU(ctx)
	if j.Profile != "" {
		f, err := os.Create(j.Profile)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
	}
	from := rec.begin()
	cpu := harness.SelfCPUTime()
	whole := w.sampleUntil(ctx, from.Add(j.Duration), false)
	// The measurement window was at least one probe period long, so attempts were due. If none has
	// ended, the prober or its targets are very slow. Extend the window until one attempt ends, so
	// that the result shows a low rate instead of no data.
	for whole && j.Duration >= j.Period && rec.empty() {
		whole = w.sampleUntil(ctx, time.Now().Add(harness.MinPeriod), false)
	}
	to := rec.end()
	r := &EngineRun{Seconds: to.Sub(from).Seconds(), Complete: whole, CPU: harness.SelfCPUTime() - cpu, AnonEmpty: empty}
	if j.Profile != "" {
		pprof.StopCPUProfile()
	}
	if err := w.sample(false); err != nil && whole {
		return err
	}
	r.PodCPU = -1
	if after := e.podCPU(context.WithoutCancel(ctx)); pods >= 0 && after >= 0 {
		r.PodCPU = after - pods
	}
	if j.Period > 0 && whole { // let the last attempts of the measurement window finish
		wake.Sleep(ctx, harness.ProbeTimeout)
	}
	if j.Period > 0 {
		r.Spread = rec.spread(prober.SlotWidth(j.Period))
	}
	e.fill(r, rec.result(set.Add(j.Period)))
	r.RSS, r.Anon = w.rss, w.anon
	stop()
	<-ended
	r.TotalAttempts = rec.total()
	return e.send(engineMessage{Run: r})
}

// podCPU returns the total CPU time of the pods. It is negative if it is unknown or there are no
// pods.
func (e *engine) podCPU(ctx context.Context) time.Duration {
	if e.pods == nil {
		return -1
	}
	return e.pods.cpuTime(ctx)
}

// fill copies the counts and distributions from t to r.
func (e *engine) fill(r *EngineRun, t totals) {
	r.Attempts = t.attempts
	r.Failed = t.failed
	r.Missed = t.missed
	r.CommandCPU = t.commands
	r.Unexpected = t.unexpected
	r.MeanLatency = t.latency.Mean() / 1e6
	latency := t.latency
	// With a period of 0, the test probes as fast as possible, so a slow attempt keeps later
	// attempts from starting. Add estimates for these missing attempts. Attempts run back to back,
	// so the expected time between them is the mean latency.
	if e.job.Period == 0 {
		latency = correctOmission(latency, int64(latency.Mean()))
	}
	for _, q := range percentiles {
		r.Curve = append(r.Curve, harness.Point{
			Percentile: q, Latency: harness.Millis(latency.ValueAtQuantile(q)), Lag: harness.Millis(t.lag.ValueAtQuantile(q)),
		})
	}
	r.Latency, r.Lag = quantilesOf(latency), quantilesOf(t.lag)
}

// percentiles are the points at which the report plots a distribution.
var percentiles = []float64{1, 5, 10, 20, 30, 40, 50, 60, 70, 75, 80, 85, 90, 92.5, 95, 96, 97, 98, 99, 99.5, 99.8, 99.9, 99.95, 99.99, 100}

// sampler periodically sends a Sample to the parent process.
type sampler struct {
	rec   *recorder
	send  func(engineMessage) error
	start time.Time
	since time.Time
	cpu   time.Duration
	// rss and anon are the peak sizes of this process's resident and anonymous memory after the
	// warm-up, in bytes.
	rss, anon int64
}

// sampleUntil sends samples until the given time. It returns false if ctx is canceled or sending
// fails.
func (w *sampler) sampleUntil(ctx context.Context, then time.Time, warmUp bool) bool {
	for {
		left := time.Until(then)
		if left <= 0 {
			return ctx.Err() == nil
		}
		if !wake.Sleep(ctx, min(left, harness.SampleInterval)) {
			return false
		}
		if time.Since(w.since) >= harness.SampleInterval && w.sample(warmUp) != nil {
			return false
		}
	}
}

// sample sends the measurements since the previous sample.
func (w *sampler) sample(warmUp bool) error {
	now := time.Now()
	cpu := harness.SelfCPUTime()
	s := Sample{At: now.Sub(w.start).Seconds(), Seconds: now.Sub(w.since).Seconds(), WarmUp: warmUp, CPU: (cpu - w.cpu).Seconds()}
	w.since, w.cpu = now, cpu
	u := selfUsage()
	s.RSS, s.Anon = u.RSS, u.Anon
	if !warmUp {
		w.rss, w.anon = max(w.rss, s.RSS), max(w.anon, s.Anon)
	}
	w.rec.sample(&s)
	if s.Seconds < 0.01 {
		return nil // the sample covers too little time to be meaningful
	}
	return w.send(engineMessage{Sample: &s})
}

// selfUsage returns the resource usage of this process.
func selfUsage() harness.Usage {
	u, _ := harness.ProcessUsage(os.Getpid()) // a process can always read its own usage
	return u
}
