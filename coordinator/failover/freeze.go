package failover

import (
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// decideFreeze either freezes (pauses) failover, or lets the pods of the lost nodes move, by
// copying these nodes to p.Evacuate. Freezing protects against faults on the coordinator's side. If
// many nodes have really failed, their pods still move, at a limited rate.
//
// A freeze has no timeout, and continues under a new leader. It ends when its cause ends, or when a
// user resumes failover.
// docs/reference/failover.md describes the rule under "When failover freezes".
func (t *Tracker) decideFreeze(p *Plan, in *Input, lost map[string]string) {
	c := t.countNodes(in)
	unconfirmed := c.massLoss() && !t.confirmLosses(p, in, &c)
	t.freezeReason = ""
	switch {
	case in.Now < t.resumedUntil: // a user has resumed failover
	case c.massLoss() && 2*c.readyNow < c.readyBefore:
		t.freezeReason = fmt.Sprintf("%d of %d nodes lost, and this coordinator reaches only %d: its own network may have failed",
			len(c.recentlyLost), c.readyBefore, c.readyNow)
	case unconfirmed:
		t.freezeReason = fmt.Sprintf("%d of %d nodes lost, and fewer than half of the others confirm it", len(c.recentlyLost), c.readyBefore)
	case t.isolated && c.podsOnUnreachable,
		t.isolated && in.reachable == 0 && len(lost) > 0:
		t.freezeReason = fmt.Sprintf("this coordinator reaches %d of %d other machines: its own network may have failed",
			in.reachable, in.machines)
	}
	if t.freezeReason != "" {
		t.lostAtFreeze, t.readyAtFreeze = c.recentlyLost, c.readyBefore
		p.Frozen = t.freezeReason
		p.Recheck = min(p.Recheck, in.Now+PollInterval)
		return
	}
	t.lostAtFreeze = nil
	// Limit the rate of moves if many nodes are lost. massLoss counts only recently lost nodes, so
	// also check the total.
	if c.massLoss() || isMassLoss(len(lost), c.readyNow+len(lost)) {
		p.MovesPerSecond = max(1, in.SpareCapacity()/5)
	}
	p.Evacuate = lost
}

// nodeCounts contains the figures on which decideFreeze bases its decision.
type nodeCounts struct {
	// recentlyLost contains the nodes that were lost within lossWindow or caused the current
	// freeze. Their pods may have moved already.
	recentlyLost map[string]bool
	// readyBefore is the number of Ready nodes before these losses.
	readyBefore int
	readyNow    int
	// podsOnLost is true if a recently lost node still has pods.
	podsOnLost bool
	// podsOnUnreachable is true if a node on another machine has pods and has been Unreachable for
	// NotReadyAfter.
	podsOnUnreachable bool
}

func (t *Tracker) countNodes(in *Input) nodeCounts {
	c := nodeCounts{recentlyLost: map[string]bool{}}
	for i := range in.Nodes {
		s := &in.Nodes[i]
		n := s.state
		if s.Retiring && n.verdict != spec.VerdictReady {
			continue
		}
		if n.verdict == spec.VerdictReady {
			c.readyNow++
		}
		if n.verdict == spec.VerdictUnreachable && n.notReady && s.HasPods && !s.Local {
			c.podsOnUnreachable = true
		}
		isLost := n.verdict == spec.VerdictLost
		// This node's verdict is from an earlier leader, or from before a network outage. Count the
		// node as lost only if it is one of the nodes that caused the current freeze.
		if n.staleVerdict {
			isLost = t.lostAtFreeze[s.Node]
		}
		switch {
		case !n.wasReady():
		case isLost && t.countsAsRecent(s.Node, n, in.Now):
			c.recentlyLost[s.Node] = true
			c.podsOnLost = c.podsOnLost || s.HasPods
			c.readyBefore++
		case n.lastReady >= in.Now-lossWindow:
			c.readyBefore++
		}
	}
	if t.lostAtFreeze != nil {
		c.readyBefore = max(c.readyBefore, t.readyAtFreeze)
	}
	return c
}

// massLoss reports whether many nodes were lost recently, and pods are still waiting to leave them.
func (c *nodeCounts) massLoss() bool {
	return c.podsOnLost && isMassLoss(len(c.recentlyLost), c.readyBefore)
}

// confirmLosses reports whether all recent losses are confirmed. It makes the plan ask more
// witnesses about the unconfirmed ones.
func (t *Tracker) confirmLosses(p *Plan, in *Input, c *nodeCounts) bool {
	ready, remote := countWitnesses(in, func(s *Signals) bool { return !s.CutOffFromNodes })
	if len(remote) == 0 {
		ready, remote = countWitnesses(in, func(*Signals) bool { return true })
	}
	all := true
	for i := range in.Nodes {
		switch s := &in.Nodes[i]; {
		case !c.recentlyLost[s.Node]:
		case s.Local && s.confirmed(ready), !s.Local && s.confirmed(remote):
			p.Poll[s.Node] = min(p.Poll[s.Node], 1) // the node's loss is already confirmed, so ask at most one witness
		default:
			all = false
			p.Poll[s.Node] = max(p.Poll[s.Node], min(c.readyNow, maxWitnesses))
		}
	}
	return all
}

// countWitnesses counts, by zone, the Ready nodes that may be asked to test a lost node. The result
// remote omits the nodes on the coordinator's machine. They share the coordinator's network faults,
// so they cannot confirm the loss of another machine.
func countWitnesses(in *Input, mayWitness func(*Signals) bool) (ready, remote map[string]int) {
	ready, remote = map[string]int{}, map[string]int{}
	for i := range in.Nodes {
		s := &in.Nodes[i]
		if s.state.verdict != spec.VerdictReady || !mayWitness(s) {
			continue
		}
		ready[s.Domain]++
		if !s.Local {
			remote[s.Domain]++
		}
	}
	return ready, remote
}

// isMassLoss reports whether at least three nodes are lost, and more than a third of the total.
func isMassLoss(lost, total int) bool { return lost > 2 && 3*lost > total }

// isIsolated reports whether the coordinator reaches fewer than half of the other machines. Its own
// network may then have failed.
func isIsolated(in *Input) bool { return 2*in.reachable < in.machines }

// Resume unfreezes failover at a user's request, and reports whether it was frozen. Failover then
// cannot freeze for the duration lossWindow. Only nodes that are lost after that period can cause a
// new freeze.
func (t *Tracker) Resume(now time.Duration) bool {
	if t.freezeReason == "" {
		return false
	}
	t.freezeReason = ""
	t.lostAtFreeze = nil
	t.resumedUntil = now + lossWindow
	t.isolated = false
	t.isolatedAt = 0
	return true
}

// countsAsRecent reports whether a lost node counts toward freezing failover. Nodes that caused the
// current freeze always count.
// Other nodes count if they were lost in the last lossWindow. Losses before or shortly after a call
// to Resume do not count.
func (t *Tracker) countsAsRecent(name string, n *node, now time.Duration) bool {
	lostInWindow := n.since >= now-lossWindow && n.since > t.resumedUntil
	return lostInWindow || t.lostAtFreeze[name]
}

// confirmed is like confirmedNow, but remembers a true result until a witness reaches the node.
// Otherwise, a node's loss could become unconfirmed only because different witnesses were asked.
func (s *Signals) confirmed(readyByZone map[string]int) bool {
	n := s.state
	current := s.confirmedNow(readyByZone)
	n.confirmed = (n.confirmed || current) && !slices.ContainsFunc(s.Witnesses, func(w Witness) bool { return !w.Silent() })
	return n.confirmed || current
}

// confirmedNow reports whether there is evidence that the node has failed, rather than the
// coordinator's network. Either of these is enough:
//   - The node's guard answers, or its port refuses the connection. Both show that the network
//     works.
//   - At least half of the possible witnesses cannot reach the node.
//
// The possible witnesses are the Ready nodes in other zones (Signals.Domain), or all Ready nodes if
// no other zone has one. If there are more than maxWitnesses, half of the answers are enough, but
// at least half of maxWitnesses must confirm.
func (s *Signals) confirmedNow(readyByZone map[string]int) bool {
	if s.Guard == GuardRefused || s.Guard.answered() {
		return true
	}
	all := 0
	for _, count := range readyByZone {
		all += count
	}
	others := all - readyByZone[s.Domain]
	confirm, responded := 0, 0
	for i := range s.Witnesses {
		if w := &s.Witnesses[i]; others == 0 || w.Domain != s.Domain {
			responded++
			if w.Silent() {
				confirm++
			}
		}
	}
	if others > 0 {
		all = others
	}
	return all > 0 && 2*confirm >= max(min(all, maxWitnesses), responded)
}
