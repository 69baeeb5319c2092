package loadtest

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/hosts"
	"github.com/musterhq/muster/internal/version"
)

// The bounds of a test of failover.
const (
	MinFailoverAgents = 3
	MaxFailoverAgents = 100
	MaxFailoverPods   = 100
	MaxFailoverRounds = 100
)

// LossKinds are the kinds of losses that are made. LossCut takes hosts, as hosts.Possible has it.
var LossKinds = []string{LossKill, LossHang, LossCut}

// FailoverConfig is a test of how pods move off nodes that are lost.
type FailoverConfig struct {
	// Agents is MinFailoverAgents to MaxFailoverAgents.
	Agents int
	// Pods are so many of each class, 1 to MaxFailoverPods; 0: as many as agents.
	Pods int
	// Rounds of each of Kinds, which are of Losses, 1 to MaxFailoverRounds. No kinds: all that this user can make.
	Rounds int
	Kinds  []string
	// Seed makes other moments and other nodes.
	Seed uint64
	// Argv starts the process that has the cluster; see RunFailoverCluster. WriterArgv is what its pods run; see Write.
	Argv, WriterArgv []string
	// Discard takes away all that a cluster in a directory has left, and the directory.
	Discard func(ctx context.Context, dir string) error
	// TempDir is where the cluster's data is kept; empty: the system's.
	TempDir string
}

// check says what is wrong with the configuration, and puts in what is derived.
func (c *FailoverConfig) check() error {
	if c.Pods == 0 {
		c.Pods = c.Agents
	}
	within := func(name string, v, least, most int) error {
		if v < least || v > most {
			return fmt.Errorf("%s %d: must be %d to %d", name, v, least, most)
		}
		return nil
	}
	for i, k := range c.Kinds {
		if !slices.Contains(LossKinds, k) || slices.Contains(c.Kinds[:i], k) {
			return fmt.Errorf("kinds %s: want each of %s once at most", k, strings.Join(LossKinds, ", "))
		}
	}
	impossible := hosts.Possible()
	switch {
	case impossible != nil && slices.Contains(c.Kinds, LossCut):
		return fmt.Errorf("kinds %s: each node needs a network of its own: %w", LossCut, impossible)
	case impossible != nil && len(c.Kinds) == 0:
		c.Kinds = []string{LossKill, LossHang}
	case len(c.Kinds) == 0:
		c.Kinds = LossKinds
	}
	return errors.Join(within("agents", c.Agents, MinFailoverAgents, MaxFailoverAgents), within("pods", c.Pods, 1, MaxFailoverPods),
		within("rounds", c.Rounds, 1, MaxFailoverRounds))
}

// FailoverProgress is how a test goes.
type FailoverProgress struct {
	Activity string
	// Round is from 1, of Rounds in all; 0 before the first.
	Round, Rounds int
}

// FailoverTest is a test of failover. Make one with NewFailover, and run it once.
type FailoverTest struct{ cfg FailoverConfig }

// NewFailover checks the configuration.
func NewFailover(cfg FailoverConfig) (*FailoverTest, error) {
	t := &FailoverTest{cfg: cfg}
	return t, t.cfg.check()
}

// Run measures, and tells progress. The end of ctx ends it early: the result then has the rounds so far, or the error is
// ErrNoData. An error after the first round comes with the result of those before it. When Run returns, nothing that it has started is
// left; that goes for a caller that is killed too.
func (t *FailoverTest) Run(ctx context.Context, progress func(FailoverProgress)) (result *FailoverResult, err error) {
	cfg := &t.cfg
	machine := thisMachine()
	dir, err := os.MkdirTemp(cfg.TempDir, "muster-loadtest-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, cfg.Discard(ctx, dir)) }() // what a part that was killed has left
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
		Test: "failover", Version: version.Version, Agents: cfg.Agents, Pods: cfg.Pods, Rounds: cfg.Rounds, Lease: failoverLease.Seconds(), Seed: cfg.Seed,
		Hosts: needsHosts(cfg.Kinds),
	}
	all := cfg.Rounds * len(cfg.Kinds)
	failed := result.collect(p, all, progress)
	switch {
	case ctx.Err() != nil: // it was told to end
		failed = nil
	case errors.Is(failed, io.EOF):
		failed = fmt.Errorf("the cluster ended early: %w", p.exitError())
	}
	if len(result.Losses) == 0 {
		return nil, cmp.Or(failed, ErrNoData)
	}
	machine.LoadAfter = loadAverage()
	result.Machine, result.Interrupted = machine, len(result.Losses) < all
	result.summarize(cfg.Kinds)
	return result, failed
}

// collect takes what the cluster's process tells until it has told of so many losses.
func (r *FailoverResult) collect(p *child, losses int, progress func(FailoverProgress)) error {
	for len(r.Losses) < losses {
		line, err := p.lines.ReadBytes('\n')
		var s failoverMessage
		if err == nil {
			err = json.Unmarshal(line, &s)
		}
		if err != nil {
			return fmt.Errorf("hear from the cluster: %w", err)
		}
		if s.Loss != nil {
			r.Losses = append(r.Losses, *s.Loss)
			continue
		}
		progress(FailoverProgress{s.Activity, s.Round, losses})
	}
	return nil
}
