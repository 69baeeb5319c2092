package loadtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/simhost"
	"github.com/musterhq/muster/internal/version"
)

// Limits of FailoverConfig.
const (
	MinFailoverAgents = 3
	MaxFailoverAgents = 100
	MaxFailoverPods   = 100
	MaxFailoverRounds = 100
)

// LossKinds lists the faults that a failover test can inject. LossCut requires network namespaces; see simhost.CheckSupport.
var LossKinds = []string{LossKill, LossHang, LossCut}

// FailoverConfig configures a FailoverTest.
type FailoverConfig struct {
	// Agents is the number of nodes, from MinFailoverAgents to MaxFailoverAgents.
	Agents int
	// Pods is the number of pods in each of the failover classes "fast" and "fenced", from 1 to MaxFailoverPods. It defaults to
	// the number of agents.
	Pods int
	// Rounds is the number of times that each kind of fault is injected, from 1 to MaxFailoverRounds.
	Rounds int
	// Kinds is a subset of LossKinds. It defaults to all faults that the current user can inject.
	Kinds []string
	// Seed determines which nodes fail, and when.
	Seed uint64
	// Argv is the command line of the child process that runs the cluster. That program must call RunFailoverCluster.
	Argv []string
	// WriterArgv is the command line of the test's pods. That program must call RunWriter.
	WriterArgv []string
	// Discard cleans up the cluster whose data directory is dir, and then removes that directory.
	Discard func(ctx context.Context, dir string) error
	// TempDir is the parent of the cluster's data directory. The default is os.TempDir.
	TempDir string
}

// check validates the configuration and fills in defaults.
func (c *FailoverConfig) check() error {
	if c.Pods == 0 {
		c.Pods = c.Agents
	}
	for i, k := range c.Kinds {
		if !slices.Contains(LossKinds, k) || slices.Contains(c.Kinds[:i], k) {
			return fmt.Errorf("kinds %s: want each of %s at most once", k, strings.Join(LossKinds, ", "))
		}
	}
	impossible := simhost.CheckSupport()
	switch {
	case impossible != nil && slices.Contains(c.Kinds, LossCut):
		return fmt.Errorf("kinds %s: needs a network namespace per node: %w", LossCut, impossible)
	case impossible != nil && len(c.Kinds) == 0:
		c.Kinds = []string{LossKill, LossHang}
	case len(c.Kinds) == 0:
		c.Kinds = LossKinds
	}
	return errors.Join(checkRange("agents", c.Agents, MinFailoverAgents, MaxFailoverAgents), checkRange("pods", c.Pods, 1, MaxFailoverPods),
		checkRange("rounds", c.Rounds, 1, MaxFailoverRounds))
}

// FailoverProgress describes the current step of a failover test.
type FailoverProgress struct {
	Activity string
	// Round counts from 1 to Rounds. It is 0 during setup.
	Round, Rounds int
}

// FailoverTest measures how quickly pods move off lost nodes, in a real cluster on this machine. It can be run only once.
type FailoverTest struct{ cfg FailoverConfig }

// NewFailover validates cfg and returns the test.
func NewFailover(cfg FailoverConfig) (*FailoverTest, error) {
	t := &FailoverTest{cfg: cfg}
	return t, t.cfg.check()
}

// Run runs the test, reports each step to the callback, and returns the results of the completed rounds. It also returns these
// results after an error or a cancellation. If ctx is canceled before any round is complete, the error is ErrNoData. The cluster
// is always removed, even if the calling process is killed.
func (t *FailoverTest) Run(ctx context.Context, progress func(FailoverProgress)) (result *FailoverResult, err error) {
	cfg := &t.cfg
	machine := thisMachine()
	dir, err := os.MkdirTemp(cfg.TempDir, "muster-loadtest-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, cfg.Discard(ctx, dir)) }() // a killed child cannot clean up by itself
	p, err := startChild(cfg.Argv, nil)
	if err != nil {
		return nil, err
	}
	defer func() {
		if stopped := p.stop(); stopped != nil && err == nil {
			err = fmt.Errorf("the cluster: %w", stopped)
		}
	}()
	defer context.AfterFunc(ctx, p.closeStdin)()
	if err := p.send(failoverJob{dir, cfg.Agents, cfg.Pods, cfg.Rounds, cfg.Kinds, cfg.Seed, cfg.WriterArgv}); err != nil {
		return nil, fmt.Errorf("start the cluster: %w", p.exitError())
	}
	result = &FailoverResult{
		Test: "failover", Version: version.Version, Agents: cfg.Agents, Pods: cfg.Pods,
		Rounds: cfg.Rounds, Lease: failoverLease.Seconds(), Seed: cfg.Seed,
		Hosts: needsHosts(cfg.Kinds),
	}
	all := cfg.Rounds * len(cfg.Kinds)
	failed := result.collect(p, all, progress)
	switch {
	case ctx.Err() != nil: // an interruption is not a failure
		failed = nil
	case errors.Is(failed, io.EOF):
		failed = fmt.Errorf("the cluster exited early: %w", p.exitError())
	}
	if len(result.Losses) == 0 {
		return nil, cmp.Or(failed, ErrNoData)
	}
	machine.LoadAfter = loadAverage()
	result.Machine, result.Interrupted = machine, len(result.Losses) < all
	result.summarize(cfg.Kinds)
	return result, failed
}

// collect reads the results of simulated faults from the child process p, until r.Losses has the given length.
func (r *FailoverResult) collect(p *child, losses int, progress func(FailoverProgress)) error {
	for len(r.Losses) < losses {
		var s failoverMessage
		if err := p.receive(&s); err != nil {
			return fmt.Errorf("read from the cluster: %w", err)
		}
		if s.Loss != nil {
			r.Losses = append(r.Losses, *s.Loss)
			continue
		}
		progress(FailoverProgress{s.Activity, s.Round, losses})
	}
	return nil
}
