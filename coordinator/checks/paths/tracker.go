package paths

import (
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/deadline"
	"github.com/musterhq/muster/internal/model/check"
)

const (
	// traceInterval is the shortest time between two traces from one node to one network, because
	// routers limit their ICMP errors.
	traceInterval = time.Minute
	// traceTimeout is how long a node may take to respond. It is enough for the trace to wait in
	// the node's full queue of traces, and then to run for a minute, which is the agent's limit.
	traceTimeout = 2 * time.Minute
	// MaxRunning limits the traces for which a node has not responded yet.
	MaxRunning = 16
	// maxRecent limits how many traces a node is asked for within traceTimeout. An honest node
	// starts only one trace a second, so only a hostile node can respond fast enough to reach this
	// limit.
	maxRecent = 200
	// firstHandle is the base of the handles (request IDs) of traces. A trace request uses the same
	// message as a user's trial run of a check.
	// The handles of those runs begin at 1, so this high value keeps the two ranges apart.
	firstHandle = 1 << 63
)

// Request asks a node to trace the route to an address.
type Request struct {
	Node, Address string
	// Handle identifies the response for Tracker.Observe.
	Handle uint64
}

// Tracker knows the recent traces of all nodes. The zero value is ready for use. It is not safe for
// concurrent use.
type Tracker struct {
	// recent has the requested traces of each node. Those older than traceTimeout are removed at
	// the node's next request.
	recent map[string][]*trace
	// count is the number of requests so far.
	count uint64
}

// RemoveNode forgets the traces of a deleted node.
func (t *Tracker) RemoveNode(node string) { delete(t.recent, node) }

// Observe applies a node's response to a Request. The votes get the path at their next Update.
// Observe ignores a second response, a path that was not requested, and a path to another address.
// A response that only says why the trace could not run needs no address. Observe reports whether
// it has applied the response.
func (t *Tracker) Observe(node string, handle uint64, path check.Path) bool {
	for _, trace := range t.recent[node] {
		awaited := trace.handle == handle && trace.state == running
		if awaited && (path.Address == trace.address || path.Message != "") {
			trace.finish(path)
			return true
		}
	}
	return false
}

// Update sets the Evidence of all votes for the target with the given URL. It returns the requests
// that the caller must send.
func (t *Tracker) Update(url string, votes []Vote, now time.Time) (requests []Request) {
	// failing is the trace of any vote that fails or is missing. Missing votes are included,
	// because all votes are missing after a change of the leader, and their traces must not be
	// dropped then.
	var failing *trace
	for i := range votes {
		vote := &votes[i]
		requests = t.updateTrace(requests, url, vote, now)
		if vote.Evidence.trace != nil && !vote.passes() {
			failing = vote.Evidence.trace
		}
	}
	if failing != nil && failing.requested() {
		requests = t.compare(requests, votes, failing, now)
	}
	for i := range votes {
		evidence := &votes[i].Evidence
		if failing == nil {
			evidence.trace = nil
		}
		if evidence.trace != nil {
			evidence.trace.checkTimeout(now)
		}
		evidence.path = votes[i].pathToShow()
	}
	return requests
}

// NextUpdate returns when the votes need another Update, unless they change or a running trace gets
// its response. That is when a trace times out, or when a node may trace a network again. It
// returns zero if there is no such time.
func (t *Tracker) NextUpdate(votes []Vote, now time.Time) (next time.Time) {
	if !slices.ContainsFunc(votes, func(vote Vote) bool { return vote.Evidence.trace != nil }) {
		return time.Time{}
	}
	for i := range votes {
		vote := &votes[i]
		if vote.Evidence.Running() {
			next = deadline.Next(now, next, vote.Evidence.trace.started.Add(traceTimeout))
		}
		if vote.Cause == nil || vote.Cause.Address == "" {
			continue
		}
		if shared := t.sharedTrace(vote, now); shared != nil {
			next = deadline.Next(now, next, shared.started.Add(traceInterval))
		}
	}
	return next
}

// updateTrace gives a vote a trace if its failure needs one, and removes a trace that no longer
// fits the vote. It appends to requests.
func (t *Tracker) updateTrace(requests []Request, url string, vote *Vote, now time.Time) []Request {
	evidence := &vote.Evidence
	switch {
	case vote.fails() && unconnected(url, vote.Cause):
		if evidence.trace == nil || !evidence.trace.explains(vote.Since) {
			evidence.trace, requests = t.traceFor(requests, vote, now)
		}
		if evidence.trace.address == vote.Cause.Address {
			evidence.trace.forComparison = false
		}
	case vote.fails():
		// The target responds, so the route is not the cause.
		evidence.trace = nil
	case vote.passes() && evidence.trace != nil && vote.Since.After(evidence.trace.started):
		// The vote has recovered since its trace.
		evidence.trace = nil
	}
	return requests
}

// compare lets one node that reaches the target trace it too, so that users can compare a working
// path with the failing one. It does nothing if a passing vote already has a trace. It appends to
// requests.
//
// The passing node traces the address of its own attempt, and not the address that the failing node
// has reported. The failing node may be untrusted (an outpost), and could otherwise make the
// passing node send packets to any host.
func (t *Tracker) compare(requests []Request, votes []Vote, failing *trace, now time.Time) []Request {
	if slices.ContainsFunc(votes, func(vote Vote) bool { return vote.passes() && vote.Evidence.trace != nil }) {
		return requests
	}
	for i := range votes {
		vote := &votes[i]
		passedDuringFailure := vote.passes() && vote.Since.Before(failing.started)
		if !passedDuringFailure || !vote.CanTrace || vote.Cause.Address == "" {
			continue
		}
		var shared *trace
		shared, requests = t.traceFor(requests, vote, now)
		// traceFor may return an existing trace that this node made for a failure at another target
		// in the same network. Such a trace does not show a working path, so skip it.
		if shared.forComparison {
			vote.Evidence.trace = shared
			break
		}
	}
	return requests
}

// sharedTrace returns the node's recent trace to the network of the vote's address, or nil.
func (t *Tracker) sharedTrace(vote *Vote, now time.Time) *trace {
	network := networkOf(vote.Cause.Address)
	for _, other := range t.recent[vote.Node] {
		if other.network == network && now.Sub(other.started) < traceInterval {
			return other
		}
	}
	return nil
}

// traceFor returns the vote's sharedTrace. If there is none, it returns a new trace, which is
// running or refused. For a running one, it appends to requests.
func (t *Tracker) traceFor(requests []Request, vote *Vote, now time.Time) (*trace, []Request) {
	if shared := t.sharedTrace(vote, now); shared != nil {
		return shared, requests
	}
	if t.recent == nil {
		t.recent = map[string][]*trace{}
	}
	recent := slices.DeleteFunc(t.recent[vote.Node], func(old *trace) bool { return now.Sub(old.started) >= traceTimeout })
	t.recent[vote.Node] = recent
	network := networkOf(vote.Cause.Address)
	stillRunning := 0
	for _, other := range recent {
		if other.state == running {
			stillRunning++
		}
	}
	next := &trace{state: running, started: now, address: vote.Cause.Address, network: network, forComparison: vote.passes()}
	switch {
	case !vote.CanTrace:
		next.giveUp(refused, check.NoTrace)
	case stillRunning >= MaxRunning || len(recent) >= maxRecent:
		next.giveUp(refused, check.TooManyTraces)
	default:
		t.count++
		next.handle = firstHandle + t.count
		t.recent[vote.Node] = append(recent, next)
		requests = append(requests, Request{Node: vote.Node, Address: next.address, Handle: next.handle})
	}
	return next, requests
}
