// Package probes implements "muster loadtest probes". It measures the throughput, cost and lag of
// the agent's prober, which is called the engine here. The engine (RunEngine) and the servers that
// it probes (RunTargets) are separate child processes.
//
// The engine is the agent's real prober, with its history and metrics. A benchmark of the prober
// alone would measure a configuration that no agent runs. The engine, the targets and the report
// run in three processes, so the measured CPU time and memory belong to the engine alone. The
// targets count connections, to verify the engine's count of attempts. The HTTP and TCP targets use
// raw system calls, because net/http would be the bottleneck.
//
// The test computes for itself when each attempt is due: once per period after the probe's first
// attempt. It can't rely on the engine's own figure for lag (the delay of an attempt's start). An
// overloaded engine shifts its schedule, and so hides the delay (coordinated omission). The prober
// groups attempts into short time slots, and lag is measured from the end of the slot. An attempt
// that is a full period late counts as missed.
//
// To find the maximum throughput, the test has a mode called "closed loop". It runs 5,000 probes
// per CPU at the shortest period, which is more than the engine can handle.
//
// Latencies go into histograms of a fixed size. Keeping all samples would add to the engine's
// measured memory.
package probes

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/loadtest/harness"
)

// MaxTargets limits the number of probes.
const MaxTargets = 200_000

// closedLoopTargets is the default number of probes per CPU in a test of maximum throughput. It is
// high enough to saturate a CPU: with a period of 100 ms, 50,000 attempts are due per second.
const closedLoopTargets = 5000

// Kinds lists the probe handlers that a Test supports.
var Kinds = []string{KindHTTP, KindHTTPS, KindTCP, KindGRPC, KindExec}

// Config configures a Test.
type Config struct {
	// Kind is one of Kinds.
	Kind string
	// Targets is the number of probes, from 1 to MaxTargets. The value 0 selects a default that
	// depends on Kind and Period.
	Targets int
	// Period is the probe period, from 100 ms to harness.MaxPeriod. The value 0 selects a closed
	// loop: the prober runs as fast as possible.
	Period time.Duration
	// Duration is the length of the measurement, from 100 ms to harness.MaxDuration.
	Duration time.Duration
	// Warmup is the time before the measurement, from 0 to harness.MaxDuration. A negative value
	// selects one probe period plus 2 s.
	Warmup time.Duration
	// Cores is the number of CPUs to pin the prober to. The target servers use the remaining CPUs.
	// The value 0 disables pinning.
	Cores int
	// Address is the address of an existing server to probe. If it is unset, the test starts its
	// own target servers. If it is a loopback address, the probes use consecutive IP addresses,
	// beginning with Address.
	Address netip.AddrPort
	// Runs is the number of measurements, from 1 to harness.MaxRuns.
	Runs int
	// Slow is the percentage of targets that delay their response by SlowBy. It requires KindHTTP
	// and no Address.
	Slow int
	// Failing is the percentage of targets that respond with an error. It has the same requirements
	// as Slow.
	Failing int
	SlowBy  time.Duration
	// Body is the response size of the test's HTTP and HTTPS servers, from 0 to MaxBody bytes.
	Body int
	Seed uint64
	// Profile is an optional output file for a CPU profile of the last run.
	Profile string
	// EngineArgv is the command line of a program that calls RunEngine.
	EngineArgv []string
	// TargetArgv is the command line of a program that calls RunTargets. The test appends flags to
	// it.
	TargetArgv []string
	// Supervisor is the command line that starts a pod's supervisor. See process.Config.
	Supervisor []string
	// TempDir is the parent of the data directory for exec probes. The default is os.TempDir.
	TempDir string
}

// check validates the configuration and fills in defaults.
func (c *Config) check(engineCPUs int) error {
	if !slices.Contains(Kinds, c.Kind) {
		return fmt.Errorf("kind %q: want %s", c.Kind, strings.Join(Kinds, ", "))
	}
	if c.Period != 0 {
		if err := harness.CheckRange("period", c.Period, harness.MinPeriod, harness.MaxPeriod); err != nil {
			return fmt.Errorf("%w, or 0 for a closed loop", err)
		}
	}
	if c.Targets == 0 {
		switch {
		case c.Period == 0 && c.Kind == KindExec:
			c.Targets = closedLoopTargets / 5 * engineCPUs
		case c.Period == 0:
			c.Targets = closedLoopTargets * engineCPUs
		case c.Kind == KindExec:
			c.Targets = maxPods
		default:
			c.Targets = 1000
		}
	}
	if c.Warmup < 0 {
		c.Warmup = 2*time.Second + c.Period
	}
	if err := harness.CheckRange("targets", c.Targets, 1, MaxTargets); err != nil {
		return err
	}
	if err := harness.CheckRange("runs", c.Runs, 1, harness.MaxRuns); err != nil {
		return err
	}
	ownHTTPTargets := c.Kind == KindHTTP && !c.Address.IsValid()
	switch {
	case c.Slow < 0 || c.Failing < 0 || c.Slow+c.Failing > 100:
		return fmt.Errorf("slow %d and failing %d: must be percentages that add up to at most 100", c.Slow, c.Failing)
	case c.Slow+c.Failing > 0 && !ownHTTPTargets:
		return errors.New("slow and failing targets require kind http and no address")
	case c.Body < 0 || c.Body > MaxBody:
		return fmt.Errorf("body %d: must be 0 to %d bytes", c.Body, MaxBody)
	case c.Kind == KindExec && c.Address.IsValid():
		return errors.New("exec probes have no address")
	case c.Address.IsValid() && c.Address.Port() == 0:
		return errors.New("address: the port must be 1 to 65535")
	case c.Address.Addr().Is6() && c.Address.Addr().IsLoopback() && c.Targets > 1:
		return errors.New("address: there is only one IPv6 loopback address; use 127.0.0.1")
	case c.Address.Addr().Is4() && c.Address.Addr().IsLoopback() && !lastAddress(c.Address.Addr(), c.Targets).IsLoopback():
		return fmt.Errorf("address %v: fewer than %d addresses of 127.0.0.0/8 remain; use a lower address", c.Address.Addr(), c.Targets)
	}
	return errors.Join(
		harness.CheckRange("duration", c.Duration, harness.MinPeriod, harness.MaxDuration),
		harness.CheckRange("warm-up", c.Warmup, 0, harness.MaxDuration), harness.CheckRange("slow-by", c.SlowBy, 0, MaxDelay),
	)
}

// lastAddress returns the last of n consecutive IPv4 addresses that start at base.
func lastAddress(base netip.Addr, n int) netip.Addr {
	b := base.As4()
	binary.BigEndian.PutUint32(b[:], binary.BigEndian.Uint32(b[:])+uint32(n-1))
	return netip.AddrFrom4(b)
}

// BaseAddress is the address that the first probe connects to, if the test starts its own target
// servers.
var BaseAddress = netip.MustParseAddr("127.80.0.1")

// Progress is reported once per second during a Test.
type Progress struct {
	// Run is the number of the current measurement, from 1 to Runs.
	Run  int
	Runs int
	// Warmup is the length of the warm-up before each measurement.
	Warmup time.Duration
	Sample Sample
}

// Test measures the agent's prober. It can be run only once.
type Test struct {
	cfg                   Config
	engineCPUs, otherCPUs []int
}

// New validates cfg and returns the test. The error wraps harness.ErrUnsupported if the current
// user can't run it.
func New(cfg Config) (*Test, error) {
	engineCPUs, otherCPUs, err := harness.SplitCPUs(cfg.Cores)
	if err != nil {
		return nil, err
	}
	if err := cfg.check(cmp.Or(cfg.Cores, runtime.NumCPU())); err != nil {
		return nil, err
	}
	if cfg.Kind == KindExec && os.Geteuid() != 0 {
		return nil, fmt.Errorf("exec probes run in real pods, which requires root: %w", harness.ErrUnsupported)
	}
	return &Test{cfg, engineCPUs, otherCPUs}, nil
}

// percentOf returns the given percentage of n, rounded up.
func percentOf(n, percent int) int { return (n*percent + 99) / 100 }

// Run runs the test and reports progress to the callback once per second. If ctx is canceled, Run
// returns the measurements so far, or harness.ErrNoData if nothing was measured. After a failure,
// it returns the completed measurements together with the error. All child processes have exited
// when Run returns. Failed attempts are no error of Run; Result.Err reports them.
func (t *Test) Run(ctx context.Context, progress func(Progress)) (*Result, error) {
	cfg := &t.cfg
	j := EngineJob{
		Kind: cfg.Kind, Targets: cfg.Targets, Period: cfg.Period, Warmup: cfg.Warmup, Duration: cfg.Duration, Seed: cfg.Seed,
		Base: BaseAddress, Slow: percentOf(cfg.Targets, cfg.Slow), SlowTimesOut: cfg.SlowBy >= harness.ProbeTimeout, Supervisor: cfg.Supervisor,
	}
	j.Failing = min(percentOf(cfg.Targets, cfg.Failing), cfg.Targets-j.Slow)
	result := &Result{Machine: harness.ThisMachine()}
	var target *harness.Child
	switch {
	case cfg.Address.IsValid():
		j.Base, j.Port = cfg.Address.Addr(), int(cfg.Address.Port())
	case cfg.Kind == KindExec:
		dir, err := os.MkdirTemp(cfg.TempDir, "muster-loadtest-")
		if err != nil {
			return nil, err
		}
		if err := os.Chmod(dir, 0o711); err != nil { //nolint:gosec // containers run as another user and must traverse the directory
			return nil, err
		}
		j.DataDir = dir
		defer os.RemoveAll(dir)
	default:
		var ports map[string]int64
		var err error
		if target, ports, err = t.startTargets(); err != nil {
			return nil, err
		}
		defer func() { _ = target.Stop() }()
		j.Port, j.SlowPort, j.FailingPort = int(ports[cfg.Kind]), int(ports[KindSlow]), int(ports[KindFailing])
	}
	var runs []EngineRun
	var series [][]Sample
	var failed error
	for i := 0; i < cfg.Runs && ctx.Err() == nil && failed == nil; i++ {
		if i == cfg.Runs-1 {
			j.Profile = cfg.Profile
		}
		var r *EngineRun
		var samples []Sample
		r, samples, failed = t.runAndCount(ctx, &j, target, func(s Sample) { progress(Progress{i + 1, cfg.Runs, cfg.Warmup, s}) })
		if r == nil {
			continue
		}
		// Discard a measurement in which no probe ran. Keep an interrupted measurement only if
		// there is no complete measurement.
		usable := r.Complete || len(runs) == 0
		if r.Attempts > 0 && usable {
			runs = append(runs, *r)
			series = append(series, samples)
		}
	}
	if len(runs) == 0 {
		if failed != nil {
			return nil, failed
		}
		return nil, harness.ErrNoData
	}
	result.Machine.LoadAfter = harness.LoadAverage()
	result.fill(t, runs, series, failed != nil || ctx.Err() != nil)
	return result, failed
}

// runAndCount measures the prober once, and records how many connections the target servers
// accepted during that time.
func (t *Test) runAndCount(
	ctx context.Context, j *EngineJob, target *harness.Child, sampled func(Sample),
) (r *EngineRun, samples []Sample, err error) {
	before, err := Connections(target)
	if err != nil {
		return nil, nil, err
	}
	if r, samples, err = t.runOnce(ctx, j, sampled); r == nil {
		return nil, nil, err
	}
	after, unknown := Connections(target)
	r.Connections = after - before
	if target == nil || unknown != nil {
		r.Connections = -1
	}
	return r, samples, errors.Join(err, unknown)
}

// startTargets starts the process that answers the probes. It also returns the port of each kind of
// server.
func (t *Test) startTargets() (*harness.Child, map[string]int64, error) {
	kinds := []string{t.cfg.Kind}
	if t.cfg.Kind == KindHTTP {
		kinds = append(kinds, KindSlow, KindFailing)
	}
	argv := append(slices.Clone(t.cfg.TargetArgv), "--kind", strings.Join(kinds, ","),
		"--delay", t.cfg.SlowBy.String(), "--body", strconv.Itoa(t.cfg.Body), "--driven")
	return harness.StartReady("start the targets", argv, t.otherCPUs, nil)
}

// runOnce measures the prober once, in a new child process.
func (t *Test) runOnce(ctx context.Context, j *EngineJob, sampled func(Sample)) (r *EngineRun, samples []Sample, err error) {
	p, err := harness.Start(t.cfg.EngineArgv, t.engineCPUs, j)
	if err != nil {
		return nil, nil, err
	}
	defer context.AfterFunc(ctx, p.CloseStdin)()
	if j.DataDir != "" { // a child process that was killed leaves its pods behind
		defer func() { err = errors.Join(err, removePods(j.DataDir, j.Supervisor)) }()
	}
	defer p.Finish("the engine", &err)
	meter := harness.NewCPUMeter()
	var supply harness.CPUSupply
	r, err = ReadRun(p, func(s Sample) {
		if next := meter.Next(); !s.WarmUp {
			supply.Add(next)
		}
		samples = append(samples, s)
		sampled(s)
	})
	switch {
	case errors.Is(err, io.EOF) && ctx.Err() != nil: // interrupted during setup
		return &EngineRun{}, samples, nil
	case errors.Is(err, io.EOF):
		return nil, nil, fmt.Errorf("the engine exited early: %w", p.ExitError())
	case err != nil:
		return nil, nil, err
	}
	r.Supply = supply
	return r, samples, nil
}
