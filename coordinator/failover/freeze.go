package failover

import (
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// decideFreeze either freezes failover, or copies the lost nodes to p.Evacuate. Freezing protects against faults on the
// coordinator's side. If many nodes have really failed, their pods still move, at a limited rate.
//
// A mass loss means that more than a third of the Ready nodes, and at least three, were lost within lossWindow. Failover freezes:
//
//   - after a mass loss that leaves fewer than half of the nodes Ready,
//   - after a mass loss that witnesses have not confirmed,
//   - while the coordinator is isolated (see isIsolated), if an Unreachable node has pods, and
//   - while the coordinator reaches no other machine at all, if any node is lost.
//
// The freeze lasts until enough nodes return, witnesses confirm the loss, or a user resumes failover. It has no timeout, and
// continues under a new leader.
func (t *Tracker) decideFreeze(p *Plan, in *Input, lost map[string]string) {
	recentlyReady, readyNow := 0, 0
	recent := map[string]bool{} // recently lost nodes, including those whose pods have already moved
	recentHavePods, unreachableHavePods := false, false
	for i := range in.Nodes {
		s := &in.Nodes[i]
		n := t.nodes[s.Node]
		if n.verdict == spec.VerdictReady {
			readyNow++
		}
		if n.verdict == spec.VerdictUnreachable && n.notReady && s.HasPods && !s.Local {
			unreachableHavePods = true
		}
		isLost := n.verdict == spec.VerdictLost
		if n.staleVerdict { // the node has no current verdict, so it counts only if it caused the current freeze
			isLost = t.lostAtFreeze[s.Node]
		}
		switch {
		case !n.wasReady():
		case isLost && t.countsAsRecent(s.Node, n, in.Now):
			recent[s.Node] = true
			recentHavePods = recentHavePods || s.HasPods
			recentlyReady++
		case n.lastReady >= in.Now-lossWindow:
			recentlyReady++
		}
	}
	if t.lostAtFreeze != nil {
		recentlyReady = max(recentlyReady, t.readyAtFreeze)
	}
	massLoss := recentHavePods && isMassLoss(len(recent), recentlyReady)
	confirmed := true
	if massLoss {
		for i := range in.Nodes {
			switch s := &in.Nodes[i]; {
			case !recent[s.Node]:
			case t.confirmed(s, in):
				p.Check[s.Node] = min(p.Check[s.Node], 1) // the node's loss is already confirmed, so ask at most one witness
			default:
				confirmed = false
				p.Check[s.Node] = max(p.Check[s.Node], min(readyNow, maxWitnesses))
			}
		}
	}
	t.freezeReason = ""
	switch {
	case in.Now < t.resumedUntil:
	case massLoss && 2*readyNow < recentlyReady:
		t.freezeReason = fmt.Sprintf("%d of %d nodes lost, and this coordinator reaches only %d: its own network may have failed",
			len(recent), recentlyReady, readyNow)
	case massLoss && !confirmed:
		t.freezeReason = fmt.Sprintf("%d of %d nodes lost, and fewer than half of the others confirm it", len(recent), recentlyReady)
	case t.isolated && unreachableHavePods,
		t.isolated && in.reachable == 0 && len(lost) > 0:
		t.freezeReason = fmt.Sprintf("this coordinator reaches %d of %d other machines: its own network may have failed",
			in.reachable, in.machines)
	}
	if t.freezeReason != "" {
		t.lostAtFreeze, t.readyAtFreeze = recent, recentlyReady
		p.Frozen = t.freezeReason
		p.Recheck = min(p.Recheck, in.Now+CheckInterval)
		return
	}
	t.lostAtFreeze = nil
	// Limit the rate of moves if many nodes are lost. massLoss counts only recently lost nodes, so also check the total.
	if massLoss || isMassLoss(len(lost), readyNow+len(lost)) {
		p.MovesPerSecond = max(1, in.SpareCapacity/5)
	}
	p.Evacuate = lost
}

func isMassLoss(lost, total int) bool { return lost > 2 && 3*lost > total }

// isIsolated reports whether the coordinator reaches fewer than half of the other machines. Its own network may then have failed.
func isIsolated(in *Input) bool { return 2*in.reachable < in.machines }

// Resume unfreezes failover at a user's request, and reports whether it was frozen. Failover then cannot freeze for the duration
// lossWindow. Only nodes that are lost after that period can cause a new freeze.
func (t *Tracker) Resume(now time.Duration) bool {
	if t.freezeReason == "" {
		return false
	}
	t.freezeReason, t.lostAtFreeze, t.resumedUntil, t.isolated, t.isolatedAt = "", nil, now+lossWindow, false, 0
	return true
}

// countsAsRecent reports whether a lost node counts toward freezing failover. Nodes that caused the current freeze always count.
// Other nodes count if they were lost in the last lossWindow. Losses before or shortly after a call to Resume do not count.
func (t *Tracker) countsAsRecent(name string, n *node, now time.Duration) bool {
	return t.lostAtFreeze[name] || n.since >= now-lossWindow && n.since > t.resumedUntil
}

// confirmed is like Tracker.confirmedNow, but remembers a true result until a witness reaches the node. Otherwise, a node's loss
// could become unconfirmed only because different witnesses were asked.
func (t *Tracker) confirmed(s *Signals, in *Input) bool {
	n, current := t.nodes[s.Node], t.confirmedNow(s, in)
	n.confirmed = (n.confirmed || current) && !slices.ContainsFunc(s.Witnesses, func(w Witness) bool { return !w.Silent() })
	return n.confirmed || current
}

// confirmedNow reports whether there is evidence that the node has failed, rather than the coordinator's network. Either of these is
// enough:
//   - The node's guard answers, or its port refuses the connection. Both show that the network works.
//   - At least half of the possible witnesses cannot reach the node.
//
// The possible witnesses are the Ready nodes in other zones (Signals.Domain), or all Ready nodes if no other zone has one. If there
// are more than maxWitnesses, half of the answers are enough, but at least half of maxWitnesses must confirm.
func (t *Tracker) confirmedNow(s *Signals, in *Input) bool {
	if s.Guard == GuardRefused || s.Guard.answered() {
		return true
	}
	others, all := 0, 0
	for i := range in.Nodes {
		o := &in.Nodes[i]
		// Nodes on the coordinator's machine share its network faults, so they cannot confirm the loss of another machine.
		if t.nodes[o.Node].verdict != spec.VerdictReady || o.Local && !s.Local {
			continue
		}
		all++
		if o.Domain != s.Domain {
			others++
		}
	}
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
