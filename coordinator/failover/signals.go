package failover

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// GuardResult is the result of contacting a node's guard. The guard is a small process that
// outlives the agent, and reports whether the agent and the pods still run.
type GuardResult uint8

// These are the possible results of contacting a guard. The method GuardResult.answered depends on
// their order.
const (
	// GuardUnknown means that the guard has not been contacted yet.
	GuardUnknown GuardResult = iota
	// GuardSilent means that no valid response arrived in time.
	GuardSilent
	// GuardRefused means that the connection was refused twice. The machine is up, but muster no
	// longer runs on it.
	GuardRefused
	// GuardAgentRuns means that the agent process is running.
	GuardAgentRuns
	// GuardAgentDown means that the agent is dead or stopped, but at least one pod supervisor is
	// running.
	GuardAgentDown
	// GuardNothingLeft means that neither the agent nor any pod supervisor is running.
	GuardNothingLeft
)

// GuardResultOf returns the result for the guard in a report. If another machine has answered at
// the node's address, the result is GuardSilent, because that answer says nothing about this node.
func GuardResultOf(r *spec.NodePathReport) GuardResult {
	switch {
	case r.Guard == spec.PathRefused:
		return GuardRefused
	case !r.Guard.Reached():
		return GuardSilent
	case r.AgentRuns:
		return GuardAgentRuns
	case r.PodsRun:
		return GuardAgentDown
	}
	return GuardNothingLeft
}

// answered reports whether the guard sent a valid response.
func (g GuardResult) answered() bool { return g >= GuardAgentRuns }

// Witness is the report of another node that has polled a node for the leader.
type Witness struct {
	Member, Domain string
	// Guard is the result of the witness's attempt to contact the node's guard.
	Guard GuardResult
	// AgentAnswered is true if the node's agent answered the witness's gossip ping, over UDP or
	// TCP.
	AgentAnswered bool
	// PodsReachable is true if the node answered on the path to its pods. It has no effect on the
	// verdict.
	PodsReachable bool
	// At is when the report arrived, on the clock of Input.Now.
	At time.Duration
}

// Reusable reports whether this report can be used instead of asking the witness again. That is the
// case if the report is recent and the witness could not reach the node.
func (w *Witness) Reusable(now time.Duration) bool { return w.Silent() && now-w.At < AskAgainAfter }

// Expired reports whether the witness's answer is too old to be used.
func (w *Witness) Expired(now time.Duration) bool { return now-w.At >= AskAgainAfter*3/2 }

// Silent reports whether the witness reached neither the agent nor the guard.
func (w *Witness) Silent() bool { return !w.AgentAnswered && !w.Guard.answered() }

// Signals is everything that the leader currently knows about the health of one node.
type Signals struct {
	Node, Domain string
	// Local is true if the node runs on the coordinator's machine. If such a node stops responding,
	// the cause cannot be a network fault.
	Local bool
	// Connected is true while the node has a session.
	Connected bool
	// Resumed is true while the node returns after a leader change. It is set when the node renews
	// the lease of its old session, and cleared when the node has completed its full sync. The node
	// does not renew its lease during that sync.
	Resumed bool
	// LastSeen is when the node last renewed its lease, on the clock of Input.Now. It is zero if
	// the node has not renewed since the coordinator started.
	LastSeen time.Duration
	// RoundTrip is the smallest recent round trip between the leader and the node, or 0 if it is
	// unknown.
	RoundTrip time.Duration
	// RestartGrace is the time that the agent has left to finish a planned restart. The agent
	// announces the expected downtime before it stops.
	RestartGrace time.Duration
	// AgentExited is true if the agent has announced a restart, or if its machine has closed the
	// session. Both show that the machine was still running when the session ended. After a loss of
	// power, neither would happen.
	AgentExited bool
	// Retiring is true if the node is ephemeral and has announced its shutdown. Its silence then
	// says nothing about the coordinator's network, so it never counts toward a freeze.
	Retiring bool
	// Member is the node's gossip state: "alive", "dead", "left", or empty if unknown.
	Member string
	// Guard is the result of the leader's own attempt to contact the node's guard. It is reset to
	// GuardUnknown when the node is Ready.
	Guard GuardResult
	// OtherBoot is true if a guard with another boot ID has answered the leader at the node's
	// address. Guard is then GuardSilent.
	OtherBoot bool
	// Witnesses contains the latest report of each other node that has tested this node since it
	// was last Ready.
	Witnesses []Witness
	// Responded is the number of witnesses that responded in the last completed poll, or -1 if no
	// poll has completed.
	Responded int
	// SilenceIsVoid is true if the network paths that a poll uses were already blocked while the
	// node was healthy. A poll without a response then does not show that the machine is down.
	SilenceIsVoid bool
	// CutOffFromNodes is true if most other nodes fail to reach the node. The leader relies on such
	// a node to test other nodes only if no better node is available.
	CutOffFromNodes bool
	// Partition describes which other nodes can't reach this node, or is "". If it is set, a node
	// that would otherwise be Ready gets the verdict Partitioned.
	Partition string
	// Paths contains the results of the tests of the network paths to the node. Decide copies it to
	// NodeStatus.Paths.
	Paths *spec.NodePaths
	// HasPods is true if an unfinished pod is bound to the node. The caller does not need to set it
	// if OnTime returns true.
	HasPods bool
	// LeaseExpired is true if the lease TTL and the safety margin have passed since the last
	// acknowledged renewal.
	LeaseExpired bool
	// Stored is the node's verdict in the store. Decide compares its results with this field and
	// the following ones, to see whether the node's status must be written. A new leader also uses
	// these fields as its initial state.
	Stored spec.Verdict
	// StoredCause is NodeStatus.Cause in the store.
	StoredCause string
	// StoredReason is NodeStatus.UnreachableReason in the store.
	StoredReason spec.UnreachableReason
	// StoredNotReady is the stored value of NodeStatus.PodsNotReady.
	StoredNotReady bool
	// StoredFrozen is NodeStatus.Frozen in the store.
	StoredFrozen bool
	// StoredSince is NodeStatus.Since in the store.
	StoredSince time.Time
	// StoredPartition is NodeStatus.Partition in the store.
	// StoredPartitionTime is NodeStatus.PartitionTime in the store.
	StoredPartition     string
	StoredPartitionTime time.Time
	// StoredPaths is NodeStatus.Paths in the store.
	StoredPaths *spec.NodePaths

	// state is the Tracker's state for this node. Tracker.observeFleet sets it, to save map
	// lookups. Because of this field, a caller may reuse a Signals value only for the same node.
	state *node
}

// OnTime reports whether the node is connected and has renewed its lease recently. Such a node is
// Ready or Partitioned.
func (s *Signals) OnTime(now time.Duration) bool {
	return s.Connected && s.LastSeen > 0 && now-s.LastSeen <= s.maxRenewalAge()
}

func (s *Signals) maxRenewalAge() time.Duration {
	return MaxRenewalAge + spec.RenewalDelay(s.RoundTrip)
}

// MachineSilent reports whether the node's machine answers neither the leader nor any witness. It
// is false until a witness has tried, and if a firewall explains the silence.
func (s *Signals) MachineSilent() bool {
	answered := slices.ContainsFunc(s.Witnesses, func(w Witness) bool { return !w.Silent() || w.Guard == GuardRefused || w.PodsReachable })
	return s.Guard == GuardSilent && len(s.Witnesses) > 0 && !answered && !s.SilenceIsVoid
}

// ServesNothing reports whether the polls show that no pod on the node can serve a client.
func (s *Signals) ServesNothing() bool { return s.Guard == GuardNothingLeft || s.MachineSilent() }
