package fleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/loadtest/harness/harnesstest"
)

// TestMain runs the tests. The tests also start this binary as a child process, and the first argument then selects the child's role.
func TestMain(m *testing.M) {
	ctx := context.Background()
	var err error
	switch append(os.Args, "")[1] {
	case "coordinator":
		err = RunCoordinator(ctx, os.Stdin, os.Stdout, nil)
	case "agents":
		err = RunAgents(ctx, os.Stdin, os.Stdout)
	case "parent":
		cfg := ingestConfig()
		cfg.Duration, cfg.TempDir = time.Hour, os.Args[2]
		_, err = start(ctx, cfg, func(p Progress) {
			if p.Sample != nil {
				fmt.Println("runs")
			}
		})
	default:
		os.Exit(m.Run())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// ingestConfig returns the configuration of a short ingest test.
func ingestConfig() Config {
	self, err := os.Executable()
	if err != nil {
		panic(err)
	}
	return Config{
		Agents: 3, Pods: 4, Probes: 3, Period: 100 * time.Millisecond, Warmup: time.Second, Duration: 2 * time.Second, Runs: 1, Seed: 1,
		IngestOnly: true, CoordinatorArgv: []string{self, "coordinator"}, AgentsArgv: []string{self, "agents"},
	}
}

func start(ctx context.Context, cfg Config, progress func(Progress)) (*Result, error) {
	t, err := New(cfg)
	if err != nil {
		return nil, err
	}
	return t.Run(ctx, progress)
}

func TestCoordinatorIngestsOfferedResults(t *testing.T) {
	cfg := ingestConfig()
	cfg.TempDir = t.TempDir()
	cfg.Cores = 1
	cfg.Runs = 2
	var r *Result
	harnesstest.Retry(t, func() string {
		var err error
		if r, err = start(t.Context(), cfg, func(Progress) {}); err != nil {
			t.Fatal(err)
		}
		// 36 probes with a period of 100 ms produce 360 results per second. The bounds are wide, because up to one second's worth
		// of results may be in transit when the measurement starts or ends.
		if r.Offered < 250 || r.Offered > 400 || r.ResultsPerSecond < 0.5*r.Offered || r.ResultsPerSecond > 1.5*r.Offered {
			return fmt.Sprintf("%v results a second of %v offered, want about 360", r.ResultsPerSecond, r.Offered)
		}
		return ""
	})
	if *r.CPU <= 0 || *r.Busy > 4 || *r.Anon < 1<<20 || *r.RSS < *r.Anon || r.External != nil ||
		len(r.Runs) != 2 || len(r.CoordinatorCPUs) != 1 {
		t.Errorf("implausible: %+v", r)
	}
	if n := len(r.Series); n < 5 || r.Series[0].Run != 0 || r.Series[n-1].Run != 2 || r.Series[n-1].Changes == 0 || len(r.Curve) == 0 {
		t.Errorf("the report would have %+v, curve %v", r.Series, r.Curve)
	}
	harnesstest.CheckKeys(t, "testdata/ingest-keys.txt", r)
	if left, err := os.ReadDir(cfg.TempDir); err != nil || len(left) != 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func TestInterruptedIngestReturnsCompletedRuns(t *testing.T) {
	t.Parallel()
	cfg := ingestConfig()
	cfg.Duration = time.Second
	cfg.Runs = 100
	cfg.TempDir = t.TempDir()
	ctx, cancel := context.WithCancel(t.Context())
	r, err := start(ctx, cfg, func(p Progress) {
		if p.Run == 2 {
			cancel()
		}
	})
	if err != nil || !r.Interrupted || len(r.Runs) < 1 || len(r.Runs) > 5 {
		t.Errorf("%+v, %v", r, err)
	}
	ctx, cancel = context.WithCancel(t.Context())
	if _, err := start(ctx, cfg, func(Progress) { cancel() }); !errors.Is(err, harness.ErrNoData) {
		t.Errorf("before the first: %v, want harness.ErrNoData", err)
	}
	if left, err := os.ReadDir(cfg.TempDir); err != nil || len(left) != 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func TestChildrenExitWhenParentIsKilled(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	harnesstest.CheckKilledParent(t, dir, "parent", dir)
}

func TestRejectsInvalidConfig(t *testing.T) {
	for want, change := range map[string]func(*Config){
		"agents 0":  func(c *Config) { c.Agents = 0 },
		"pods 1001": func(c *Config) { c.Pods = 1001 },
		"probes 4":  func(c *Config) { c.Probes = 4 },
		"15000 resul": func(c *Config) {
			c.Agents = 1
			c.Pods = 501
			c.Probes = 3
		},
		"1000000 prob": func(c *Config) { c.Agents, c.Pods = 10_000, 100 },
		"period 99ms":  func(c *Config) { c.Period = 99 * time.Millisecond },
		"duration 1ms": func(c *Config) { c.Duration = time.Millisecond },
		"warm-up -1s":  func(c *Config) { c.Warmup = -time.Second },
		"cores 4096":   func(c *Config) { c.Cores = 4096 },
		"runs 101":     func(c *Config) { c.Runs = 101 },
	} {
		cfg := ingestConfig()
		change(&cfg)
		if _, err := New(cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}
