package probes

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/loadtest/harness/harnesstest"
)

// TestMain runs the tests. The tests also start this binary as a child process, and the first argument then selects the child's role.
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

func TestEveryKindIsProbedAtItsRate(t *testing.T) {
	for _, kind := range []string{KindHTTP, KindHTTPS, KindTCP, KindGRPC} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			var r *Result
			harnesstest.Retry(t, func() string {
				r = probes(t, config(kind))
				if r.ProbesPerSecond < 50 || r.ProbesPerSecond > 220 || r.Failed != 0 {
					return fmt.Sprintf("%v probes per second, %d failed; want about 200, none", r.ProbesPerSecond, r.Failed)
				}
				// On a busy machine, many attempts are in progress when the measurement begins and ends.
				if seen := *r.ConnectionsPerAttempt; seen < 0.9 || seen > 1.2 {
					return fmt.Sprintf("the targets have seen %v connections per attempt", seen)
				}
				return ""
			})
			if r.CPU < 1 || r.CPU > 50_000 || r.Anon < 1<<20 || r.Anon > 1<<30 || r.RSS < r.Anon || *r.Latency.P50 <= 0 || *r.Latency.Max > 5000 {
				t.Errorf("implausible: cpu %v µs, anon %d, rss %d, latency %s", r.CPU, r.Anon, r.RSS, r.Latency.text())
			}
			if *r.Lag.Max < *r.Lag.P50 || *r.SlotMaxOverMean < 1 || r.EnginePeriod != 0.1 {
				t.Errorf("implausible: lag %s, spread %v, period %v", r.Lag.text(), *r.SlotMaxOverMean, r.EnginePeriod)
			}
		})
	}
}

func TestClosedLoopResult(t *testing.T) {
	t.Parallel()
	cfg := config(KindTCP)
	cfg.Period = 0
	cfg.Targets = 0
	cfg.Cores = 1
	cfg.Runs = 3
	cfg.Duration = 300 * time.Millisecond
	r := probes(t, cfg)
	if r.ProbesPerSecond < 200 || !r.ClosedLoop || r.Targets != closedLoopTargets || len(r.EngineCPUs) != 1 {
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
	t.Parallel()
	cfg := config(KindHTTP)
	cfg.Slow, cfg.Failing = 50, 25
	r := probes(t, cfg)
	all := float64(r.Runs[0].Duration * r.ProbesPerSecond)
	if share := float64(r.Failed) / all; share < 0.1 || share > 0.4 {
		t.Errorf("%d of %v failed, want a quarter", r.Failed, all)
	}
	if *r.Latency.P99 < 49 || r.Curves[0][0].Latency > 45 {
		t.Errorf("latency %s, from %v ms on; want half 50 ms or more", r.Latency.text(), r.Curves[0][0].Latency)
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
	harnesstest.Retry(t, func() string {
		if r := probes(t, cfg); r.Failed != 0 || r.ProbesPerSecond < 50 || r.ConnectionsPerAttempt != nil {
			return fmt.Sprintf("%v probes per second, %d failed, connections %v", r.ProbesPerSecond, r.Failed, r.ConnectionsPerAttempt)
		}
		return ""
	})
	if n := target.connections.Load(); n < 50 {
		t.Errorf("%d connections", n)
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestExecProbesRunInPodsAndCleanUp(t *testing.T) {
	if testing.Short() {
		t.Skip("it builds the supervisor")
	}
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
	harnesstest.Retry(t, func() string {
		if r := probes(t, cfg); r.Failed != 0 || r.ProbesPerSecond < 5 || r.CPUCommands == nil || *r.CPUCommands < 10 {
			return fmt.Sprintf("%v probes per second, %d failed, commands %v", r.ProbesPerSecond, r.Failed, r.CPUCommands)
		}
		return ""
	})
	if left, err := os.ReadDir(cfg.TempDir); err != nil || len(left) != 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
	if left := harnesstest.Processes(t, 0, cfg.TempDir); len(left) != 0 {
		t.Errorf("processes are left: %v", left)
	}
}

func TestInterruptedTestReturnsPartialResult(t *testing.T) {
	cfg := config(KindHTTP)
	cfg.Duration, cfg.Runs = time.Hour, 3
	ctx, cancel := context.WithCancel(t.Context())
	n := 0
	r, err := start(ctx, cfg, func(p Progress) {
		n++
		if !p.Sample.WarmUp {
			cancel()
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	if !r.Interrupted || len(r.Runs) != 1 || r.Duration <= 0 || r.Duration > 60 || r.ProbesPerSecond < 10 {
		t.Errorf("%+v", r)
	}
	if left := harnesstest.Processes(t, os.Getpid(), " engine"); len(left) != 0 {
		t.Errorf("processes are left: %v", left)
	}
}

func TestFailureKeepsEarlierRuns(t *testing.T) {
	t.Parallel()
	cfg := config(KindTCP)
	cfg.Runs, cfg.Profile = 3, "/no/such/profile" // only the last run writes the profile
	r, err := start(t.Context(), cfg, func(Progress) {})
	if err == nil || !strings.Contains(err.Error(), cfg.Profile) || r == nil || len(r.Runs) != 2 || !r.Interrupted {
		t.Errorf("%+v, %v; want two runs, and the error", r, err)
	}
}

func TestInterruptedWarmUpReturnsErrNoData(t *testing.T) {
	t.Parallel()
	cfg := config(KindHTTP)
	cfg.Warmup = time.Hour
	ctx, cancel := context.WithCancel(t.Context())
	if _, err := start(ctx, cfg, func(Progress) { cancel() }); !errors.Is(err, harness.ErrNoData) {
		t.Errorf("%v, want harness.ErrNoData", err)
	}
}

func TestChildrenExitWhenParentIsKilled(t *testing.T) {
	dir := t.TempDir()
	harnesstest.CheckKilledParent(t, dir, "parent", KindHTTP, dir)
	if os.Geteuid() == 0 && !testing.Short() {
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
