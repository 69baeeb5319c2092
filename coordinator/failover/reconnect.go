package failover

import (
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// observeFleet records the signals of all nodes and determines whether the coordinator is isolated. A coordinator is isolated if
// it reaches fewer than half of the other machines. The result is true if the coordinator was isolated and has now reached a node
// again.
func (t *Tracker) observeFleet(in *Input) (reconnected bool) {
	wasIsolated, quiet := t.isolated, in.Now-t.lastReconnect >= reconnectWait
	for i := range in.Nodes {
		s := &in.Nodes[i]
		n := t.observeNode(s, in)
		if s.Connected {
			in.connected++
		}
		inTime := s.OnTime(in.Now)
		reconnected = reconnected || wasIsolated && inTime && n.verdict == spec.VerdictUnreachable
		switch {
		case s.Local:
		case inTime, s.Guard == GuardRefused, s.Guard == GuardAgentDown, s.Guard == GuardNothingLeft:
			in.machines++
			in.reachable++
		case n.lastReady >= 0 && (n.verdict != spec.VerdictLost || t.countsAsRecent(s.Node, n, in.Now)):
			in.machines++
		}
	}
	t.isolated = in.Now >= t.resumedUntil && 2*in.reachable < in.machines
	// Treat a long pause of the coordinator like a failure of its network. In both cases, healthy nodes cannot renew their leases.
	if t.isolated || in.LoopLag > MaxRenewalAge {
		t.isolatedAt = in.Now
	}
	if reconnected && quiet {
		t.lastReconnect = in.Now
		for i := range in.Nodes {
			if s := &in.Nodes[i]; !s.OnTime(in.Now) {
				t.nodes[s.Node].awaitReconnect(in)
			}
		}
	}
	in.lastReconnect, in.isolatedAt = t.lastReconnect, t.isolatedAt
	return reconnected
}

// observeNode updates the Tracker's state for one node from s, and returns that state. A delay of the leader loop does not count
// as silence of the node.
func (t *Tracker) observeNode(s *Signals, in *Input) *node {
	n := t.nodes[s.Node]
	if n == nil {
		// This leader sees the node for the first time. Start with the stored verdict, and treat the node as if it had just been seen.
		n = &node{
			verdict: s.Stored, cause: s.StoredCause, notReady: s.StoredNotReady, since: in.Now, wall: in.Wall,
			unreachableSince: in.Now, lastReady: -1, waitStart: in.Now, lastSeen: in.Now, inherited: true,
		}
		if s.Stored != "" && (s.Stored != spec.VerdictLost || s.StoredFrozen) {
			n.lastReady = in.Now // treat the node as recently Ready, so that its loss counts toward freezing failover
		}
		if s.StoredFrozen {
			if t.frozenFor == nil {
				t.frozenFor = map[string]bool{}
			}
			t.frozenFor[s.Node] = true
		}
		t.nodes[s.Node] = n
	}
	if s.LastSeen >= n.waitStart && !n.reconnected {
		n.reconnected, t.lastReconnect = true, in.Now
	}
	n.lastSeen = max(n.lastSeen, s.LastSeen)
	if in.LoopLag > MaxLoopLag {
		n.lastSeen = min(in.Now, n.lastSeen+in.LoopLag)
	}
	n.member = s.Member
	return n
}

// awaitReconnect gives the node time to reconnect after the coordinator's network has recovered. An Unreachable node is treated
// as Ready during this time.
func (n *node) awaitReconnect(in *Input) {
	n.waitStart, n.lastSeen, n.reconnected, n.inherited = in.Now, in.Now, false, true
	if n.verdict == spec.VerdictUnreachable {
		n.verdict, n.cause, n.notReady, n.since, n.wall = spec.VerdictReady, "", false, in.Now, in.Wall
	}
}

// reconnectGrace returns the extra time that a node gets for its lease renewals while other nodes reconnect. The coordinator is
// busy during that period, so it may be slow to read renewals and guard responses. The result is 0 if gossip reports the node as
// dead.
func (n *node) reconnectGrace(s *Signals, in *Input) time.Duration {
	grace := min(maxGrace, time.Duration(len(in.Nodes))*reconnectWaitPerNode)
	if s.Member == "dead" || !n.othersReconnecting(in, grace) {
		return 0
	}
	return grace
}

// othersReconnecting reports whether more nodes are expected to reconnect. That ends when no node has reconnected for the given
// duration, or maxReconnectWait after n.waitStart.
func (n *node) othersReconnecting(in *Input, pause time.Duration) bool {
	return in.Now-n.waitStart < maxReconnectWait && in.Now-max(n.waitStart, in.lastReconnect) < pause
}
