package probes

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/internal/tools/testenv"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/loadtest/harness/harnesstest"
)

// TestMain runs the tests. The tests also start this binary as a child process, and the first
// argument then selects the child's role.
func TestMain(m *testing.M) {
	ctx := context.Background()
	var err error
	switch append(os.Args, "")[1] {
	case "engine":
		err = RunEngine(ctx, os.Stdin, os.Stdout)
	case "target":
		f := flag.NewFlagSet("target", flag.ExitOnError)
		kinds := f.String("kind", "", "")
		delay := f.Duration("delay", 0, "")
		body := f.Int("body", 0, "")
		f.Bool("driven", false, "")
		_ = f.Parse(os.Args[2:])
		var targets []Target
		for k := range strings.SplitSeq(*kinds, ",") {
			targets = append(targets, Target{Kind: k, Delay: *delay, Body: *body})
		}
		err = RunTargets(ctx, targets, os.Stdin, os.Stdout)
	case "parent":
		cfg := config(os.Args[2])
		cfg.Duration = time.Hour
		cfg.TempDir = os.Args[3]
		cfg.Supervisor = os.Args[4:]
		_, err = start(ctx, cfg, func(Progress) { fmt.Println("runs") })
	default:
		code := m.Run()
		containertest.RemoveSupervisor()
		os.Exit(code)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// config returns the configuration of a short probe test.
func config(kind string) Config {
	self, err := os.Executable()
	if err != nil {
		panic(err)
	}
	return Config{
		Kind: kind, Targets: 20, Period: 100 * time.Millisecond, Duration: 700 * time.Millisecond,
		Warmup: 300 * time.Millisecond, Runs: 1, Seed: 1,
		SlowBy: 50 * time.Millisecond, EngineArgv: []string{self, "engine"}, TargetArgv: []string{self, "target"},
	}
}

func start(ctx context.Context, cfg Config, progress func(Progress)) (*Result, error) {
	t, err := New(cfg)
	if err != nil {
		return nil, err
	}
	return t.Run(ctx, progress)
}

// probes runs a probe test and fails t on error.
func probes(t *testing.T, cfg Config) *Result {
	t.Helper()
	r, err := start(t.Context(), cfg, func(Progress) {})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// probeUntil runs a probe test until n attempts have succeeded. It checks what holds on a machine
// of any speed. The tests in engine_test.go check rates and lag, in fake time.
func probeUntil(t *testing.T, cfg Config, n int64) *Result {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cfg.Duration = time.Hour
	r, err := start(ctx, cfg, func(p Progress) {
		if !p.Sample.WarmUp {
			n -= p.Sample.Attempts - p.Sample.Failed
		}
		if n <= 0 {
			cancel()
		}
	})
	if err != nil || n > 0 {
		t.Fatalf("%d successes are missing: %+v, %v", n, r, err)
	}
	if r.Failed > 0 && *r.Latency.Max < 900*harness.ProbeTimeout.Seconds() {
		t.Errorf("%d attempts have failed without a timeout: latency %s", r.Failed, r.Latency.text())
	}
	// Each due attempt is made or missed. The margin is for the two ends of the window.
	due := float64(cfg.Targets) * r.Duration / cfg.Period.Seconds()
	margin := float64(3 * cfg.Targets)
	if attempts(r) > due+margin || attempts(r)+float64(*r.Missed) < due-margin {
		t.Errorf("%v attempts and %d missed, but %.0f were due", attempts(r), *r.Missed, due)
	}
	return r
}

// attempts returns the number of attempts in a result of one run.
func attempts(r *Result) float64 { return math.Round(r.ProbesPerSecond * r.Duration) }

func TestEveryKindIsProbedAtItsRate(t *testing.T) {
	testenv.Slow(t, "runs a timed load test")
	for _, kind := range []string{KindHTTP, KindHTTPS, KindTCP, KindGRPC} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			cfg := config(kind)
			cfg.Warmup = 0 // the result would not count the failures of a warm-up
			r := probeUntil(t, cfg, 300)
			// Each probe may have an unfinished attempt, and one that has timed out may have no
			// connection. A TCP probe succeeds before the target accepts its connection.
			seen := *r.ConnectionsPerAttempt
			surplus := math.Round((seen - 1) * attempts(r))
			margin := float64(int64(cfg.Targets) + r.Failed)
			tooFew := surplus < -margin && kind != KindTCP
			if tooFew || surplus > margin {
				t.Errorf("the targets have seen %v connections per attempt", seen)
			}
			if r.CPU < 1 || r.CPU > 50_000 || r.Anon < 1<<20 || r.Anon > 1<<30 || r.RSS < r.Anon || *r.Latency.P50 <= 0 {
				t.Errorf("implausible: cpu %v µs, anon %d, rss %d, latency %s", r.CPU, r.Anon, r.RSS, r.Latency.text())
			}
			if *r.Lag.Max < *r.Lag.P50 || *r.SlotMaxOverMean < 1 || r.EnginePeriod != 0.1 {
				t.Errorf("implausible: lag %s, spread %v, period %v", r.Lag.text(), *r.SlotMaxOverMean, r.EnginePeriod)
			}
		})
	}
}

func TestClosedLoopResult(t *testing.T) {
	testenv.Slow(t, "runs a timed load test")
	t.Parallel()
	cfg := config(KindTCP)
	cfg.Period = 0
	cfg.Targets = 0
	cfg.Cores = 1
	cfg.Runs = 3
	cfg.Duration = 300 * time.Millisecond
	r := probes(t, cfg)
	if !r.ClosedLoop || r.Targets != closedLoopTargets || len(r.EngineCPUs) != 1 {
		t.Errorf("%+v", r)
	}
	if r.Missed != nil || r.Lag.P99 != nil || r.SlotMaxOverMean != nil {
		t.Errorf("missed %v, lag %v: nothing is due in a closed loop", r.Missed, r.Lag)
	}
	if s := r.Spread["probes_per_second"]; len(r.Runs) != 3 || s.Min > r.ProbesPerSecond || s.Max < r.ProbesPerSecond || s.Min <= 0 {
		t.Errorf("median %v of %d runs, spread %+v", r.ProbesPerSecond, len(r.Runs), s)
	}
}

func TestResultShowsSlowAndFailingTargets(t *testing.T) {
	testenv.Slow(t, "runs a timed load test")
	t.Parallel()
	cfg := config(KindHTTP)
	cfg.Slow = 100
	if r := probeUntil(t, cfg, 50); r.Curves[0][0].Latency < 49 {
		t.Errorf("slow targets answer after %v ms, want 50", r.Curves[0][0].Latency)
	}
	cfg.Slow, cfg.Failing = 0, 100
	if r := probes(t, cfg); float64(r.Failed) != attempts(r) {
		t.Errorf("%d of %v attempts have failed, want all", r.Failed, attempts(r))
	}
}

func TestSlowAndFailingTargetsGetTheirShareOfProbes(t *testing.T) {
	file := filepath.Join(t.TempDir(), "job")
	cfg := config(KindHTTP)
	cfg.Slow, cfg.Failing = 50, 20
	cfg.EngineArgv = []string{"/bin/sh", "-c", `head -n 1 >"$0"; echo '{"Run": {"Attempts": 1}}'`, file}
	probes(t, cfg)
	var j EngineJob
	text, err := os.ReadFile(file)
	if err := errors.Join(err, json.Unmarshal(text, &j)); err != nil {
		t.Fatal(err)
	}
	got := map[int]int{}
	for target := range (&engine{job: &j}).probes(time.Time{}) {
		got[int(target.Probe.HTTP.Port.Number)]++
	}
	if got[j.SlowPort] != 10 || got[j.FailingPort] != 4 || got[j.Port] != 6 {
		t.Errorf("the probes by port are %v for %s, want 10 slow and 4 failing ones of 20", got, text)
	}
}

func TestProbesExistingTarget(t *testing.T) {
	t.Parallel()
	target, err := Target{Kind: KindTCP}.listen()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- target.run(ctx) }()
	cfg := config(KindTCP)
	cfg.TargetArgv = []string{"/nonexistent"}
	cfg.Address = netip.AddrPortFrom(netip.MustParseAddr("127.90.0.1"), uint16(target.Port))
	if r := probeUntil(t, cfg, 50); r.ConnectionsPerAttempt != nil {
		t.Errorf("%v connections per attempt, but they are unknown", *r.ConnectionsPerAttempt)
	}
	harnesstest.Await(t, "the target has accepted the connections", func() bool { return target.connections.Load() >= 50 })
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestExecProbesRunInPodsAndCleanUp(t *testing.T) {
	testenv.Slow(t, "it builds the supervisor")
	cfg := config(KindExec)
	cfg.Targets, cfg.TempDir = 4, t.TempDir()
	if os.Geteuid() != 0 {
		if _, err := New(cfg); !errors.Is(err, harness.ErrUnsupported) {
			t.Errorf("as a non-root user: %v, want harness.ErrUnsupported", err)
		}
		return
	}
	if err := os.Chmod(filepath.Dir(cfg.TempDir), 0o711); err != nil {
		t.Fatal(err)
	}
	cfg.Supervisor = []string{containertest.BuildSupervisor(t)}
	if r := probeUntil(t, cfg, 20); r.CPUCommands == nil || *r.CPUCommands < 10 {
		t.Errorf("the commands have used no CPU time: %+v", r)
	}
	if left, err := os.ReadDir(cfg.TempDir); err != nil || len(left) != 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
	if left := harnesstest.Processes(t, 0, cfg.TempDir); len(left) != 0 {
		t.Errorf("processes are left: %v", left)
	}
}

func TestInterruptedTestReturnsPartialResult(t *testing.T) {
	testenv.Slow(t, "runs a timed load test")
	cfg := config(KindHTTP)
	cfg.Runs = 3
	if r := probeUntil(t, cfg, 50); !r.Interrupted || len(r.Runs) != 1 || r.Duration <= 0 {
		t.Errorf("%+v", r)
	}
	if left := harnesstest.Processes(t, os.Getpid(), " engine"); len(left) != 0 {
		t.Errorf("processes are left: %v", left)
	}
}

func TestFailureKeepsEarlierRuns(t *testing.T) {
	testenv.Slow(t, "runs a timed load test")
	t.Parallel()
	cfg := config(KindTCP)
	cfg.Runs, cfg.Profile = 3, "/no/such/profile" // only the last run writes the profile
	r, err := start(t.Context(), cfg, func(Progress) {})
	if err == nil || !strings.Contains(err.Error(), cfg.Profile) || r == nil || len(r.Runs) != 2 || !r.Interrupted {
		t.Errorf("%+v, %v; want two runs, and the error", r, err)
	}
}

func TestInterruptedWarmUpReturnsErrNoData(t *testing.T) {
	testenv.Slow(t, "runs a timed load test")
	t.Parallel()
	cfg := config(KindHTTP)
	cfg.Warmup = time.Hour
	ctx, cancel := context.WithCancel(t.Context())
	if _, err := start(ctx, cfg, func(Progress) { cancel() }); !errors.Is(err, harness.ErrNoData) {
		t.Errorf("%v, want harness.ErrNoData", err)
	}
}

func TestChildrenExitWhenParentIsKilled(t *testing.T) {
	testenv.Slow(t, "runs a timed load test")
	dir := t.TempDir()
	harnesstest.CheckKilledParent(t, dir, "parent", KindHTTP, dir)
	if os.Geteuid() == 0 {
		harnesstest.CheckKilledParent(t, dir, "parent", KindExec, dir, containertest.BuildSupervisor(t))
	}
}

func TestRejectsInvalidConfig(t *testing.T) {
	for want, change := range map[string]func(*Config){
		`kind "udp"`:        func(c *Config) { c.Kind = "udp" },
		"targets -1":        func(c *Config) { c.Targets = -1 },
		"targets 200001":    func(c *Config) { c.Targets = MaxTargets + 1 },
		"period 99ms":       func(c *Config) { c.Period = 99 * time.Millisecond },
		"period 2h0m0s":     func(c *Config) { c.Period = 2 * time.Hour },
		"duration 0s":       func(c *Config) { c.Duration = 0 },
		"warm-up 25h0m0s":   func(c *Config) { c.Warmup = 25 * time.Hour },
		"cores -1":          func(c *Config) { c.Cores = -1 },
		"cores 4096":        func(c *Config) { c.Cores = 4096 },
		"runs 0":            func(c *Config) { c.Runs = 0 },
		"slow-by 2m0s":      func(c *Config) { c.SlowBy = 2 * time.Minute },
		"slow 60":           func(c *Config) { c.Slow, c.Failing = 60, 50 },
		"body 10241":        func(c *Config) { c.Body = MaxBody + 1 },
		"require kind http": func(c *Config) { c.Kind, c.Slow = KindTCP, 1 },
		"have no address":   func(c *Config) { c.Kind, c.Address = KindExec, netip.MustParseAddrPort("127.0.0.1:1") },
		"port must be":      func(c *Config) { c.Address = netip.MustParseAddrPort("127.0.0.1:0") },
		"one IPv6":          func(c *Config) { c.Address = netip.MustParseAddrPort("[::1]:80") },
		"20 addresses of":   func(c *Config) { c.Address = netip.MustParseAddrPort("127.255.255.250:80") },
		"1h0m0s, or 0 for":  func(c *Config) { c.Period = -1 },
	} {
		cfg := config(KindHTTP)
		change(&cfg)
		if _, err := New(cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

func TestChildFailureIncludesStderr(t *testing.T) {
	dying := []string{"/bin/sh", "-c", "echo no luck >&2; exit 3"}
	for want, change := range map[string]func(*Config){
		"the engine exited early: exit status 3: no luck": func(c *Config) { c.EngineArgv = dying },
		"the engine exited early: no error was reported":  func(c *Config) { c.EngineArgv = []string{"/bin/sh", "-c", "read job"} },
		"start the targets: exit status 3: no luck":       func(c *Config) { c.TargetArgv = dying },
		"start [/no/such/engine]: fork/exec /no/such/eng": func(c *Config) { c.EngineArgv = []string{"/no/such/engine"} },
	} {
		cfg := config(KindTCP)
		change(&cfg)
		if _, err := start(t.Context(), cfg, func(Progress) {}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

func TestResultHasStableJSONKeys(t *testing.T) {
	testenv.Slow(t, "runs a timed load test")
	t.Parallel()
	open, cfg := probes(t, config(KindTCP)), config(KindTCP)
	cfg.Period, cfg.Targets = 0, 10
	closed := probes(t, cfg)
	if rate := closed.ProbesPerSecond; closed.Saturated != (rate < 95) { // a busy machine may not reach 100 attempts per second
		t.Errorf("saturated %v at %v of 100 probes per second", closed.Saturated, rate)
	}
	harnesstest.CheckKeys(t, "testdata/keys.txt", open)
	harnesstest.CheckKeys(t, "testdata/keys.txt", closed)
}

func TestReportIsSelfContained(t *testing.T) {
	testenv.Slow(t, "runs a timed load test")
	t.Parallel()
	cfg := config(KindHTTP)
	cfg.Runs = 2
	r := probes(t, cfg)
	var page bytes.Buffer
	if err := r.Report(&page); err != nil {
		t.Fatal(err)
	}
	text := page.String()
	for _, never := range []string{" src=", "<link", "@import", "url(", "fetch(", "XMLHttpRequest", "ZgotmplZ"} {
		if strings.Contains(text, never) {
			t.Errorf("the page has %q", never)
		}
	}
	for _, want := range []string{
		"var uPlot=", "Leon Sorokin", "default-src 'none'", r.Machine.Kernel, r.Version, `"lag_p99_ms"`, `"percentile":99.9`, "probes per second",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the page lacks %q", want)
		}
	}
}
