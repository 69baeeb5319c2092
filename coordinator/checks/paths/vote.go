package paths

import (
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// Vote is one node's vote for a target.
type Vote struct {
	Node string
	// CanTrace means that the node traces on request.
	CanTrace bool
	// Vote is the node's result, or VoteMissing if that result does not count. Since is when the
	// node began to report its current result.
	Vote  check.Vote
	Since time.Time
	// Cause is the latest attempt that agrees with the vote. It may be nil only for VoteMissing.
	Cause *check.Attempt
	// Evidence is the only field that Tracker.Update changes. The caller keeps it for the next
	// call.
	Evidence Evidence
}

// Evidence is a vote's trace, and the path that the vote shows. The zero value has neither.
type Evidence struct {
	trace *trace
	// path may come from an earlier trace; see Vote.pathToShow. It is nil if trace is nil.
	path *check.Path
}

// Restore returns the evidence for a path from the store.
func Restore(path *check.Path) Evidence {
	return Evidence{trace: &trace{state: restored, started: path.Time, path: path}, path: path}
}

// Path returns the path that the vote shows, or nil. The result must not be modified.
func (e Evidence) Path() *check.Path { return e.path }

// Running reports whether the vote waits for the response to a trace.
func (e Evidence) Running() bool { return e.trace != nil && e.trace.state == running }

func (v *Vote) passes() bool { return v.Vote == check.VotePass || v.Vote == check.VoteWarn }
func (v *Vote) fails() bool  { return v.Vote == check.VoteFail }

// pathToShow returns the path that users see for the vote. That is usually the path of the vote's
// trace. The comments below describe two exceptions for a vote that fails or is missing.
func (v *Vote) pathToShow() *check.Path {
	if v.Evidence.trace == nil {
		return nil
	}
	path := v.Evidence.trace.path
	if v.passes() {
		return path
	}
	// If the vote shows a broken path (one that ends before the target), replace it only with a
	// newer broken path. A newer trace may reach the target only because the fault has just ended,
	// and would hide where the fault was.
	showsBroken := v.Evidence.path.Answered() > 0 && !v.Evidence.path.Reached
	newIsBroken := path != nil && path.Hops != nil && !path.Reached
	if showsBroken && !newIsBroken {
		return v.Evidence.path
	}
	// A complete path from before the failure says nothing about that failure.
	if path != nil && path.Reached && path.Time.Before(v.Since) {
		return nil
	}
	return path
}

// Replaces reports whether this vote and its path should be stored in place of the given stored
// vote. The stored vote is the same node's vote in the target's last transition (change of the
// verdict).
func (v *Vote) Replaces(stored check.NodeVote) bool {
	path := v.Evidence.path
	if path == nil || !v.Evidence.trace.requested() {
		return false
	}
	// A stored failing vote is the evidence for the transition, so it stays when the node recovers.
	if stored.Vote == check.VoteFail && !v.fails() {
		return false
	}
	// Store only a path that is newer than the stored one. Otherwise an untrusted node (an outpost)
	// could cause endless writes by alternating between two paths.
	return stored.Path == nil || path.Time.After(stored.Path.Time)
}

// unconnected reports whether an attempt at a URL has failed on the way to its address. Only such a
// failure is worth a trace.
func unconnected(url string, attempt *check.Attempt) bool {
	noAnswer := attempt.Reason == check.ReasonTimeout || attempt.Reason == check.ReasonUnreachable
	if !noAnswer || attempt.Address == "" {
		return false
	}
	if handler := check.HandlerOf(url); handler == check.HandlerICMP || handler == check.HandlerDNS {
		return true
	}
	// A trace goes to the port in the target's URL. After a redirect, the attempt may have failed
	// at another port.
	return attempt.FailedPhase == check.PhaseConnect && !attempt.Redirected
}
