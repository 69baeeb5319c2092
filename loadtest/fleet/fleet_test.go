package fleet

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/agent/session"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/model/spec"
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

// fakeCluster answers GetStatus.
type fakeCluster struct {
	musterv1.ClusterServiceClient
	status func() *musterv1.GetStatusResponse
}

func (c fakeCluster) GetStatus(context.Context, *musterv1.GetStatusRequest, ...grpc.CallOption) (*musterv1.GetStatusResponse, error) {
	return c.status(), nil
}

// fakeFleet returns a fleet without agents or connections, for tests in fake time.
func fakeFleet(status func() *musterv1.GetStatusResponse) *fleet {
	return &fleet{
		job:     &job{Config: ingestConfig()},
		cluster: fakeCluster{status: status},
		watcher: &watcher{took: harness.NewHistogram(3), recent: harness.NewHistogram(3), synced: true},
		send:    func(agentsMessage) error { return nil },
	}
}

func TestResultHasTheRatesOfTheAgentsAndOfTheCoordinator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		f := fakeFleet(func() *musterv1.GetStatusResponse {
			seconds := int64(time.Since(began).Seconds())
			return &musterv1.GetStatusResponse{Revision: 7 * seconds, ProbeResults: 90 * seconds}
		})
		a := &simulatedAgent{results: session.NewResults(), pods: &simulatedPods{ids: make([]spec.ProbeID, 12)}}
		f.changing = map[*simulatedAgent]spec.ProbeID{a: {PodUID: "other"}}
		go func() { _ = f.feed(t.Context(), []*simulatedAgent{a}) }()
		time.Sleep(time.Second + time.Millisecond) // not at the same moment as the feeder
		m, err := f.measure(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		m.Watcher = watcherTimes{N: 1, Curve: make([]harness.Point, 1)}
		m.Each = map[string]time.Duration{firstCoordinator: time.Second}
		r := (&Test{cfg: f.job.Config, coordinatorCPUs: []int{0}}).result(&outcome{runs: []measurement{*m}})
		if math.Abs(r.Offered-120) > 1 || r.ResultsPerSecond != 90 || !r.Saturated || m.writes() != 7 || len(r.Curve) != 1 {
			t.Errorf("%+v with %v writes; want 90 of 120 results per second, and 7 writes", r, m.writes())
		}
		harnesstest.CheckKeys(t, "testdata/ingest-keys.txt", r)
	})
}

func TestCoordinatorIngestsOfferedResults(t *testing.T) {
	testenv.Slow(t, "runs a real coordinator")
	t.Parallel()
	s := startExternal(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var ingested, changes int64
	f := &fleet{job: &job{Config: ingestConfig()}, label: "test", send: func(m agentsMessage) error {
		if m.Run != nil {
			ingested += m.Run.Ingested
		}
		if m.Sample != nil {
			changes += m.Sample.Changes
		}
		if ingested > 0 && changes > 0 {
			cancel()
		}
		return nil
	}}
	defer f.close()
	f.job.External = &s.target
	f.job.Runs = harness.MaxRuns
	if err := f.run(ctx); ingested == 0 || changes == 0 {
		t.Fatalf("%d results and %d changes of verdicts have arrived: %v", ingested, changes, err)
	}
	// The agents produce no more results, and their sessions are still open.
	harnesstest.Await(t, "the coordinator has counted each result once", func() bool {
		_, counted, err := f.counters(t.Context())
		return err == nil && counted == f.offered.Load()
	})
}

func TestIngestMeasuresEachRunAndCleansUp(t *testing.T) {
	testenv.Slow(t, "runs a real coordinator")
	t.Parallel()
	cfg := ingestConfig()
	cfg.TempDir = t.TempDir()
	cfg.Cores = 1
	cfg.Runs = 2
	r, err := start(t.Context(), cfg, func(Progress) {})
	if err != nil {
		t.Fatal(err)
	}
	if *r.Busy <= 0 || *r.Busy > 4 || *r.Anon < 1<<20 || *r.RSS < *r.Anon || r.External != nil ||
		len(r.Runs) != 2 || len(r.CoordinatorCPUs) != 1 || r.Interrupted {
		t.Errorf("implausible: %+v", r)
	}
	if n := len(r.Series); n < 3 || r.Series[0].Run != 0 || r.Series[n-1].Run != 2 {
		t.Errorf("the report would have %+v", r.Series)
	}
	if left, err := os.ReadDir(cfg.TempDir); err != nil || len(left) != 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func TestInterruptedIngestReturnsCompletedRuns(t *testing.T) {
	testenv.Slow(t, "runs a real coordinator")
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
	if err != nil || !r.Interrupted || len(r.Runs) < 1 {
		t.Errorf("%+v, %v", r, err)
	}
	cfg.Duration = time.Hour
	ctx, cancel = context.WithCancel(t.Context())
	if _, err := start(ctx, cfg, func(Progress) { cancel() }); !errors.Is(err, harness.ErrNoData) {
		t.Errorf("before the first: %v, want harness.ErrNoData", err)
	}
	if left, err := os.ReadDir(cfg.TempDir); err != nil || len(left) != 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func TestChildrenExitWhenParentIsKilled(t *testing.T) {
	testenv.Slow(t, "runs a real coordinator")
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
		"1000000 prob":  func(c *Config) { c.Agents, c.Pods = 10_000, 100 },
		"period 99ms":   func(c *Config) { c.Period = 99 * time.Millisecond },
		"duration 1ms":  func(c *Config) { c.Duration = time.Millisecond },
		"warm-up -1s":   func(c *Config) { c.Warmup = -time.Second },
		"cores 4096":    func(c *Config) { c.Cores = 4096 },
		"--ingest-only": func(c *Config) { c.Throttle = time.Second },
		"silent-leader: can't be used with --ingest-only": func(c *Config) { c.SilentLeader = true },
		"silent-leader: can't be used with --ingest-only or a running coordinator": func(c *Config) {
			c.SilentLeader = true
			c.IngestOnly = false
			c.External = &clientconfig.Context{}
		},
		"silent-leader: another coordinator must take over": func(c *Config) {
			c.SilentLeader = true
			c.IngestOnly = false
		},
		"runs 101": func(c *Config) { c.Runs = 101 },
	} {
		cfg := ingestConfig()
		change(&cfg)
		if _, err := New(cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}
