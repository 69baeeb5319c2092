package failover

import (
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// GuardResult is the result of contacting a node's guard process.
type GuardResult uint8

// The results of contacting a guard. GuardResult.answered depends on their order.
const (
	// GuardUnknown means that the guard has not been contacted yet.
	GuardUnknown GuardResult = iota
	// GuardSilent means that no valid response arrived in time.
	GuardSilent
	// GuardRefused means that the connection was refused twice. The machine is up, but muster no longer runs on it.
	GuardRefused
	// GuardAgentRuns means that the agent process is running.
	GuardAgentRuns
	// GuardAgentDown means that the agent is dead or stopped, but at least one pod supervisor is running.
	GuardAgentDown
	// GuardNothingLeft means that neither the agent nor any pod supervisor is running.
	GuardNothingLeft
)

// answered reports whether the guard sent a valid response.
func (g GuardResult) answered() bool { return g >= GuardAgentRuns }

// Witness is the report of another gossip member that tried to reach a node on the leader's behalf.
type Witness struct {
	Member, Domain string
	// Guard is the member's result for the node's guard. AgentAnswered is true if the node's agent answered a gossip ping.
	Guard         GuardResult
	AgentAnswered bool
	// At is when the report arrived.
	At time.Duration
}

// Reusable reports whether the witness confirmed the node's silence so recently that it need not be asked again.
func (w *Witness) Reusable(now time.Duration) bool { return w.Silent() && now-w.At < AnswerTTL }

// Expired reports whether the report is too old to count.
func (w *Witness) Expired(now time.Duration) bool { return now-w.At >= AnswerTTL*3/2 }

// Silent reports whether the witness reached neither the agent nor the guard.
func (w *Witness) Silent() bool { return !w.AgentAnswered && !w.Guard.answered() }

// Signals is everything that the leader currently knows about the health of one node.
type Signals struct {
	Node, Domain string
	// Local is true if the node runs on the coordinator's machine, so a network fault cannot explain its silence.
	Local bool
	// Connected is true while the node has a session. LastSeen is the time of its last renewal, or zero if there was none in this run.
	Connected bool
	LastSeen  time.Duration
	// RestartGrace is the rest of the downtime that the agent announced before a planned restart.
	RestartGrace time.Duration
	// Member is the node's gossip state: "alive", "dead", "left", or empty if unknown.
	Member string
	// Guard is the result of the leader's own check. It is reset to GuardUnknown when the node is Ready.
	Guard GuardResult
	// Witnesses contains the latest report of each member since the node was last Ready.
	Witnesses []Witness
	// Responded is the number of witnesses that responded in the last completed check, or -1 if no check has completed.
	Responded int
	// HasPods is true if an unfinished pod is bound to the node. The caller may leave it unset if the node is OnTime.
	HasPods bool
	// LeaseExpired is true if the lease TTL and the safety margin have passed since the last acknowledged renewal.
	LeaseExpired bool
	// The Stored fields mirror the node's status in the store. They show whether a write is needed, and let a new leader continue
	// from the state of the previous one.
	Stored                       spec.Verdict
	StoredCause                  string
	StoredNotReady, StoredFrozen bool
}

// OnTime reports whether the node is connected and has renewed its lease recently. Such a node is always Ready.
func (s *Signals) OnTime(now time.Duration) bool {
	return s.Connected && s.LastSeen > 0 && now-s.LastSeen <= MaxRenewalAge
}
