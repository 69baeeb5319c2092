// Package failover implements "make bench NAME=failover". It injects faults into a real local
// cluster, and measures how quickly pods move. A child process runs the cluster (RunCluster), and
// each pod writes a journal that shows when it ran (RunWriter).
//
// The benchmark measures from outside. It does not use the coordinator's failover records, because
// those start at the last sign of life and end with an agent's report. Instead, it records the time
// just before it injects the fault. The journal of a pod instance shows its start, and any overlap
// with another instance. Affected pods write every 20 ms and the others every 200 ms, so a shorter
// overlap can be missed. All times come from one monotonic clock.
//
// The child process removes the cluster when its standard input closes, so "kill -9" of the command
// leaves nothing behind. A parent-death signal would not be enough: it would stop the agents, but
// pods are designed to outlive them.
// The faults "cut", "power" and "full" need network namespaces, and therefore root. Power losses
// also measure the outage of clients (clients.go).
package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/version"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/test/bench/simhost"
)

// Limits of Config.
const (
	MinAgents = 3
	MaxAgents = 100
	MaxPods   = 100
	MaxRounds = 100
)

// LossKinds lists the faults that a failover test can inject. LossCut, LossPower and LossFull
// require network namespaces; see simhost.CheckSupport.
var LossKinds = []string{LossKill, LossHang, LossCut, LossPower, LossFull}

// Config configures a Test.
type Config struct {
	// Agents is the number of nodes, from MinAgents to MaxAgents.
	Agents int
	// Pods is the number of pods in each of the failover classes "fast" and "fenced", from 1 to
	// MaxPods. It defaults to the number of agents.
	Pods int
	// Rounds is the number of times that each kind of fault is injected, from 1 to MaxRounds.
	Rounds int
	// Kinds is a subset of LossKinds. It defaults to all faults that the current user can inject.
	Kinds []string
	// BlockUDP drops UDP between the machines, except the tunnel. It requires LossCut or LossPower
	// among the Kinds.
	BlockUDP bool
	// Seed determines which nodes fail, and when.
	Seed uint64
	// Muster is the path of the binary that the servers run.
	Muster string
	// Argv is the command line of the child process that runs the cluster. That program must call
	// RunCluster.
	Argv []string
	// WriterArgv is the command line of the test's pods. That program must call RunWriter.
	WriterArgv []string
	// ServerArgv and ClientsArgv are other command lines of the same program. They must call
	// RunServer and outage.Run.
	ServerArgv, ClientsArgv []string
	// Discard cleans up the cluster whose data directory is dir, and then removes that directory.
	Discard func(ctx context.Context, dir string) error `json:"-"`

	// leftOut is the value of Result.LeftOut.
	leftOut string
}

// check validates the configuration and fills in defaults.
func (c *Config) check() error {
	c.Pods = cmp.Or(c.Pods, c.Agents)
	for i, k := range c.Kinds {
		if !slices.Contains(LossKinds, k) || slices.Contains(c.Kinds[:i], k) {
			return fmt.Errorf("kinds %s: want each of %s at most once", k, strings.Join(LossKinds, ", "))
		}
	}
	impossible := simhost.CheckSupport()
	switch {
	case impossible != nil && needsHosts(c.Kinds):
		return fmt.Errorf("kinds %s: needs a network namespace per node: %w", strings.Join(c.Kinds, ","), impossible)
	case impossible != nil && len(c.Kinds) == 0:
		c.Kinds = []string{LossKill, LossHang}
		c.leftOut = fmt.Sprintf("the faults %s, %s and %s, and the client's outage: %v", LossCut, LossPower, LossFull, impossible)
	case len(c.Kinds) == 0:
		c.Kinds = LossKinds
	}
	if c.BlockUDP && !needsHosts(c.Kinds) {
		return fmt.Errorf("block-udp: needs a network namespace per node: run as root, with %s or %s among the kinds", LossCut, LossPower)
	}
	return errors.Join(harness.CheckRange("agents", c.Agents, MinAgents, MaxAgents), harness.CheckRange("pods", c.Pods, 1, MaxPods),
		harness.CheckRange("rounds", c.Rounds, 1, MaxRounds))
}

// Progress describes the current step of a failover test.
type Progress struct {
	Activity string
	// Round counts from 1 to Rounds. It is 0 during setup.
	Round, Rounds int
}

// Test measures how quickly pods move off lost nodes, in a real cluster on this machine. It can be
// run only once.
type Test struct{ cfg Config }

// New validates cfg and returns the test.
func New(cfg Config) (*Test, error) {
	t := &Test{cfg: cfg}
	return t, t.cfg.check()
}

// Run runs the test, reports each step to the callback, and returns the results of the completed
// rounds. It also returns these results after an error or a cancellation. If ctx is canceled before
// any round is complete, the error is harness.ErrNoData. The cluster is always removed, even if the
// calling process is killed.
func (t *Test) Run(ctx context.Context, progress func(Progress)) (result *Result, err error) {
	cfg := &t.cfg
	machine := harness.ThisMachine()
	dir, err := os.MkdirTemp("", "muster-loadtest-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, cfg.Discard(ctx, dir)) }() // a killed child cannot clean up by itself
	p, err := harness.Start(cfg.Argv, nil, job{t.cfg, dir})
	if err != nil {
		return nil, err
	}
	defer p.Finish("the cluster", &err)
	defer context.AfterFunc(ctx, p.CloseStdin)()
	result = &Result{
		Test: "failover", Version: version.Version, Agents: cfg.Agents, Pods: cfg.Pods,
		Rounds: cfg.Rounds, Lease: leaseTTL.Seconds(), Seed: cfg.Seed,
		Hosts: needsHosts(cfg.Kinds), BlockUDP: cfg.BlockUDP, LeftOut: cfg.leftOut,
	}
	all := cfg.Rounds * len(cfg.Kinds)
	failed := result.collect(p, all, progress)
	switch {
	case ctx.Err() != nil: // an interruption is not a failure
		failed = nil
	case errors.Is(failed, io.EOF):
		failed = fmt.Errorf("the cluster exited early: %w", p.ExitError())
	}
	if len(result.Losses) == 0 {
		return nil, cmp.Or(failed, harness.ErrNoData)
	}
	machine.LoadAfter = harness.LoadAverage()
	result.Machine = machine
	result.Interrupted = len(result.Losses) < all
	result.summarize(cfg.Kinds)
	return result, failed
}

// collect reads the results of simulated faults from the child process p, until r.Losses has the
// given length.
func (r *Result) collect(p *harness.Child, losses int, progress func(Progress)) error {
	for len(r.Losses) < losses {
		var s message
		if err := p.Receive(&s); err != nil {
			return fmt.Errorf("read from the cluster: %w", err)
		}
		if s.Loss != nil {
			r.Losses = append(r.Losses, *s.Loss)
			continue
		}
		progress(Progress{s.Activity, s.Round, losses})
	}
	return nil
}
