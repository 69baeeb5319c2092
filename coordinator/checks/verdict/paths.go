package verdict

import (
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/paths"
	"github.com/musterhq/muster/internal/model/check"
)

// TraceRequest asks a node for its path to an address of a target.
type TraceRequest struct {
	Node, Address string
	Check         *check.Check
	// Target has the target's URL, and the handle (request ID) that must be passed to
	// Table.ObservePath with the response.
	Target AssignedTarget
}

// TakeTraceRequests returns the requests since its last call.
func (t *Table) TakeTraceRequests() []TraceRequest {
	taken := t.traceRequests
	t.traceRequests = nil
	return taken
}

// ObservePath applies a node's response to a TraceRequest. The votes show the path after the next
// Tick.
func (t *Table) ObservePath(node string, handle uint64, path check.Path) {
	if !t.traces.Observe(node, handle, path) {
		return
	}
	for target := range t.nodes[node].tracing {
		if !target.voteOf(node).evidence.Running() {
			t.wake(target)
		}
	}
}

// updatePaths passes a target's votes to package paths. It queues the requests for traces, and
// publishes the new paths. It returns the result of paths.Tracker.NextUpdate.
func (t *Table) updatePaths(target *targetState, now time.Time) time.Time {
	votes := t.pathVotes[:0]
	for _, vote := range target.votes {
		votes = append(votes, paths.Vote{
			Node: vote.node.Name, CanTrace: vote.node.Trace, Vote: vote.effective, Since: vote.since, Cause: vote.cause, Evidence: vote.evidence,
		})
	}
	t.pathVotes = votes
	for _, request := range t.traces.Update(target.url, votes, now) {
		t.traceRequests = append(t.traceRequests, TraceRequest{
			Node: request.Node, Address: request.Address, Check: target.check.Check, Target: AssignedTarget{Handle: request.Handle, URL: target.url},
		})
	}
	for i, vote := range target.votes {
		shownBefore := vote.evidence.Path()
		vote.evidence = votes[i].Evidence
		if vote.evidence.Running() {
			vote.node.tracing[target] = true
		} else {
			delete(vote.node.tracing, target)
		}
		if vote.evidence.Path() == shownBefore {
			continue
		}
		t.publish(target)
		if stored, index := target.storedVote(vote.node); index >= 0 && votes[i].Replaces(stored[index]) {
			// Store the whole vote with the path, because the vote may have begun to fail after the
			// transition.
			stored = slices.Clone(stored)
			stored[index] = target.nodeVote(vote, now)
			target.past.Annotate(stored, target.current().NotifyTime)
			t.publishRecord(target)
		}
	}
	return t.traces.NextUpdate(votes, now)
}

// storedVote returns the votes of the current transition, and the index of a node's vote in them.
// The index is -1 if the node has no vote there. It is also -1 while the target is Up, because the
// callers store or read traced paths, and an Up target stores none.
func (t *targetState) storedVote(node *nodeState) ([]check.NodeVote, int) {
	state := t.current()
	return state.Votes, slices.IndexFunc(state.Votes, func(vote check.NodeVote) bool {
		return vote.Node == node.Name && state.Verdict != check.Up
	})
}

// restorePath gives a new vote the traced network path that is stored for its node in the target's
// last transition. So a new leader still shows the paths that the previous leader has collected.
func (t *targetState) restorePath(vote *voteState) {
	if votes, i := t.storedVote(vote.node); i >= 0 && votes[i].Path != nil {
		vote.evidence = paths.Restore(votes[i].Path)
	}
}

// lastHop returns the router after which the traced paths of the failing nodes end
// (check.TargetStatus.LastHop). The paths of missing votes are included. Otherwise the result would
// change after a change of the leader, when all votes are missing for a moment.
func (t *targetState) lastHop() string {
	var shown []*check.Path
	for _, vote := range t.votes {
		if !vote.passes() {
			shown = append(shown, vote.evidence.Path())
		}
	}
	router, _ := check.LastHop(shown)
	return router
}
