package failover

import (
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// observeFleet records the latest observations of all nodes and updates t.isolated. It reports
// whether the coordinator was cut off from most nodes, and has now reached one of them again.
func (t *Tracker) observeFleet(in *Input) (reconnected bool) {
	wasIsolated := t.isolated
	quiet := in.Now-t.lastReconnect >= reconnectWait
	in.starved = t.doubt.observeLag(in)
	late := 0
	returned := false
	for i := range in.Nodes {
		s := &in.Nodes[i]
		n := t.observeNode(s, in)
		s.state = n
		if s.Connected {
			in.connected++
		}
		readyAndAlive := n.verdict == spec.VerdictReady && s.Member != "dead"
		seemsAlive := readyAndAlive || n.reason == spec.CutOff
		if seemsAlive && !s.Retiring && n.reconnected && in.Now-n.lastSeen > overloadAge {
			late++
		}
		settled := n.present(s, in) && !s.Resumed
		if settled && !n.settled {
			returned = true
		}
		n.settled = settled
		inTime := s.OnTime(in.Now)
		if wasIsolated && inTime && n.verdict == spec.VerdictUnreachable {
			reconnected = true
		}
		switch {
		case s.Local:
		case inTime, s.Guard == GuardRefused, s.Guard == GuardAgentDown, s.Guard == GuardNothingLeft:
			in.machines++
			in.reachable++
		case s.Retiring:
		case n.wasReady() && (n.verdict != spec.VerdictLost || t.countsAsRecent(s.Node, n, in.Now)):
			in.machines++
		}
	}
	// If a coordinator on another machine answers, the network to that machine works. Count the
	// machine as reachable, even if its agent has not found this leader yet.
	in.reachable = max(in.reachable, min(in.Coordinators, in.machines))
	t.isolated = in.Now >= t.resumedUntil && isIsolated(in)
	if t.isolated {
		t.isolatedAt = in.Now
	}
	if in.starved {
		t.starvedAt = in.Now
	}
	if reconnected && quiet {
		t.lastReconnect = in.Now
		for i := range in.Nodes {
			if s := &in.Nodes[i]; !s.OnTime(in.Now) {
				s.state.awaitReconnect(in)
			}
		}
	}
	in.doubt = t.doubt.update(in, late, returned)
	in.lastReconnect, in.isolatedAt = t.lastReconnect, t.isolatedAt
	in.impairedAt = max(t.isolatedAt, t.starvedAt)
	return reconnected
}

// observeNode updates the Tracker's state for one node from s, and returns that state. A short lag
// of the coordinator does not count as silence of the node.
func (t *Tracker) observeNode(s *Signals, in *Input) *node {
	n := s.state
	if n == nil || in.Now == t.startedAt { // s may come from an earlier Tracker
		n = t.nodes[s.Node]
	}
	if n == nil {
		// The node is new to this leader. Start with the stored verdict, and measure the node's
		// silence from now.
		n = &node{
			verdict: s.Stored, cause: s.StoredCause, reason: s.StoredReason, notReady: s.StoredNotReady, since: in.Now, wall: in.Wall,
			unreachableSince: in.Now, lastReady: -1, waitStart: in.Now, lastSeen: in.Now, staleVerdict: true,
			partition: s.StoredPartition, partitionTime: s.StoredPartitionTime,
		}
		if !s.StoredSince.IsZero() {
			n.wall = s.StoredSince
		}
		if s.Stored == spec.VerdictPartitioned {
			n.verdict = spec.VerdictReady
			n.cause = ""
			n.notReady = false
		}
		if s.Stored != "" && (s.Stored != spec.VerdictLost || s.StoredFrozen) {
			// Treat the node as recently Ready. If it is lost, it then counts in the decision to
			// freeze failover.
			n.lastReady = in.Now
		}
		if s.StoredFrozen {
			if t.lostAtFreeze == nil {
				t.lostAtFreeze = map[string]bool{}
			}
			t.lostAtFreeze[s.Node] = true
		}
		t.nodes[s.Node] = n
	}
	if s.LastSeen >= n.waitStart && !n.reconnected {
		n.reconnected = true
		t.lastReconnect = in.Now
	}
	n.lastSeen, n.renewed = max(n.lastSeen, s.LastSeen), max(n.renewed, s.LastSeen)
	// Do not count a short lag of the coordinator as silence of the node. Skip this correction if
	// the coordinator is starved of CPU time, because that lag may never end. With the correction,
	// a dead node would then never count as late, and would never be polled.
	if !in.starved && n.verdict == spec.VerdictReady {
		n.lastSeen = min(in.Now, n.lastSeen+in.Lag)
	}
	if in.starved && n.verdict != spec.VerdictAgentDown && !n.graceExpired {
		n.lastSeenRunning = in.Now
	}
	n.member = s.Member
	n.setPartition(s.Partition, in.Wall)
	n.paths = s.Paths
	return n
}

// awaitReconnect gives the node time to reconnect after the coordinator's network has recovered. An
// Unreachable node is treated as Ready during this time.
func (n *node) awaitReconnect(in *Input) {
	n.waitStart = in.Now
	n.lastSeen = in.Now
	n.reconnected = false
	n.staleVerdict = true
	n.lostInOutage = n.verdict == spec.VerdictLost
	if n.verdict == spec.VerdictUnreachable {
		n.verdict = spec.VerdictReady
		n.cause = ""
		n.notReady = false
		n.since = in.Now
		n.wall = in.Wall
	}
}

// awaited reports whether the node has not reconnected yet, and still has time to do so.
func (n *node) awaited(in *Input) bool {
	return !n.reconnected && n.othersReconnecting(in, reconnectWait+time.Duration(len(in.Nodes)-in.connected)*reconnectWaitPerNode)
}

// manyReconnecting reports whether many nodes are missing while others keep reconnecting. Nearly
// all of the missing ones are then healthy. Polling them would take the CPU time that they need to
// come back.
func (t *Tracker) manyReconnecting(in *Input) bool {
	return len(in.Nodes)-in.connected > manyMissing && in.Now-max(t.lastReconnect, t.startedAt) < reconnectGap
}

// othersReconnecting reports whether more nodes are expected to reconnect. It returns false if no
// node has reconnected for the given duration. It also returns false once maxReconnectWait has
// passed since n.waitStart.
func (n *node) othersReconnecting(in *Input, pause time.Duration) bool {
	return in.Now-n.waitStart < maxReconnectWait && in.Now-max(n.waitStart, in.lastReconnect) < pause
}
