// Package loadtest implements "muster loadtest" and "make bench-peers". It has five tests:
//
//   - Test (loadtest.go, engine.go) measures the throughput, cost and lag of the agent's prober, called the engine here.
//   - IngestTest (ingest.go, fleet.go) measures what probe results from simulated agents cost a coordinator.
//   - FleetTest (fleettest.go, phases.go) adds churn and a coordinator restart to IngestTest.
//   - FailoverTest (failover.go) injects faults into a real local cluster and measures how quickly pods move.
//   - Peers (peers.go) compares the engine with the kubelet's prober and blackbox_exporter.
//
// The measured component and its load run in separate child processes, so that their CPU time and memory don't mix. Parent and
// child exchange lines of JSON, and a child exits when its stdin is closed (child.go). The package-level Run functions are the
// children's entry points.
package loadtest

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Limits of Config.
const (
	MaxTargets  = 200_000
	MaxRuns     = 100
	MaxPeriod   = time.Hour
	MaxDuration = 24 * time.Hour
	// closedLoopTargets is the default number of probes per CPU in a test of maximum throughput. It is high enough to saturate a
	// CPU: with a period of 100 ms, 50,000 attempts are due per second.
	closedLoopTargets = 5000
)

// Kinds lists the probe handlers that a Test supports.
var Kinds = []string{KindHTTP, KindHTTPS, KindTCP, KindGRPC, KindExec}

// ErrNoData means that a test ended before it measured anything, or that no probe was due during the measurement.
var ErrNoData = errors.New("nothing was measured: the test ended early, or no probe was due during the measurement")

// ErrUnsupported means that the test can't run on this machine or as this user.
var ErrUnsupported = errors.New("not supported")

// Config configures a Test.
type Config struct {
	// Kind is one of Kinds.
	Kind string
	// Targets is the number of probes, from 1 to MaxTargets. The value 0 selects a default that depends on Kind and Period.
	Targets int
	// Period is the probe period, from 100 ms to MaxPeriod. The value 0 selects a closed loop: the prober runs as fast as possible.
	Period time.Duration
	// Duration is the length of the measurement, from 100 ms to MaxDuration.
	Duration time.Duration
	// Warmup is the time before the measurement, from 0 to MaxDuration. A negative value selects one probe period plus 2 s.
	Warmup time.Duration
	// Cores is the number of CPUs to pin the prober to. The target servers use the remaining CPUs. The value 0 disables pinning.
	Cores int
	// Address is the address of an existing server to probe. If it is unset, the test starts its own target servers. If it is a
	// loopback address, the probes use consecutive IP addresses, beginning with Address.
	Address netip.AddrPort
	// Runs is the number of measurements, from 1 to MaxRuns.
	Runs int
	// Slow is the percentage of targets that delay their response by SlowBy. It requires KindHTTP and no Address.
	Slow int
	// Failing is the percentage of targets that respond with an error. It has the same requirements as Slow.
	Failing int
	SlowBy  time.Duration
	// Body is the response size of the test's HTTP and HTTPS servers, from 0 to MaxBody bytes.
	Body int
	Seed uint64
	// Profile is an optional output file for a CPU profile of the last run.
	Profile string
	// EngineArgv is the command line of a program that calls RunEngine.
	EngineArgv []string
	// TargetArgv is the command line of a program that calls RunTargets. The test appends flags to it.
	TargetArgv []string
	// Supervisor is the command line that starts a pod's supervisor. See process.Config.
	Supervisor []string
	// TempDir is the parent of the data directory for exec probes. The default is os.TempDir.
	TempDir string
}

// checkRange returns an error if v is less than lo or greater than hi. The error contains the name of the setting.
func checkRange[T int | time.Duration](name string, v, lo, hi T) error {
	if v < lo || v > hi {
		return fmt.Errorf("%s %v: must be %v to %v", name, v, lo, hi)
	}
	return nil
}

// check validates the configuration and fills in defaults.
func (c *Config) check(engineCPUs int) error {
	if !slices.Contains(Kinds, c.Kind) {
		return fmt.Errorf("kind %q: want %s", c.Kind, strings.Join(Kinds, ", "))
	}
	if c.Period != 0 {
		if err := checkRange("period", c.Period, minPeriod, MaxPeriod); err != nil {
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
	switch err := cmp.Or(checkRange("targets", c.Targets, 1, MaxTargets), checkRange("runs", c.Runs, 1, MaxRuns)); {
	case err != nil:
		return err
	case c.Slow < 0 || c.Failing < 0 || c.Slow+c.Failing > 100:
		return fmt.Errorf("slow %d and failing %d: must be percentages that add up to at most 100", c.Slow, c.Failing)
	case c.Slow+c.Failing > 0 && (c.Kind != KindHTTP || c.Address.IsValid()):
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
		checkRange("duration", c.Duration, minPeriod, MaxDuration), checkRange("warm-up", c.Warmup, 0, MaxDuration),
		checkRange("slow-by", c.SlowBy, 0, MaxDelay),
	)
}

// lastAddress returns the last of n consecutive IPv4 addresses that start at base.
func lastAddress(base netip.Addr, n int) netip.Addr {
	b := base.As4()
	binary.BigEndian.PutUint32(b[:], binary.BigEndian.Uint32(b[:])+uint32(n-1))
	return netip.AddrFrom4(b)
}

// baseAddress is the address that the first probe connects to, if the test starts its own target servers.
var baseAddress = netip.MustParseAddr("127.80.0.1")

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

// New validates cfg and returns the test. The error wraps ErrUnsupported if the current user can't run it.
func New(cfg Config) (*Test, error) {
	cpus, err := allowedCPUs()
	if err != nil {
		return nil, err
	}
	if cfg.Cores < 0 || cfg.Cores > len(cpus) {
		return nil, fmt.Errorf("cores %d: must be 0 to %d, the number of available CPUs", cfg.Cores, len(cpus))
	}
	t := &Test{cfg: cfg}
	n := len(cpus)
	if cfg.Cores > 0 {
		n = cfg.Cores
		t.engineCPUs, t.otherCPUs = cpus[len(cpus)-n:], cpus[:len(cpus)-n]
	}
	if err := t.cfg.check(n); err != nil {
		return nil, err
	}
	if cfg.Kind == KindExec && os.Geteuid() != 0 {
		return nil, fmt.Errorf("exec probes run in real pods, which requires root: %w", ErrUnsupported)
	}
	return t, nil
}

// percentOf returns the given percentage of n, rounded up.
func percentOf(n, percent int) int { return (n*percent + 99) / 100 }

// Run runs the test and reports progress to the callback once per second. If ctx is canceled, Run returns the measurements so
// far, or ErrNoData if nothing was measured. After a failure, it returns the completed measurements together with the error. All
// child processes have exited when Run returns.
func (t *Test) Run(ctx context.Context, progress func(Progress)) (*Result, error) {
	cfg := &t.cfg
	j := engineJob{
		Kind: cfg.Kind, Targets: cfg.Targets, Period: cfg.Period, Warmup: cfg.Warmup, Duration: cfg.Duration, Seed: cfg.Seed,
		Base: baseAddress, Slow: percentOf(cfg.Targets, cfg.Slow), Supervisor: cfg.Supervisor,
	}
	j.Failing = min(percentOf(cfg.Targets, cfg.Failing), cfg.Targets-j.Slow)
	result := &Result{Machine: thisMachine()}
	var target *child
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
		defer func() { _ = target.stop() }()
		j.Port, j.SlowPort, j.FailingPort = int(ports[cfg.Kind]), int(ports[KindSlow]), int(ports[KindFailing])
	}
	var runs []engineRun
	var series [][]Sample
	var failed error
	for i := 0; i < cfg.Runs && ctx.Err() == nil && failed == nil; i++ {
		if i == cfg.Runs-1 {
			j.Profile = cfg.Profile
		}
		var r *engineRun
		var samples []Sample
		if r, samples, failed = t.runAndCount(ctx, &j, target, func(s Sample) { progress(Progress{i + 1, cfg.Runs, cfg.Warmup, s}) }); r == nil {
			continue
		}
		// Discard a measurement in which no probe ran. Keep an interrupted measurement only if there is no complete measurement.
		if r.Attempts > 0 && (r.Complete || len(runs) == 0) {
			runs, series = append(runs, *r), append(series, samples)
		}
	}
	if len(runs) == 0 {
		return nil, cmp.Or(failed, ErrNoData)
	}
	result.Machine.LoadAfter = loadAverage()
	result.fill(t, runs, series, failed != nil || ctx.Err() != nil)
	return result, failed
}

// runAndCount measures the prober once, and records how many connections the target servers accepted during that time.
func (t *Test) runAndCount(
	ctx context.Context, j *engineJob, target *child, sampled func(Sample),
) (r *engineRun, samples []Sample, err error) {
	before, err := connections(target)
	if err != nil {
		return nil, nil, err
	}
	if r, samples, err = t.runOnce(ctx, j, sampled); r == nil {
		return nil, nil, err
	}
	after, unknown := connections(target)
	if r.Connections = after - before; target == nil || unknown != nil {
		r.Connections = -1
	}
	return r, samples, errors.Join(err, unknown)
}

// startTargets starts the process that answers the probes. It also returns the port of each kind of server.
func (t *Test) startTargets() (*child, map[string]int64, error) {
	kinds := []string{t.cfg.Kind}
	if t.cfg.Kind == KindHTTP {
		kinds = append(kinds, KindSlow, KindFailing)
	}
	argv := append(slices.Clone(t.cfg.TargetArgv), "--kind", strings.Join(kinds, ","),
		"--delay", t.cfg.SlowBy.String(), "--body", strconv.Itoa(t.cfg.Body), "--driven")
	return startTarget(argv, t.otherCPUs)
}

// connections returns the number of connections that the target process has accepted, or 0 if target is nil.
func connections(target *child) (n int64, err error) {
	if target == nil {
		return 0, nil
	}
	counts, err := target.queryCounts()
	if err != nil {
		return 0, fmt.Errorf("query the targets: %w", err)
	}
	for _, of := range counts {
		n += of
	}
	return n, nil
}

// runOnce measures the prober once, in a new child process.
func (t *Test) runOnce(ctx context.Context, j *engineJob, sampled func(Sample)) (r *engineRun, samples []Sample, err error) {
	p, err := startChild(t.cfg.EngineArgv, t.engineCPUs)
	if err != nil {
		return nil, nil, err
	}
	defer context.AfterFunc(ctx, p.closeStdin)()
	defer func() {
		if stopped := p.stop(); stopped != nil && err == nil {
			err = fmt.Errorf("the engine: %w", stopped)
		}
		if j.DataDir != "" { // a child process that was killed leaves its pods behind
			err = errors.Join(err, removePods(j.DataDir, j.Supervisor))
		}
	}()
	if p.send(j) != nil {
		return nil, nil, fmt.Errorf("the engine exited early: %w", p.exitError())
	}
	for {
		var s engineMessage
		switch err := p.receive(&s); {
		case errors.Is(err, io.EOF) && ctx.Err() != nil: // interrupted during setup
			return &engineRun{}, samples, nil
		case errors.Is(err, io.EOF):
			return nil, nil, fmt.Errorf("the engine exited early: %w", p.exitError())
		case err != nil:
			return nil, nil, fmt.Errorf("read from the engine: %w", err)
		case s.Run != nil:
			return s.Run, samples, nil
		case s.Sample != nil:
			samples = append(samples, *s.Sample)
			sampled(*s.Sample)
		}
	}
}
