package loadtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/fence"
)

// Limits of IngestConfig.
const (
	MaxAgents       = 1000
	MaxAgentPods    = 1000
	MaxAllProbes    = 100_000
	maxProbesPerPod = 3
	// maxAgentResults is the maximum number of probe results that one agent may produce per second. An agent buffers its results
	// and sends them with the next lease renewal, and the buffer's size is limited.
	maxAgentResults = 15_000
)

// IngestConfig configures an IngestTest or a FleetTest.
type IngestConfig struct {
	// Agents is the number of agents, from 1 to MaxAgents. A FleetTest allows up to MaxFleetAgents.
	Agents int
	// Pods is the number of pods per agent, from 1 to MaxAgentPods.
	Pods int
	// Probes is the number of probes per pod, from 1 to 3. The total is limited to MaxAllProbes, or to MaxFleetProbes in a
	// FleetTest. Each agent can send at most 15,000 results per second.
	Probes int
	// Period is the probe period, from 100 ms to MaxPeriod.
	Period time.Duration
	// Duration is the length of one measurement, from 1 s to MaxDuration.
	Duration time.Duration
	// Warmup is the time before the first measurement, from 0 to MaxDuration.
	Warmup time.Duration
	// Cores is the number of CPUs to pin the coordinator to. The agents use the remaining CPUs. The value 0 disables pinning. A
	// negative value selects half of the CPUs, rounded down. An external coordinator is never pinned.
	Cores int
	// Runs is the number of measurements, from 1 to MaxRuns. All measurements use the same agents.
	Runs int
	Seed uint64
	// LeaseTTL is the TTL of node leases, from 3 s to 10 min. The default is fence.DefaultTTL. It applies only if the test starts
	// its own coordinator.
	LeaseTTL time.Duration
	// CoordinatorArgv is the command line of a program that calls RunCoordinator.
	CoordinatorArgv []string
	// FleetArgv is the command line of a program that calls RunAgents.
	FleetArgv []string
	// External contains the address and admin credentials of a coordinator that is already running. When the test ends, it removes
	// the objects that it created in that cluster. If External is nil, the test starts its own coordinator.
	External *clientconfig.Context
	// TempDir is the parent of the coordinator's data directory. The default is os.TempDir.
	TempDir string
}

// IngestProgress is a progress report of a running test. It contains either a description of the current step or a sample of
// measurements.
type IngestProgress struct {
	Activity  string
	Run, Runs int
	Sample    *IngestSample
}

// IngestTest sends probe results from simulated agents to a coordinator, and measures the cost of processing them. It can be run
// only once.
type IngestTest struct {
	cfg                        IngestConfig
	coordinatorCPUs, otherCPUs []int
}

// NewIngest validates cfg and returns the test.
func NewIngest(cfg IngestConfig) (*IngestTest, error) {
	return newIngest(cfg, MaxAgents, MaxAllProbes)
}

func newIngest(cfg IngestConfig, maxAgents, maxProbes int) (*IngestTest, error) {
	cfg.LeaseTTL = cmp.Or(cfg.LeaseTTL, fence.DefaultTTL)
	cpus, err := allowedCPUs()
	if err != nil {
		return nil, err
	}
	err = errors.Join(
		checkRange("agents", cfg.Agents, 1, maxAgents), checkRange("pods", cfg.Pods, 1, MaxAgentPods),
		checkRange("probes", cfg.Probes, 1, maxProbesPerPod), checkRange("runs", cfg.Runs, 1, MaxRuns),
		checkRange("period", cfg.Period, minPeriod, MaxPeriod), checkRange("duration", cfg.Duration, time.Second, MaxDuration),
		checkRange("warm-up", cfg.Warmup, 0, MaxDuration), checkRange("lease", cfg.LeaseTTL, fence.MinTTL, fence.MaxTTL))
	switch {
	case err != nil:
		return nil, err
	case cfg.Agents*cfg.Pods*cfg.Probes > maxProbes:
		return nil, fmt.Errorf("%d agents × %d pods × %d probes: must be at most %d probes", cfg.Agents, cfg.Pods, cfg.Probes, maxProbes)
	case float64(cfg.Pods*cfg.Probes) > maxAgentResults*cfg.Period.Seconds():
		return nil, fmt.Errorf("%d pods × %d probes every %v: an agent can send at most %d results per second",
			cfg.Pods, cfg.Probes, cfg.Period, maxAgentResults)
	case cfg.Cores > 0 && cfg.External != nil:
		return nil, errors.New("cores: can't pin a coordinator that is already running")
	case cfg.Cores > len(cpus):
		return nil, fmt.Errorf("cores %d: must be 0 to %d, the number of available CPUs", cfg.Cores, len(cpus))
	}
	if cfg.Cores < 0 {
		cfg.Cores = 0
		if cfg.External == nil {
			cfg.Cores = len(cpus) / 2
		}
	}
	t := &IngestTest{cfg: cfg, coordinatorCPUs: []int{}}
	if cfg.Cores > 0 {
		t.coordinatorCPUs, t.otherCPUs = cpus[len(cpus)-cfg.Cores:], cpus[:len(cpus)-cfg.Cores]
	}
	return t, nil
}

// Run runs the test, and reports each step and sample to the callback. If ctx is canceled, Run returns the completed
// measurements, or ErrNoData if there are none. After a failure, it returns the completed measurements together with the error.
// All child processes have exited when Run returns.
func (t *IngestTest) Run(ctx context.Context, progress func(IngestProgress)) (*IngestResult, error) {
	o, err := t.run(ctx, fleetJob{}, progress)
	if len(o.runs) == 0 {
		return nil, cmp.Or(err, ErrNoData)
	}
	return t.result(o), err
}

// outcome collects the raw measurements of an ingest or fleet test.
type outcome struct {
	machine     Machine
	external    *ExternalCoordinator
	runs        []ingestRun
	churned     *churnStats
	restarted   *restartStats
	observed    observations
	series      []IngestSample
	interrupted bool
}

// run starts the child processes and collects their measurements. The caller needs to set only j.Churn and j.Restart. After an
// error, run still returns the measurements collected so far.
func (t *IngestTest) run(ctx context.Context, j fleetJob, progress func(IngestProgress)) (o *outcome, err error) {
	cfg := &t.cfg
	o = &outcome{machine: thisMachine()}
	done := func() bool {
		return len(o.runs) >= cfg.Runs && (!j.Churn || o.churned != nil) && (!j.Restart || o.restarted != nil)
	}
	defer func() { o.machine.LoadAfter, o.interrupted = loadAverage(), !done() }()
	var c *child
	dir, client := "", ""
	if j.External = cfg.External; j.External == nil {
		if dir, err = os.MkdirTemp(cfg.TempDir, "muster-loadtest-"); err != nil {
			return o, err
		}
		defer func() { err = errors.Join(err, os.RemoveAll(dir)) }() // a killed coordinator leaves its directory behind
		if c, err = t.startCoordinator(coordinatorJob{dir, "127.0.0.1:0", cfg.LeaseTTL}); err != nil {
			return o, err
		}
		defer func() { _ = c.stop() }()
		client = filepath.Join(dir, "client.yaml")
		guards, err := serveFakeGuard()
		if err != nil {
			return o, err
		}
		defer guards.Close()
		j.Guard = guards.Addr().String()
		j.Config, j.CoordinatorPID, j.LeaseTTL = client, c.cmd.Process.Pid, cfg.LeaseTTL
	}
	agents, err := startChild(cfg.FleetArgv, t.otherCPUs)
	if err != nil {
		return o, err
	}
	if cfg.External != nil {
		agents.stopTimeout += cleanupTimeout(cfg.Agents * cfg.Pods)
	}
	defer func() {
		if stopped := agents.stop(); stopped != nil && err == nil {
			err = fmt.Errorf("the agents: %w", stopped)
		}
	}()
	defer context.AfterFunc(ctx, agents.closeStdin)()
	j.Agents, j.Pods, j.Probes = cfg.Agents, cfg.Pods, cfg.Probes
	j.Period, j.Warmup, j.Duration, j.Runs, j.Seed = cfg.Period, cfg.Warmup, cfg.Duration, cfg.Runs, cfg.Seed
	if err := agents.send(j); err != nil {
		return o, fmt.Errorf("start the agents: %w", err)
	}
	var seen *observers // nil until the coordinator is killed
	at := 0.0           // seconds since the first sample
	for !done() {
		var s fleetMessage
		switch err = agents.receive(&s); {
		case errors.Is(err, io.EOF) && ctx.Err() != nil:
			return o, nil
		case errors.Is(err, io.EOF):
			return o, fmt.Errorf("the agents exited early: %w", agents.exitError())
		case err != nil:
			return o, fmt.Errorf("read from the agents: %w", err)
		case s.External != nil:
			o.external = s.External
		case s.Refused != "":
			return o, errors.New(s.Refused)
		case s.Run != nil:
			o.runs = append(o.runs, *s.Run)
		case s.Churned != nil:
			o.churned = s.Churned
		case s.Restarted != nil:
			o.restarted = s.Restarted
			o.observed = seen.finish()
		case s.Kill:
			if seen, err = t.restart(agents, c, dir, client); err != nil {
				if ctx.Err() != nil { // the cancellation has already closed the agents' stdin
					continue
				}
				return o, err
			}
			defer seen.finish()
		default:
			if s.Sample != nil {
				if seen != nil && seen.recovered() {
					_ = agents.send(fleetUpdate{Recovered: true}) // ignore the error: the agents may have exited
				}
				s.Sample.At = at
				at += s.Sample.Seconds
				if s.Sample.Phase = phase(len(o.runs), cfg.Runs, o.churned != nil, &j, s.Sample.WarmUp); s.Sample.Phase == measuring {
					s.Sample.Run = len(o.runs) + 1
				}
				if len(o.series) < maxSeries {
					o.series = append(o.series, *s.Sample)
				}
			}
			progress(IngestProgress{Activity: s.Activity, Run: min(len(o.runs)+1, cfg.Runs), Runs: cfg.Runs, Sample: s.Sample})
		}
	}
	return o, nil
}

// maxSeries limits the number of samples in a report.
const maxSeries = 20_000

const measuring = "measuring"

// phase returns the name of the test phase that a sample belongs to.
func phase(done, runs int, churned bool, j *fleetJob, warmUp bool) string {
	switch {
	case warmUp:
		return "warming up"
	case done < runs:
		return measuring
	case j.Churn && !churned:
		return "churn"
	}
	return "restart"
}

// startCoordinator starts the coordinator process and waits until it is serving.
func (t *IngestTest) startCoordinator(j coordinatorJob) (*child, error) {
	c, err := startChild(t.cfg.CoordinatorArgv, t.coordinatorCPUs)
	if err != nil {
		return nil, err
	}
	if err := c.send(j); err != nil {
		return nil, fmt.Errorf("start the coordinator: %w", errors.Join(err, c.stop()))
	}
	if err := c.receive(&struct{}{}); err != nil {
		return nil, fmt.Errorf("start the coordinator: %w", c.exitError())
	}
	return c, nil
}

// restart kills the coordinator and starts a new one with the same data and address. It stores the new process in *c, and reports
// its PID to the process that simulates the agents. It returns API clients that measure how fast the coordinator recovers.
func (t *IngestTest) restart(agents, c *child, dir, client string) (_ *observers, err error) {
	target, err := loadContext(client)
	if err != nil {
		return nil, err
	}
	if len(t.otherCPUs) == 0 { // the agents share CPUs with the coordinator, and would slow down its recovery
		if err := agents.lowerPriority(); err != nil {
			return nil, err
		}
	}
	killed := time.Now()
	_ = c.cmd.Process.Kill()
	_ = c.stop() // ignore the error, which only says that the process was killed
	seen := startObservers(target, t.cfg.Period, t.cfg.Agents*t.cfg.Pods*t.cfg.Probes, killed)
	defer func() {
		if err != nil {
			seen.finish()
		}
	}()
	if err := os.Remove(client); err != nil {
		return nil, err
	}
	next, err := t.startCoordinator(coordinatorJob{dir, target.Server, t.cfg.LeaseTTL})
	if err != nil {
		return nil, err
	}
	*c = *next
	seen.setServingAfter(time.Since(killed))
	if err := agents.send(fleetUpdate{CoordinatorPID: c.cmd.Process.Pid}); err != nil {
		return nil, fmt.Errorf("notify the agents: %w", err)
	}
	return seen, nil
}

// loadContext returns the current context of a client config file.
func loadContext(config string) (clientconfig.Context, error) {
	conf, err := clientconfig.Load(config)
	if err != nil {
		return clientconfig.Context{}, err
	}
	return conf.Context("")
}
