// Package fleet implements "muster loadtest fleet". It measures what the probe results of simulated
// agents cost a coordinator, and how the coordinator handles churn and a restart.
//
// The coordinator (RunCoordinator) and the agents (RunAgents) are separate child processes. The
// agents' process also drives the phases and takes the measurements. The main process simulates
// each node's gossip and guard. That way, busy agents cannot delay the responses of the gossip and
// the guards.
package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/membership/simnode"
	"github.com/musterhq/muster/loadtest/harness"
)

const (
	// MaxAgents limits the number of simulated agents. MaxProbes limits the total number of their
	// probes.
	// The limits exist because all agents run in one process.
	MaxAgents, MaxProbes = 10_000, 1_000_000
	// MaxAgentPods limits the number of pods per agent.
	MaxAgentPods    = 1000
	maxProbesPerPod = 3
	// MaxLostPercent limits the percentage of nodes that the test kills at once. If more nodes
	// died, the leader would pause failover, and no pod would move.
	MaxLostPercent = 50
	// maxAgentResults is the maximum number of probe results that one agent may produce per second.
	// An agent buffers its results and sends them with the next lease renewal, and the buffer's
	// size is limited.
	maxAgentResults = 15_000
	// spareFiles is the number of open files that a process of the test may need in addition to the
	// connections of agents.
	spareFiles = 500
)

// Config configures a Test.
type Config struct {
	// IngestOnly, if true, skips the last two parts of the test. The first of these parts replaces
	// pods, cuts connections, rolls out a Deployment and kills nodes. The second part kills and
	// restarts the coordinator, unless the coordinator is external.
	IngestOnly bool
	// Agents is the number of agents, from 1 to MaxAgents.
	Agents int
	// Pods is the number of pods per agent, from 1 to MaxAgentPods.
	Pods int
	// Probes is the number of probes per pod, from 1 to 3. MaxProbes limits the total. Each agent
	// can send at most 15,000 results per second.
	Probes int
	// Period is the probe period, from 100 ms to harness.MaxPeriod.
	Period time.Duration
	// Duration is the length of one measurement, from 1 s to harness.MaxDuration.
	Duration time.Duration
	// Warmup is the time before the first measurement, from 0 to harness.MaxDuration.
	Warmup time.Duration
	// Cores is the number of CPUs to pin the coordinator to. The agents use the remaining CPUs. The
	// value 0 disables pinning. A negative value selects half of the CPUs, rounded down. An
	// external coordinator is never pinned.
	Cores int
	// Runs is the number of measurements, from 1 to harness.MaxRuns. All measurements use the same
	// agents.
	Runs int
	Seed uint64
	// LeaseTTL is the TTL of node leases, from 3 s to 10 min. The default is fence.DefaultTTL. It
	// applies only if the test starts its own coordinator.
	LeaseTTL time.Duration
	// Coordinators is the number of coordinators that the test starts: 1 (the default), 3 or 5. The
	// test reports the CPU time of each one at rest. All other figures describe the leader. With
	// several coordinators, the test does not restart the leader after killing it.
	Coordinators int
	// Throttle is the length of a phase in which all coordinators together get only a tenth of a
	// CPU core. The phase comes before the test kills the leader. The value 0 skips the phase.
	Throttle time.Duration
	// LostPercent is the share of nodes that die at once, from 0 to MaxLostPercent. The number of
	// nodes is rounded down, but is at least 1.
	// No node dies if LostPercent is 0, with a single agent, with IngestOnly, or with an external
	// coordinator.
	LostPercent int
	// SilentLeader suspends the leader instead of killing it, so its connections stay open. It
	// needs 3 or 5 coordinators, and can't be used with IngestOnly or External.
	SilentLeader bool
	// CoordinatorArgv is the command line of a program that calls RunCoordinator.
	CoordinatorArgv []string
	// AgentsArgv is the command line of a program that calls RunAgents.
	AgentsArgv []string
	// External contains the address and admin credentials of a coordinator that is already running.
	// When the test ends, it removes the objects that it created in that cluster. If External is
	// nil, the test starts its own coordinator.
	External *clientconfig.Context
	// TempDir is the parent of the coordinator's data directory. The default is os.TempDir.
	TempDir string
}

// restarts reports whether the test kills and restarts the coordinator.
func (c *Config) restarts() bool { return !c.IngestOnly && c.External == nil }

// Progress is a progress report of a running test. It contains either a description of the current
// step or a sample of measurements.
type Progress struct {
	Activity  string
	Run, Runs int
	Sample    *Sample
}

// Test sends probe results from simulated agents to a coordinator, and measures the cost of
// processing them. It can be run only once.
type Test struct {
	cfg                        Config
	coordinatorCPUs, otherCPUs []int
	// agentsPerTable is the value of job.AgentsPerTable.
	agentsPerTable int
}

// New validates cfg and returns the test.
func New(cfg Config) (*Test, error) {
	cfg.LeaseTTL = cmp.Or(cfg.LeaseTTL, fence.DefaultTTL)
	cfg.Coordinators = cmp.Or(cfg.Coordinators, 1)
	var files syscall.Rlimit
	// Each coordinator has a connection from each agent, and the simulator must have room for all
	// connections of one agent.
	needFiles := uint64(max(cfg.Agents, cfg.Coordinators) + spareFiles) //nolint:gosec // it is used only if both are positive
	err := errors.Join(
		syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files), harness.CheckRange("throttle", cfg.Throttle, 0, harness.MaxDuration),
		harness.CheckRange("agents", cfg.Agents, 1, MaxAgents), harness.CheckRange("pods", cfg.Pods, 1, MaxAgentPods),
		harness.CheckRange("probes", cfg.Probes, 1, maxProbesPerPod), harness.CheckRange("runs", cfg.Runs, 1, harness.MaxRuns),
		harness.CheckRange("period", cfg.Period, harness.MinPeriod, harness.MaxPeriod),
		harness.CheckRange("duration", cfg.Duration, time.Second, harness.MaxDuration),
		harness.CheckRange("warm-up", cfg.Warmup, 0, harness.MaxDuration),
		harness.CheckRange("lost-percent", cfg.LostPercent, 0, MaxLostPercent),
		harness.CheckRange("lease-ttl", cfg.LeaseTTL, fence.MinTTL, fence.MaxTTL))
	switch {
	case err != nil:
		return nil, err
	case !slices.Contains([]int{1, 3, 5}, cfg.Coordinators):
		return nil, fmt.Errorf("coordinators: %d, must be 1, 3 or 5", cfg.Coordinators)
	case cfg.Agents*cfg.Pods*cfg.Probes > MaxProbes:
		return nil, fmt.Errorf("%d agents × %d pods × %d probes: must be at most %d probes", cfg.Agents, cfg.Pods, cfg.Probes, MaxProbes)
	case float64(cfg.Pods*cfg.Probes) > maxAgentResults*cfg.Period.Seconds():
		return nil, fmt.Errorf("%d pods × %d probes every %v: an agent can send at most %d results per second",
			cfg.Pods, cfg.Probes, cfg.Period, maxAgentResults)
	case files.Cur < needFiles:
		return nil, fmt.Errorf("%d agents need %d open files, and the limit is %d: raise it with \"ulimit -n\"", cfg.Agents, needFiles, files.Cur)
	case cfg.Throttle > 0 && !cfg.restarts():
		return nil, errors.New("throttle: can't be used with --ingest-only or a running coordinator")
	case cfg.SilentLeader && !cfg.restarts():
		return nil, errors.New("silent-leader: can't be used with --ingest-only or a running coordinator")
	case cfg.SilentLeader && cfg.Coordinators == 1:
		return nil, errors.New("silent-leader: another coordinator must take over, so pass --coordinators 3 or 5")
	case cfg.Cores > 0 && cfg.External != nil:
		return nil, errors.New("cores: can't pin a coordinator that is already running")
	case cfg.External != nil:
		cfg.Cores = 0
	case cfg.Cores < 0:
		cfg.Cores = runtime.NumCPU() / 2
	}
	t := &Test{cfg: cfg, agentsPerTable: int(min(files.Cur, math.MaxInt32)-spareFiles) / cfg.Coordinators}
	t.coordinatorCPUs, t.otherCPUs, err = harness.SplitCPUs(cfg.Cores)
	return t, err
}

// Run runs the test, and reports each step and sample to the callback. All child processes have
// exited when Run returns.
//
// If ctx is canceled, Run returns the completed measurements, or harness.ErrNoData if there are
// none. After a failure, it returns the completed measurements together with the error. If the
// coordinator has not met a requirement of the test, the error wraps ErrFailed.
//
// After a failure, Run keeps the coordinators' logs, and the error names their directory.
// Otherwise, Run removes the logs.
func (t *Test) Run(ctx context.Context, progress func(Progress)) (r *Result, err error) {
	o, err := t.run(ctx, progress)
	// If ctx is canceled, the child processes are killed, which causes errors. Don't report these
	// errors as a failure of the test.
	if ctx.Err() != nil && t.cfg.External == nil {
		err = nil
	}
	if len(o.runs) > 0 {
		r = t.result(o)
	}
	if r != nil && r.Resilience != nil && len(r.Failures) > 0 {
		err = errors.Join(err, fmt.Errorf("%w: %s", ErrFailed, strings.Join(r.Failures, "; ")))
	}
	if err != nil && ctx.Err() == nil && o.dir != "" {
		return r, fmt.Errorf("%w; the coordinators' logs are in %s", err, o.dir)
	}
	if r == nil && err == nil {
		err = harness.ErrNoData
	}
	return r, errors.Join(err, os.RemoveAll(o.dir))
}

// ErrFailed means that the test has run, but some of its requirements were not met.
// Resilience.Failures lists them.
var ErrFailed = errors.New("failed")

// outcome collects the raw measurements of a test.
type outcome struct {
	machine     harness.Machine
	external    *ExternalCoordinator
	runs        []measurement
	churned     *ChurnResult
	restarted   *RestartResult
	series      []Sample
	interrupted bool
	phases      []Phase
	// supply is the CPU time of the whole test, without its set-up and warm-up.
	supply harness.CPUSupply
	// dir has the logs of the coordinators. It is empty for an external one.
	dir string
}

// run starts the child processes and collects their measurements. After an error, it still returns
// the measurements collected so far.
func (t *Test) run(ctx context.Context, progress func(Progress)) (o *outcome, err error) {
	cfg := &t.cfg
	j := job{Config: t.cfg, AgentsPerTable: t.agentsPerTable}
	o = &outcome{machine: harness.ThisMachine()}
	done := func() bool {
		awaitsChurn := !cfg.IngestOnly && o.churned == nil
		awaitsRestart := cfg.restarts() && o.restarted == nil
		return len(o.runs) >= cfg.Runs && !awaitsChurn && !awaitsRestart
	}
	defer func() {
		o.machine.LoadAfter = harness.LoadAverage()
		o.interrupted = !done()
	}()
	c := &coordinators{test: t, children: map[string]*harness.Child{}, pids: map[string]int{}}
	var nodes *simnode.Nodes // nil for an external coordinator
	if cfg.External == nil {
		if c.dir, err = os.MkdirTemp(cfg.TempDir, "muster-loadtest-"); err != nil {
			return o, err
		}
		o.dir = c.dir
		defer func() { err = errors.Join(err, c.stop()) }()
		if err := c.start(ctx, coordinatorJob{Name: firstCoordinator, Listen: anyPort}); err != nil {
			return o, err
		}
		nodes, err = simnode.Listen(ctx, nodeNames(0, cfg.Agents))
		if err != nil {
			return o, err
		}
		var answering sync.WaitGroup
		defer answering.Wait()
		nodesCtx, stopNodes := context.WithCancel(ctx)
		defer stopNodes()
		answering.Go(func() { nodes.Run(nodesCtx) })
		j.Ports = new(nodes.Ports())
		j.ClientConfig = c.clientConfig()
		j.PIDs = c.pids
	}
	agents, err := harness.Start(cfg.AgentsArgv, t.otherCPUs, j)
	if err != nil {
		return o, err
	}
	if cfg.External != nil {
		agents.StopTimeout += cleanupTimeout(cfg.Agents * cfg.Pods)
		defer agents.Finish("the agents", &err)
		defer context.AfterFunc(ctx, agents.CloseStdin)()
	} else { // the agents have nothing to clean up
		agents.StopTimeout = 0
		defer func() { _ = agents.Stop() }()
		defer context.AfterFunc(ctx, agents.Kill)()
	}
	respond := func() error { return agents.Send(parentMessage{PIDs: c.pids}) }
	var seen *observers // nil until the coordinator is killed
	at := 0.0           // seconds since the first sample
	meter := harness.NewCPUMeter()
	for err == nil && !done() {
		var s agentsMessage
		switch err = agents.Receive(&s); {
		case errors.Is(err, io.EOF) && ctx.Err() != nil:
			return o, nil
		case errors.Is(err, io.EOF):
			return o, fmt.Errorf("the agents exited early: %w", agents.ExitError())
		case err != nil:
			return o, fmt.Errorf("read from the agents: %w", err)
		case s.External != nil:
			o.external = s.External
		case s.Failed != "":
			return o, errors.New(s.Failed)
		case s.Run != nil:
			o.runs = append(o.runs, *s.Run)
		case s.Churned != nil:
			o.churned = s.Churned
		case s.Restarted != nil:
			o.restarted = seen.finish(s.Restarted)
		case s.JoinGossip != nil:
			if err := nodes.Join(ctx, *s.JoinGossip); err != nil {
				return o, err
			}
			err = respond()
		case len(s.Lost) > 0:
			nodes.Kill(s.Lost)
			err = respond()
		case s.AddFollowers:
			err = errors.Join(c.addFollowers(ctx), respond())
		case s.Phase != nil:
			o.phases = append(o.phases, *s.Phase)
		case s.Throttle:
			c.throttle(ctx, cfg.Throttle)
			err = respond()
		case s.Killed != "":
			if seen, err = t.restart(ctx, c, s.Killed); err != nil {
				return o, err
			}
			defer seen.close()
			err = respond()
		default:
			// A step of the set-up has no samples, but reports its activity. The meter is read then
			// too, which leaves the set-up out.
			if s.Sample == nil && len(o.runs) == 0 {
				meter.Next()
			}
			if s.Sample != nil {
				if next := meter.Next(); !s.Sample.WarmUp {
					o.supply.Add(next)
				}
				if seen != nil && seen.recovered() {
					_ = agents.Send(parentMessage{Recovered: true}) // ignore the error: the agents may have exited
				}
				s.Sample.At = at
				at += s.Sample.Seconds
				s.Sample.Phase = o.phase(cfg, s.Sample.WarmUp)
				if s.Sample.Phase == measuring {
					s.Sample.Run = len(o.runs) + 1
				}
				if len(o.series) < maxSeries {
					o.series = append(o.series, *s.Sample)
				}
			}
			progress(Progress{Activity: s.Activity, Run: min(len(o.runs)+1, cfg.Runs), Runs: cfg.Runs, Sample: s.Sample})
		}
	}
	return o, err
}

// maxSeries limits the number of samples in a report.
const maxSeries = 20_000

const measuring = "measuring"

// phase returns the name of the test phase that a sample belongs to.
func (o *outcome) phase(cfg *Config, warmUp bool) string {
	switch {
	case warmUp:
		return "warming up"
	case len(o.runs) < cfg.Runs:
		return measuring
	case !cfg.IngestOnly && o.churned == nil:
		return "churn"
	}
	return takeoverPhase
}

// restart is called after the agents' process has killed the leader. If that was the only
// coordinator, restart starts a new one with the same data and address. It returns API clients that
// measure how fast the cluster recovers.
func (t *Test) restart(ctx context.Context, c *coordinators, leader string) (*observers, error) {
	killed := time.Now()
	target, err := harness.LoadContext(c.clientConfig())
	if err != nil {
		return nil, err
	}
	if !t.cfg.SilentLeader { // a silent leader stays suspended until the test ends
		_ = c.children[leader].Stop() // ignore the error, which only says that the process was killed
	}
	delete(c.pids, leader)
	seen := startObservers(target, t.cfg.Period, t.cfg.Agents*t.cfg.Pods*t.cfg.Probes, killed)
	if len(c.pids) > 0 {
		return seen, nil
	}
	if err := errors.Join(os.Remove(c.clientConfig()), c.start(ctx, coordinatorJob{Name: leader, Listen: target.Server})); err != nil {
		seen.close()
		return nil, err
	}
	seen.setServingAfter(time.Since(killed))
	return seen, nil
}
