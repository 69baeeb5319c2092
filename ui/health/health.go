// Package health decides what the page says about a target, a node, a pod or a coordinator: how
// much attention it needs, its status, and the evidence. A [Headline] puts many such states into
// one sentence. The package makes no calls, and has no clock.
package health

import (
	"cmp"

	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/scalein"
	"github.com/musterhq/muster/internal/model/wire"
)

// Level says how much attention something needs. Its name is a class in the style sheet, which
// gives it a colour and a shape.
type Level int

// These are the levels, from the lowest to the highest.
const (
	OK      Level = iota
	Neutral       // starting or finishing, such as a new pod
	Paused        // under maintenance; only the public page uses it
	Unknown       // this level and all higher ones count as problems
	Warning
	Failing
)

func (l Level) String() string {
	return [...]string{"ok", "neutral", "paused", "unknown", "warning", "failing"}[l]
}

// Passes reports whether an attempt or a vote with this level has succeeded, perhaps with a
// warning.
func (l Level) Passes() bool { return l == OK || l == Warning }

// State is what the page says about a target, a node, a pod or a coordinator.
type State struct {
	Level Level
	// Word is the status as the command line prints it. Reason is the evidence for that status.
	Word, Reason string
	// Until is the end of a pause.
	Since, Until *timestamppb.Timestamp
	// Claim describes a problem in the headline, such as "is down".
	Claim string
}

// IsProblem reports whether the state needs attention.
func (s State) IsProblem() bool { return s.Level >= Unknown }

// OfVerdict returns the state for the verdict of a check or a target. A paused one is never
// failing.
func OfVerdict(v musterv1.CheckVerdict, isPaused bool) State {
	s := State{Level: Unknown, Word: display.CheckVerdict(v), Claim: "has no verdict"}
	switch v {
	case musterv1.CheckVerdict_CHECK_VERDICT_UP:
		s.Level = OK
	case musterv1.CheckVerdict_CHECK_VERDICT_WARNING:
		s.Level, s.Claim = Warning, "has a warning"
	case musterv1.CheckVerdict_CHECK_VERDICT_DOWN:
		s.Level, s.Claim = Failing, "is down"
	}
	if isPaused {
		s.Level = min(s.Level, Unknown)
		s.Word += ", paused"
		s.Claim = "is paused"
	}
	return s
}

// OfTarget returns the state of a target. A flapping target has at least a warning.
func OfTarget(t *musterv1.CheckTarget) State {
	if t.GetReason() == musterv1.CheckReason_CHECK_REASON_NO_NODES && t.GetMessage() == scalein.TargetMessage {
		return State{Level: Neutral, Word: scalein.Status, Reason: t.GetMessage(), Since: t.GetSince()}
	}
	s := OfVerdict(t.GetVerdict(), t.GetPaused())
	s.Since, s.Until = t.GetSince(), t.GetPausedUntil()
	if s.Level != OK {
		s.Reason = display.TargetSummary(t)
	}
	if t.GetFlapping() && !t.GetPaused() {
		s.Word += ", flapping"
		if s.Level == OK {
			s.Level = Warning
			s.Claim = "is flapping"
			s.Reason = "it has become bad at least three times in 20 minutes"
		}
	}
	return s
}

// VoteLevel returns the level of a vote. A missing vote is Unknown.
func VoteLevel(v musterv1.Vote) Level {
	switch v {
	case musterv1.Vote_VOTE_PASS:
		return OK
	case musterv1.Vote_VOTE_WARN:
		return Warning
	case musterv1.Vote_VOTE_FAIL:
		return Failing
	}
	return Unknown
}

// OfVote returns the state of one node's vote.
func OfVote(v *musterv1.NodeVote) State {
	s := State{Level: VoteLevel(v.GetVote()), Word: wire.Text(v.GetVote()), Reason: display.CheckAttempt(v.GetCause()), Since: v.GetSince()}
	switch {
	case s.Level == Unknown:
		s.Word, s.Reason = "No vote", v.GetMissing()
	case s.Level == OK && !v.GetCause().GetRedirected():
		// A pass needs no explanation, unless another URL has given it.
		s.Reason = ""
	}
	return s
}

// IsRecovering reports whether a target has its warning only for failures that have stopped.
func IsRecovering(t *musterv1.CheckTarget) bool {
	return t.GetReason() == musterv1.CheckReason_CHECK_REASON_FLAKY && t.GetFailureRatio() == 0
}

// OutcomeLevel returns the level of an attempt. One that could not run is Unknown.
func OutcomeLevel(o musterv1.ProbeOutcome) Level {
	switch o {
	case musterv1.ProbeOutcome_PROBE_OUTCOME_SUCCESS:
		return OK
	case musterv1.ProbeOutcome_PROBE_OUTCOME_WARNING:
		return Warning
	case musterv1.ProbeOutcome_PROBE_OUTCOME_FAILURE:
		return Failing
	}
	return Unknown
}

// OfProbe returns the state of a container's probe.
func OfProbe(p *musterv1.ProbeState) State {
	s := State{Level: Unknown, Word: display.ProbeVerdict(p), Reason: display.ProbeLast(p), Since: p.GetSince()}
	switch {
	case p.GetStale():
	case p.GetVerdict() == musterv1.ProbeResult_PROBE_RESULT_SUCCESS:
		s.Level = OK
	case p.GetVerdict() == musterv1.ProbeResult_PROBE_RESULT_FAILURE:
		s.Level = Failing
	}
	if p.GetLast() == nil && p.GetErroredReason() == "" {
		s.Reason = "no attempt yet"
	}
	return s
}

// ClaimBlocked is the headline's text for a node whose only problem is the condition
// NetworkBlocked.
const ClaimBlocked = "has a blocked network path"

// IsRetired reports whether the coordinator says that an ephemeral node has shut down.
func IsRetired(n *musterv1.Node) bool { return n.GetStatus().GetCause() == scalein.Cause }

// OfNode returns the state of a node.
func OfNode(n *musterv1.Node) State {
	if IsRetired(n) {
		return State{Level: Neutral, Word: scalein.Status, Reason: scalein.Cause, Since: n.GetStatus().GetSince()}
	}
	s := State{Level: Failing, Word: display.NodeStatus(n), Reason: display.NodeCause(n), Since: n.GetStatus().GetSince()}
	switch info := n.GetInfo(); n.GetStatus().GetVerdict() {
	case musterv1.NodeVerdict_NODE_VERDICT_LOST:
		s.Claim = "is lost"
	case musterv1.NodeVerdict_NODE_VERDICT_UNREACHABLE:
		s.Claim = "is unreachable"
	case musterv1.NodeVerdict_NODE_VERDICT_AGENT_DOWN:
		s.Claim = "has no agent"
	case musterv1.NodeVerdict_NODE_VERDICT_PARTITIONED:
		s.Claim = "is partitioned"
	case musterv1.NodeVerdict_NODE_VERDICT_READY:
		s.Level = OK
		s.Reason = cmp.Or(info.GetCannotStart(), info.GetNetworkUnavailable())
		if s.Reason != "" {
			s.Level = Warning
			s.Claim = "can't start pods"
			s.Since = nil
		} else if why := display.NetworkBlocked(n); why != "" {
			s.Level = Warning
			s.Reason = why
			s.Claim = ClaimBlocked
			s.Since = nil
		}
	default:
		s.Level, s.Claim = Unknown, "has no verdict"
	}
	return s
}

// OfCoordinator returns the state of a coordinator.
func OfCoordinator(c *musterv1.Coordinator) State {
	s := State{Word: wire.Text(c.GetRole()), Reason: c.GetMessage()}
	if !c.GetReachable() {
		s.Level = Failing
		s.Word = "Unreachable"
		s.Claim = "is unreachable"
	} else if s.Reason != "" {
		s.Level, s.Claim = Warning, "has a warning"
	}
	return s
}
