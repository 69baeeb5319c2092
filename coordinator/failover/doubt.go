package failover

import (
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// doubt tracks whether nodes may be silent only because the coordinator is too busy to hear them.
// While that is possible, the coordinator is "in doubt", and silence alone does not make a node
// Unreachable or Lost (see node.mayBeDelayed).
//
// The coordinator is in doubt until the time in the field until. Three events start a period of
// doubt:
//   - A term begins, so that all agents must reconnect.
//   - The coordinator is starved of CPU time (see observeLag).
//   - More than manyMissing nodes are late at once.
//
// Each node that returns extends the period, because the others are probably on their way too.
// These extensions end maxReconnectWait after the last of the three events.
type doubt struct {
	// at is the time of the previous call of Decide.
	at time.Duration
	// behind measures the coordinator's recent lag. Time with lag is added to it, and time without
	// lag is subtracted. It stays between 0 and twice MaxRenewalAge.
	behind time.Duration
	// began is the last time at which a period of doubt started.
	// until is when the current period ends.
	began, until time.Duration
	// crowded is true while more than manyMissing nodes are late with their lease renewals.
	crowded bool
	// overloaded is true if a lack of CPU time or many late nodes caused the current period of
	// doubt. It is false if the only cause is a leader change.
	overloaded bool
}

// observeLag records the coordinator's lag, and reports whether the coordinator is starved. It is
// starved if it has stalled once for longer than MaxRenewalAge, or if it has lag most of the time.
func (d *doubt) observeLag(in *Input) bool {
	onTime := in.Now - d.at - in.Lag
	d.behind = min(max(0, d.behind-onTime)+in.Lag, 2*MaxRenewalAge)
	d.at = in.Now
	return in.Lag > 0 && d.behind > MaxRenewalAge
}

// update starts or extends the period of doubt, in which nodes may be silent only because the
// coordinator is busy. It reports whether that period includes the current time. The parameter late
// is the number of nodes with late lease renewals. The parameter returned is true if a node has
// returned since the previous call.
func (d *doubt) update(in *Input, late int, returned bool) bool {
	crowded := late > manyMissing
	// If many nodes are late at once, the coordinator may be overloaded, so a period of doubt
	// starts. It starts again whenever a node returns while many are still late. If no node
	// returns, the period must end, because a whole zone may really have failed.
	crowdCounts := crowded && (returned || !d.crowded)
	if in.starved || crowdCounts {
		d.began = in.Now
		d.until = in.Now + MaxRenewalAge + in.grace()
		d.overloaded = true
	}
	if returned && in.Now-d.began < maxReconnectWait {
		d.until = max(d.until, in.Now+in.grace())
	}
	d.crowded = crowded
	d.overloaded = d.overloaded && in.Now < d.until
	return in.Now < d.until
}

// grace returns how long the leader waits for the next node to return, before it assumes that no
// more will. The time grows with the size of the cluster, so it hardly delays the detection of
// failures in a small cluster.
func (in *Input) grace() time.Duration {
	return min(maxReconnectGrace, time.Duration(len(in.Nodes))*reconnectWaitPerNode)
}

// mayBeDelayed reports whether the node may be silent only because it waits for the coordinator.
// Its silence and the expiry of its lease then do not show that it has failed. The result is false
// once the node has been silent for maxReconnectWait. Only the time since the coordinator was last
// starved of CPU time or cut off from most nodes counts toward that limit.
func (n *node) mayBeDelayed(s *Signals, in *Input) bool {
	if n.verdict == spec.VerdictLost || in.Now-max(n.lastSeen, in.impairedAt) >= maxReconnectWait {
		return false
	}
	syncing := s.Resumed && !s.LeaseExpired
	return in.doubt || syncing || n.othersReconnecting(in, in.grace())
}
