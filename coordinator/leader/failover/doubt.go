package failover

import (
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// doubt tracks whether the silence of nodes may be the coordinator's own fault. Doubt begins with a term, when the coordinator is
// starved, and when many nodes are late at once. It lasts while nodes keep returning.
type doubt struct {
	// at is the time of the previous call of Decide.
	at time.Duration
	// behind grows while the coordinator is late, and shrinks equally fast while it is on time.
	behind time.Duration
	// began is the last time at which there was a cause for doubt.
	began, until time.Duration
	// crowded is true while many nodes are late.
	crowded bool
	// overloaded is true if the current doubt has another cause than the start of the term.
	overloaded bool
}

// observeLag reports whether the coordinator is starved: it has stalled for longer than a node may be silent, or is late most of the time.
func (d *doubt) observeLag(in *Input) bool {
	onTime := in.Now - d.at - in.Lag
	d.behind = min(max(0, d.behind-onTime)+in.Lag, 2*MaxRenewalAge)
	d.at = in.Now
	return in.Lag > 0 && d.behind > MaxRenewalAge
}

// update reports whether the coordinator doubts itself, given the number of late nodes and whether a node has just returned.
func (d *doubt) update(in *Input, late int, returned bool) bool {
	crowded := late > manyMissing
	// A crowd from which no node returns counts only once, because it may be a zone that has really failed.
	if in.starved || crowded && (returned || !d.crowded) {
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

// grace is the longest pause between the returns of two nodes while the fleet still recovers.
func (in *Input) grace() time.Duration {
	return min(maxReconnectGrace, time.Duration(len(in.Nodes))*reconnectWaitPerNode)
}

// excused reports whether the node may be waiting for the coordinator. Its silence and the expiry of its lease then prove nothing.
// Only a starved or isolated coordinator excuses a node for longer than maxReconnectWait.
func (n *node) excused(s *Signals, in *Input) bool {
	if n.verdict == spec.VerdictLost || in.Now-max(n.lastSeen, in.impairedAt) >= maxReconnectWait {
		return false
	}
	return in.doubt || s.Resumed && !s.LeaseExpired || n.othersReconnecting(in, in.grace())
}
