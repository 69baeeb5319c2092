package partition

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// rule is a firewall rule between machines. It never blocks the API port of a coordinator.
type rule struct {
	// from and to have the indexes of machines. nil means all.
	from, to []int
	paths    []spec.NodePath
	// outcome is what a test of a blocked path finds.
	outcome spec.NodePathOutcome
}

func (r *rule) matches(from, to int, path spec.NodePath) bool {
	fromMatches := r.from == nil || slices.Contains(r.from, from)
	toMatches := r.to == nil || slices.Contains(r.to, to)
	return fromMatches && toMatches && slices.Contains(r.paths, path)
}

// smallPacketsOnly puts machines behind a link with a small MTU. An echo of full size fails in both
// directions.
func smallPacketsOnly(machines []int) []rule {
	return []rule{{nil, machines, spec.AllNodePaths, spec.PathSmallOnly}, {machines, nil, spec.AllNodePaths, spec.PathSmallOnly}}
}

// filterLocked returns what the firewalls do to a path: PathAnswered if they let it pass.
func (c *cluster) filterLocked(from, to int, path spec.NodePath) spec.NodePathOutcome {
	if path == spec.PathPodNetwork && (c.nodes[from].fault == noForwarding || c.nodes[to].fault == noForwarding) {
		return spec.PathSilent
	}
	outcome := spec.PathAnswered
	for i := range c.rules {
		if from != to && c.rules[i].matches(from, to, path) && outcome.Reached() {
			outcome = c.rules[i].outcome
		}
	}
	if outcome == spec.PathRefused && path == spec.PathGossipUDP {
		return spec.PathSilent
	}
	return outcome
}

// connectedLocked reports whether any path leads from one machine to another.
func (c *cluster) connectedLocked(from, to int) bool {
	return slices.ContainsFunc(spec.AllNodePaths, func(path spec.NodePath) bool { return c.filterLocked(from, to, path).Reached() })
}

func (c *cluster) roundTrip(from, to int) time.Duration {
	if from == to {
		return time.Millisecond
	}
	return max(time.Millisecond, c.delays[from]+c.delays[to])
}

func (c *cluster) roundTripToLeader(n *node) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.roundTrip(n.machine, c.leaderMachine)
}

// machineOfLocked returns the machine of a test's target, which is nil for the coordinator.
func (c *cluster) machineOfLocked(target *node) int {
	if target == nil {
		return c.leaderMachine
	}
	return target.machine
}

// attempts has the numbers of datagrams and connections with which an agent tests a path, and the
// time of a test without an answer.
var attempts = map[spec.NodePathTestMode]struct {
	datagrams, connections float64
	timeout                time.Duration
}{
	spec.TestPoll: {3, 4, 550 * time.Millisecond},
	spec.TestEach: {5, 5, 2 * time.Second},
}

// tryLocked returns the outcome of one path in a test. The target is nil if it is the coordinator.
func (c *cluster) tryLocked(from int, target *node, test *spec.NodePathTest, path spec.NodePath) spec.NodePathOutcome {
	if !slices.Contains(test.Paths, path) {
		return spec.PathUntested
	}
	if path == spec.PathPodNetwork && c.nodes[from].reported == noForwarding {
		return spec.PathUntested
	}
	to := c.machineOfLocked(target)
	if 2*c.roundTrip(from, to) > 400*time.Millisecond+spec.TravelTime(2, test.RoundTrip) {
		return spec.PathSilent // the answer comes too late
	}
	outcome := c.filterLocked(from, to, path)
	// A datagram and its answer must both arrive. A connection needs a third packet in time.
	failure := math.Pow(1-math.Pow(1-c.loss, 2), attempts[test.Mode].datagrams)
	if path == spec.PathGuard || path == spec.PathGossipTCP {
		failure = math.Pow(1-math.Pow(1-c.loss, 3), attempts[test.Mode].connections)
	}
	switch {
	case !outcome.Reached():
		return outcome
	case c.random.Float64() < failure, target != nil && target.state == off:
		return spec.PathSilent
	case target != nil && target.state == restarting && path == spec.PathGossipTCP:
		return spec.PathRefused
	case target != nil && target.state == restarting && path != spec.PathGuard:
		return spec.PathSilent
	case test.Mode != spec.TestEach, path == spec.PathGuard:
		return spec.PathAnswered // the packets are small
	}
	return outcome
}

// test runs a test from a machine.
func (c *cluster) test(ctx context.Context, from int, test *spec.NodePathTest) spec.NodePathReport {
	c.mu.Lock()
	target := c.byName[test.Target]
	roundTrip := c.roundTrip(from, c.machineOfLocked(target))
	report := spec.NodePathReport{
		Guard:      c.tryLocked(from, target, test, spec.PathGuard),
		GossipUDP:  c.tryLocked(from, target, test, spec.PathGossipUDP),
		GossipTCP:  c.tryLocked(from, target, test, spec.PathGossipTCP),
		PodNetwork: c.tryLocked(from, target, test, spec.PathPodNetwork),
	}
	if report.Guard.Reached() {
		report.AgentRuns = target.state == running
		report.PodsRun = true
	}
	c.mu.Unlock()
	allAnswered := !slices.ContainsFunc(test.Paths, func(path spec.NodePath) bool { return report.Outcome(path) != spec.PathAnswered })
	took := attempts[test.Mode].timeout + test.TravelTime()
	if allAnswered {
		took = 2 * roundTrip
	}
	wake.Sleep(ctx, took)
	return report
}

func (c *cluster) testFromLeader(ctx context.Context, test *spec.NodePathTest) spec.NodePathReport {
	c.mu.Lock()
	from := c.leaderMachine
	c.mu.Unlock()
	return c.test(ctx, from, test)
}

// sessionDelay returns how long TCP needs to deliver a message. Each retransmission doubles the
// wait. The fifth always arrives, because a node whose lease expires is not one that the leader can
// reach.
func (c *cluster) sessionDelay() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	delay := time.Millisecond
	for i := 0; i < 4 && c.random.Float64() < c.loss; i++ {
		delay += 200 * time.Millisecond << i
	}
	return delay
}

var errNoAnswer = errors.New("the witness does not answer")

func (c *cluster) askInSession(ctx context.Context, witness string, test *spec.NodePathTest) (spec.NodePathReport, error) {
	n := c.byName[witness]
	wake.Sleep(ctx, c.sessionDelay()+c.roundTripToLeader(n)/2)
	report := c.test(ctx, n.machine, test)
	wake.Sleep(ctx, c.sessionDelay()+c.roundTripToLeader(n)/2)
	return c.deliver(ctx, report, func() bool { return n.state == running })
}

func (c *cluster) askByGossip(ctx context.Context, witness string, test *spec.NodePathTest) (spec.NodePathReport, error) {
	n := c.byName[witness]
	poll := *test
	poll.Paths = []spec.NodePath{spec.PathGuard, spec.PathGossipUDP}
	report := c.test(ctx, n.machine, &poll)
	return c.deliver(ctx, report, func() bool {
		return n.state == running && c.filterLocked(c.leaderMachine, n.machine, spec.PathGossipUDP).Reached()
	})
}

// deliver returns the report if it arrives in time. Otherwise it waits until the leader gives up.
func (c *cluster) deliver(ctx context.Context, report spec.NodePathReport, arrivesLocked func() bool) (spec.NodePathReport, error) {
	c.mu.Lock()
	arrives := arrivesLocked()
	c.mu.Unlock()
	if arrives && ctx.Err() == nil {
		return report, nil
	}
	<-ctx.Done()
	return spec.NodePathReport{}, errNoAnswer
}

// gossipsLocked reports whether a member's probe of another gets an answer.
func (c *cluster) gossipsLocked(from, to *node) bool {
	udp := c.filterLocked(from.machine, to.machine, spec.PathGossipUDP)
	tcp := c.filterLocked(from.machine, to.machine, spec.PathGossipTCP)
	return to.state == running && (udp.Reached() || tcp.Reached())
}

// probe simulates one gossip probe of an agent, and returns the member that has missed it, or "".
// Dead members are not probed.
func (c *cluster) probe(from *node) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	to := c.nodes[c.random.IntN(len(c.nodes))]
	if c.agentsNameNoSuspects || to.member == "dead" || c.gossipsLocked(from, to) {
		return ""
	}
	return to.name
}

// stepGossip updates the leader's member list, once per second.
func (c *cluster) stepGossip() {
	c.mu.Lock()
	defer c.mu.Unlock()
	troubled := len(c.rules) > 0 || c.loss > 0
	for _, n := range c.nodes {
		missed := 0
		for _, from := range c.nodes {
			if !c.gossipsLocked(from, n) {
				missed++
			}
		}
		// Through the coordinator, a node can refute each suspicion.
		refutes := c.coordinatorBridges && n.state == running
		seemsDead := 2*missed >= len(c.nodes) && !refutes
		switch {
		case troubled && !c.noFalseDeaths && c.random.IntN(60) == 0: // suspicions from the other side of a cut also kill healthy members
			n.member = "dead"
		case c.random.IntN(3) != 0: // each change takes some seconds
		case seemsDead:
			n.member = "dead"
		default:
			n.member = "alive"
		}
	}
}

func (c *cluster) member(name string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byName[name].member
}
