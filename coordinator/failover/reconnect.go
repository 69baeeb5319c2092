package failover

import (
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// observeFleet records the signals of all nodes and determines whether the coordinator is isolated, which means that it reaches
// fewer than half of the other machines. It reports whether an isolated coordinator has reached a node again.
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
	if t.isolated || in.LoopLag > MaxRenewalAge { // a long pause of the coordinator also blocks renewals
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

// observeNode records the signals of one node. If the leader loop was delayed, that time does not count against the node.
func (t *Tracker) observeNode(s *Signals, in *Input) *node {
	n := t.nodes[s.Node]
	if n == nil {
		// A new leader starts from the stored verdict, and counts the node's silence from now.
		n = &node{
			verdict: s.Stored, cause: s.StoredCause, notReady: s.StoredNotReady, since: in.Now, wall: in.Wall,
			unreachableSince: in.Now, lastReady: -1, waitStart: in.Now, lastSeen: in.Now, inherited: true,
		}
		if s.Stored != "" && (s.Stored != spec.VerdictLost || s.StoredFrozen) {
			n.lastReady = in.Now // it was Ready recently, so the circuit breaker must count it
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

// awaitReconnect gives a node as much time to reconnect as after a leader change. An Unreachable node counts as Ready during that time.
func (n *node) awaitReconnect(in *Input) {
	n.waitStart, n.lastSeen, n.reconnected, n.inherited = in.Now, in.Now, false, true
	if n.verdict == spec.VerdictUnreachable {
		n.verdict, n.cause, n.notReady, n.since, n.wall = spec.VerdictReady, "", false, in.Now, in.Wall
	}
}

// reconnectGrace returns how much later than usual a renewal may be while other nodes reconnect. The coordinator is busy then,
// and may be slow to read renewals and guard responses. A node that gossip reports as dead gets no grace.
func (n *node) reconnectGrace(s *Signals, in *Input) time.Duration {
	grace := min(maxGrace, time.Duration(len(in.Nodes))*reconnectWaitPerNode)
	if s.Member == "dead" || !n.othersReconnecting(in, grace) {
		return 0
	}
	return grace
}

// othersReconnecting reports whether the fleet is still reconnecting. That is true for the duration pause after the wait began,
// and after each reconnect of a node.
func (n *node) othersReconnecting(in *Input, pause time.Duration) bool {
	return in.Now-n.waitStart < maxReconnectWait && in.Now-max(n.waitStart, in.lastReconnect) < pause
}
