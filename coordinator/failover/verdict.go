package failover

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// Silent reports whether a node has stopped responding without closing its session. This suggests a
// power or network failure, because an agent that merely restarts would close its session. It is
// false if a poll has reached the node's guard or agent.
func Silent(s *spec.NodeStatus) bool { return s.UnreachableReason == spec.RenewalsLate }

// These causes appear in several verdicts. Alerts quote a cause, so each says what has happened to
// the machine, and not how muster knows.
const (
	causeAgentDown   = "its agent is down, but the machine is up"
	causeNothingLeft = "the machine is up, but no agent or pod is running on it"
	causeStarting    = "its agent is starting"
)

// node is the Tracker's state for one node.
type node struct {
	verdict spec.Verdict
	since   time.Duration
	// wall is the wall-clock time at which the verdict last changed.
	wall time.Time
	// lastSeen is the monotonic time of the last lease renewal. A short lag of the coordinator is
	// added to lastSeen, so that it does not count against the node.
	lastSeen time.Duration
	// renewed is like lastSeen, but is never adjusted. It is zero if this leader has seen no
	// renewal.
	renewed  time.Duration
	cause    string
	reason   spec.UnreachableReason // set by judgeAbsent, and cleared by setVerdict for other verdicts
	notReady bool
	member   string
	// partition and paths are copies from Signals. For a Partitioned node, the field verdict stays
	// Ready, and only the method status returns Partitioned. Such a node still reaches the leader,
	// so it must count as Ready in each decision about other nodes.
	partition string
	paths     *spec.NodePaths
	// partitionTime is the wall-clock time at which partition was set, or zero.
	partitionTime time.Time
	// staleVerdict is true if the verdict is from a previous leader, or from before the
	// coordinator's network recovered. Pods are never moved because of such a verdict.
	staleVerdict bool
	// lostInOutage is true if the node has been Lost since the coordinator's network was down. The
	// verdict may be an effect of that outage, so the node gets as much time to reconnect as the
	// others.
	lostInOutage bool
	// graceExpired is true if the node is Lost because its agent was down for longer than
	// Input.AgentGrace.
	graceExpired bool
	// lastSeenRunning is the last monotonic time at which a poll found the agent running but not
	// renewing its lease. While the coordinator is starved of CPU time, it also advances this time,
	// unless the agent is known to be down.
	lastSeenRunning time.Duration
	// lastSeenDown is the last monotonic time at which a poll found the agent down.
	lastSeenDown time.Duration
	waitStart    time.Duration // when the tracker began to wait for the node to reconnect
	// reconnected is true if the node has renewed its lease since waitStart.
	reconnected bool
	// settled is true if the node was present and had completed its full sync at the last call of
	// Decide.
	settled bool
	// unreachableSince is the monotonic time at which the node stopped being Ready.
	unreachableSince time.Duration
	losses           []time.Duration // the times within flapWindow at which the node was lost while it had pods
	counted          bool            // true if the current outage was already added to n.losses
	flapUntil        time.Duration
	flapPenalty      time.Duration
	lastReady        time.Duration // last monotonic time at which this leader considered the node Ready; -1 if never
	confirmed        bool          // true once the node's loss is confirmed; see Signals.confirmed
}

// wasReady reports whether the node has been Ready under this leader, or is assumed to have been
// Ready shortly before.
func (n *node) wasReady() bool { return n.lastReady >= 0 }

// present reports whether the node has a session and renews on time, apart from the coordinator's
// own lag. For a node that is not Ready, only a real lease renewal counts. n.lastSeen is no proof
// of one, because awaitReconnect also sets that field.
func (n *node) present(s *Signals, in *Input) bool {
	onTimeWithoutLag := s.Connected && n.verdict == spec.VerdictReady && in.Now-n.lastSeen <= s.maxRenewalAge()
	return s.OnTime(in.Now) || onTimeWithoutLag
}

// judge returns the node's verdict and its cause. It handles nodes that renew on time or are still
// expected to reconnect. For all other nodes, it calls judgeAbsent.
func (n *node) judge(s *Signals, in *Input) (spec.Verdict, string) {
	mayRun := s.Guard == GuardUnknown || s.Guard == GuardAgentRuns
	mayReconnect := mayRun && n.awaited(in)
	expected := in.Now-n.lastSeen <= MaxRenewalAge || mayReconnect
	switch {
	case n.present(s, in):
		n.staleVerdict = false
		return spec.VerdictReady, ""
	case n.staleVerdict && n.verdict == spec.VerdictReady && expected:
		return spec.VerdictReady, n.cause // the node still has time to reconnect
	case n.staleVerdict && n.verdict != "" && n.verdict != spec.VerdictReady && s.Guard == GuardUnknown:
		return n.verdict, n.cause // keep the earlier verdict until the guard has been polled
	}
	verdict, cause, known := n.judgeAbsent(s, in)
	if verdict == spec.VerdictUnreachable && n.verdict == spec.VerdictReady && s.Member != "dead" && n.mayBeDelayed(s, in) {
		return spec.VerdictReady, n.cause
	}
	n.staleVerdict = n.staleVerdict && !known
	n.graceExpired = verdict == spec.VerdictAgentDown &&
		in.Now-max(n.lastSeen, n.lastSeenRunning, in.isolatedAt) >= in.AgentGrace && s.RestartGrace == 0
	if n.graceExpired {
		return spec.VerdictLost, "its agent has been down for longer than --agent-grace allows"
	}
	return verdict, cause
}

// judgeAbsent returns the verdict for a node that does not renew its lease. The verdict is based on
// the node's guard, the witnesses and the lease. The result known is false if judgeAbsent has no
// new information and just repeats an earlier Lost or AgentDown verdict.
func (n *node) judgeAbsent(s *Signals, in *Input) (v spec.Verdict, cause string, known bool) {
	reason := spec.SessionDown
	why := "its agent is not connected"
	if s.Connected {
		reason, why = spec.RenewalsLate, "its agent does not answer"
	}
	silent := 0
	domains := map[string]bool{}
	for i := range s.Witnesses {
		w := &s.Witnesses[i]
		switch {
		case w.Guard == GuardAgentDown:
			n.lastSeenDown = in.Now
			return spec.VerdictAgentDown, causeAgentDown, true
		case w.Guard == GuardNothingLeft:
			return spec.VerdictLost, causeNothingLeft, true
		case w.Silent():
			silent++
			domains[w.Domain] = true
		}
	}
	cutOff := s.Guard == GuardAgentRuns || slices.ContainsFunc(s.Witnesses, func(w Witness) bool { return !w.Silent() })
	allSilent := s.Responded > 0 && silent >= s.Responded
	witnessed := len(domains) >= 2 || allSilent
	delayed := n.mayBeDelayed(s, in)
	// If the node is on the coordinator's machine, the same overload may keep its guard from
	// answering.
	sharesOverload := delayed && s.Local
	// The guard is a small process that outlives the agent. If the machine was still running when
	// the agent exited, a guard that does not respond is probably behind a firewall. The machine is
	// probably not lost.
	silentAfterExit := s.AgentExited && s.Guard == GuardSilent && !cutOff && n.verdict != spec.VerdictLost
	hasGrace := s.RestartGrace > 0 || in.Now-n.lastSeen < in.AgentGrace
	awaitsAgent := s.AgentExited || n.verdict == spec.VerdictAgentDown
	starting := cutOff && n.lastSeenDown > 0 && in.Now-n.lastSeenDown < reconnectWait
	switch {
	case s.Guard == GuardAgentDown:
		n.lastSeenDown = in.Now
		return spec.VerdictAgentDown, causeAgentDown, true
	case s.Guard == GuardNothingLeft:
		return spec.VerdictLost, causeNothingLeft, true
	case s.Guard == GuardRefused:
		return spec.VerdictLost, "the machine is up, but muster is not running on it", true
	case s.OtherBoot && awaitsAgent && !cutOff:
		// The new owner of a dead machine's address resets its session, which looks like an exit of
		// the agent. No pod is left to wait for.
		return spec.VerdictLost, "the machine has rebooted, or another one has its address", true
	case silentAfterExit && hasGrace && n.lastSeenDown > n.lastSeen:
		// The node's guard process does not respond now, but it has responded since the agent
		// exited. So no firewall blocks it, and the machine may really be off. The verdict
		// Unreachable leaves the pods on the node, but takes them out of their Services.
		n.reason = reason
		return spec.VerdictUnreachable, "its agent is down, and the machine no longer answers", true
	case silentAfterExit && hasGrace:
		return spec.VerdictAgentDown, "its agent has stopped, and the machine is off or behind a firewall", true
	case !cutOff && s.Guard == GuardSilent && witnessed && !sharesOverload && !s.SilenceIsVoid:
		return spec.VerdictLost, n.describeSilence(s.Node, silent, in.Wall), true
	case s.LeaseExpired && !delayed && s.Guard != GuardUnknown && in.Now-in.impairedAt >= in.LeaseTTL+reconnectWait:
		if starting && (n.verdict != spec.VerdictLost || n.graceExpired) {
			// The lease has expired while the agent was down. The agent is starting again, so do
			// not declare the node Lost.
			return spec.VerdictAgentDown, causeStarting, true
		}
		return spec.VerdictLost, why + ", and its lease has expired", true
	case starting && n.verdict == spec.VerdictAgentDown:
		n.lastSeenRunning = in.Now
		return spec.VerdictAgentDown, causeStarting, true
	case cutOff:
		n.lastSeenRunning, n.reason = in.Now, spec.CutOff
		return spec.VerdictUnreachable, "it is running, but cut off from the coordinator", true
	}
	switch { // without new information, a node that is Lost or AgentDown does not recover
	case n.graceExpired:
		return spec.VerdictAgentDown, "its agent was down when the machine last answered", true
	case n.verdict == spec.VerdictLost, n.verdict == spec.VerdictAgentDown && !silentAfterExit:
		return n.verdict, n.cause, false
	}
	n.reason = reason
	return spec.VerdictUnreachable, why, true
}

// describeSilence returns the cause for a node that answers neither the coordinator nor the given
// number of witnesses. A node gets that verdict within seconds, so the verdict's time is exact
// enough. A new leader knows that time too.
func (n *node) describeSilence(name string, witnesses int, now time.Time) string {
	since := now
	if n.verdict == spec.VerdictLost {
		since = n.wall
	}
	cause := name + " has not answered since " + spec.FormatMinute(since)
	if witnesses > 0 {
		cause += ", and other nodes can't reach it either"
	}
	return cause
}

// needsWrite reports whether the stored status is out of date. That may also be the result of an
// earlier write that has failed. To save writes, a change of only the cause is usually not stored.
// It is stored only if the node renews its lease, or if the UnreachableReason changes to or from
// CutOff.
func needsWrite(status *spec.NodeStatus, s *Signals) bool {
	newCause := status.Verdict.Renews() && s.StoredCause != status.Cause
	newReason := (s.StoredReason == spec.CutOff) != (status.UnreachableReason == spec.CutOff)
	newConnectivity := s.StoredPartition != status.Partition || !s.StoredPaths.Equal(status.Paths)
	return s.Stored != status.Verdict || s.StoredNotReady != status.PodsNotReady || newCause || newReason || newConnectivity
}

// setVerdict records a verdict and reports whether it has changed. It also counts how often the
// node was lost, to detect flapping.
func (n *node) setVerdict(v spec.Verdict, cause string, s *Signals, in *Input) bool {
	if v == spec.VerdictReady {
		n.lastReady = in.Now
		if n.counted && len(n.losses) >= flapCount {
			n.flapUntil = in.Now + n.flapPenalty
		}
		n.counted = false
	}
	if v != spec.VerdictUnreachable {
		n.reason = ""
	}
	if v != spec.VerdictLost {
		n.confirmed, n.lostInOutage = false, false
	}
	if v == n.verdict {
		n.cause = cause
		return false
	}
	if n.verdict == spec.VerdictReady || n.verdict == "" {
		n.unreachableSince = in.Now
	}
	if v == spec.VerdictLost && s.HasPods && !n.counted {
		n.counted = true
		n.losses = append(slices.DeleteFunc(n.losses, func(at time.Duration) bool { return in.Now-at > flapWindow }), in.Now)
		if len(n.losses) < flapCount {
			n.flapPenalty = 0
		} else {
			n.flapPenalty = min(max(minFlapPenalty, 2*n.flapPenalty), maxFlapPenalty)
			n.flapUntil = in.Now + n.flapPenalty
		}
	}
	n.verdict = v
	n.cause = cause
	n.since = in.Now
	n.wall = in.Wall
	return true
}

// setPartition records the evidence for the verdict Partitioned, or "".
func (n *node) setPartition(evidence string, wall time.Time) {
	if evidence == n.partition {
		return
	}
	n.partition = evidence
	n.partitionTime = time.Time{}
	if evidence != "" {
		n.partitionTime = wall
	}
	if n.verdict == spec.VerdictReady {
		n.wall = wall
	}
}

func (n *node) notReadyNow(now time.Duration) bool {
	switch n.verdict {
	case spec.VerdictLost:
		return true
	case spec.VerdictUnreachable:
		return n.notReady || now-n.unreachableSince >= NotReadyAfter
	}
	return false
}

func (n *node) status() spec.NodeStatus {
	status := spec.NodeStatus{
		Verdict: n.verdict, Since: n.wall, Cause: n.cause, UnreachableReason: n.reason, Member: n.member, Paths: n.paths,
		PodsNotReady: n.notReady || n.partition != "", Partition: n.partition, PartitionTime: n.partitionTime,
	}
	if n.verdict == spec.VerdictReady && n.partition != "" {
		status.Verdict = spec.VerdictPartitioned
		status.Cause = n.partition
	}
	return status
}

// certainlyLost reports whether this leader has found the node Lost, and no longer expects it to
// reconnect.
func (n *node) certainlyLost(in *Input) bool {
	mayStillReconnect := n.lostInOutage && n.awaited(in)
	return n.verdict == spec.VerdictLost && !n.staleVerdict && !mayStillReconnect
}

// evacuationCause returns why pods may move off the node, or "" if they must stay.
func (n *node) evacuationCause(s *Signals, in *Input) string {
	switch {
	case !s.HasPods || !n.certainlyLost(in):
		return ""
	case n.graceExpired:
		return string(spec.VerdictAgentDown)
	}
	return string(spec.VerdictLost)
}
