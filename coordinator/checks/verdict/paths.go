package verdict

import (
	"net/netip"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// traceInterval is the shortest time between two traces of a node to one network. Routers limit their ICMP errors.
	traceInterval = time.Minute
	// traceTimeout is how long a node may take to respond. It covers a full queue, and 30 hops that are each asked twice.
	traceTimeout = 2 * time.Minute
	// maxQueuedTraces limits a node's traces without a response. maxTraces limits all its traces within traceTimeout. A node starts
	// one each second, so only a hostile node reaches that.
	maxQueuedTraces, maxTraces = 16, 200
	// firstTraceHandle keeps the handles of traces apart from those of other trials.
	firstTraceHandle = 1 << 63
)

// Paths asks nodes for traces, and adds the results to their votes. No verdict depends on it.
type Paths struct {
	table    *Table
	requests []TraceRequest
	count    uint64
}

// TraceRequest asks a node for its path to an address of a target.
type TraceRequest struct {
	Node, Address string
	Check         *check.Check
	// Target has the handle for Paths.Observe.
	Target AssignedTarget
}

// trace is shared by the votes of one node for the targets in one network.
type trace struct {
	// handle is 0 if this coordinator has sent no request.
	handle  uint64
	asked   time.Time
	address string
	network netip.Prefix
	// passing means that it was requested for a passing vote, and that the node has not failed at its address since.
	passing bool
	// path is nil until the node responds.
	path *check.Path
}

// Take returns the requests since its last call.
func (p *Paths) Take() []TraceRequest {
	taken := p.requests
	p.requests = nil
	return taken
}

// Observe takes a node's response to a TraceRequest. The votes have it after the next Tick. It ignores a path that was not requested.
func (p *Paths) Observe(node string, handle uint64, path check.Path) {
	if state := p.table.nodes[node]; state != nil {
		for _, trace := range state.traces {
			if trace.handle == handle && trace.path == nil && (path.Address == trace.address || path.Message != "") {
				path.Time, path.Address = spec.Later(path.Time, trace.asked), trace.address
				trace.path = &path
			}
		}
	}
}

// update is a part of each evaluation. It traces the failing votes of a target and one passing vote, and takes over the results.
func (p *Paths) update(target *targetState, now time.Time) {
	var failing *trace
	for _, vote := range target.votes {
		switch {
		case vote.fails() && unconnected(target.url, vote.cause):
			if vote.trace == nil || vote.trace.predates(vote.since) {
				vote.trace = p.request(target, vote, now)
			}
			if vote.trace.address == vote.cause.Address {
				vote.trace.passing = false
			}
		case vote.fails(), vote.passes() && vote.trace != nil && vote.since.After(vote.trace.asked):
			vote.trace = nil
		}
		if vote.trace != nil && !vote.passes() {
			failing = vote.trace
		}
	}
	// The passing node traces the address of its own attempt. Otherwise an outpost could direct it to any address.
	compared := target.has(func(vote *voteState) bool { return vote.passes() && vote.trace != nil })
	for _, vote := range target.votes {
		switch {
		case failing == nil:
			vote.trace = nil
		case !compared && failing.handle != 0 && vote.passes() && vote.node.Trace && vote.cause.Address != "" && vote.since.Before(failing.asked):
			if trace := p.request(target, vote, now); trace.passing { // the node may fail at another target of the network
				vote.trace, compared = trace, true
			}
		}
		if path := vote.nextPath(now); path != vote.path {
			vote.path = path
			p.table.publish(target)
			p.store(target, vote, now)
		}
	}
}

// unconnected reports whether an attempt at a URL has failed on the way to its address. Only such a failure is worth a trace.
func unconnected(url string, attempt *check.Attempt) bool {
	noAnswer := attempt.Reason == check.ReasonTimeout || attempt.Reason == check.ReasonUnreachable
	if !noAnswer || attempt.Address == "" {
		return false
	}
	if handler := check.HandlerOf(url); handler == check.HandlerICMP || handler == check.HandlerDNS {
		return true
	}
	if attempt.FailedPhase == "" {
		// An agent of an older build sends neither the failed phase nor the redirect, but it sends the duration of each phase.
		// Time in a phase after the TCP handshake shows that a connection existed. That includes the connection of a redirect.
		return attempt.Phases.TLS == 0 && attempt.Phases.Processing == 0 && attempt.Phases.Transfer == 0
	}
	// A trace goes to the port in the target's URL. After a redirect, the attempt may have failed at another port.
	return attempt.FailedPhase == check.PhaseConnect && !attempt.Redirected
}

// predates reports whether a failure needs a newer trace.
func (t *trace) predates(failure time.Time) bool {
	return failure.After(t.asked) || t.passing && t.path != nil && t.path.Reached
}

// nextPath returns the path that a vote is to show. A vote that does not pass keeps a broken path until another broken one
// arrives: a later trace may be complete only because the fault has ended. Such a vote shows no complete path from before its failure.
func (v *voteState) nextPath(now time.Time) *check.Path {
	path := v.trace.result(now)
	switch {
	case v.trace == nil || v.passes():
	case (path == nil || path.Hops == nil || path.Reached) && v.path.End() != "":
		return v.path
	case path != nil && path.Reached && path.Time.Before(v.since):
		return nil
	}
	return path
}

// result returns nil without a trace, and while it runs.
func (t *trace) result(now time.Time) *check.Path {
	if t == nil {
		return nil
	}
	if t.path == nil && now.Sub(t.asked) >= traceTimeout {
		t.fail("the node does not respond")
	}
	return t.path
}

func (t *trace) fail(why string) {
	t.path = &check.Path{Time: t.asked, Address: t.address, Message: why}
}

// request returns the node's recent trace to the network of a vote's address, or else starts one.
func (p *Paths) request(target *targetState, vote *voteState, now time.Time) *trace {
	node := vote.node
	network := networkOf(vote.cause.Address)
	node.traces = slices.DeleteFunc(node.traces, func(old *trace) bool { return now.Sub(old.asked) >= traceTimeout })
	queued := 0
	for _, recent := range node.traces {
		if recent.network == network && now.Sub(recent.asked) < traceInterval {
			return recent
		}
		if recent.path == nil {
			queued++
		}
	}
	next := &trace{asked: now, address: vote.cause.Address, network: network, passing: vote.passes()}
	switch {
	case !node.Trace:
		next.fail(check.NoTrace)
	case queued >= maxQueuedTraces || len(node.traces) >= maxTraces:
		next.fail(check.TooManyTraces)
	default:
		p.count++
		next.handle = firstTraceHandle + p.count
		node.traces = append(node.traces, next)
		p.requests = append(p.requests, TraceRequest{node.Name, next.address, target.check.Check, AssignedTarget{next.handle, target.url, false}})
	}
	return next
}

// networkOf returns the /24 or /48 of an address.
func networkOf(address string) netip.Prefix {
	ip, _ := netip.ParseAddr(address) // reports are validated
	if ip.Unmap().Is4() {
		return netip.PrefixFrom(ip.Unmap(), 24).Masked()
	}
	return netip.PrefixFrom(ip, 48).Masked()
}

// store adds the result of a request to the target's current transition. It stores the whole vote, which may have begun to fail since.
// It keeps a stored failing vote. It replaces the record's slices, because readers share them.
func (p *Paths) store(target *targetState, vote *voteState, now time.Time) {
	votes, i := target.storedVote(vote.node)
	if i < 0 || vote.path == nil || vote.trace.handle == 0 || votes[i].Vote == check.VoteFail && !vote.fails() {
		return
	}
	if stored := votes[i].Path; stored != nil && !vote.path.Time.After(stored.Time) { // an outpost could alternate between two paths
		return
	}
	votes = slices.Clone(votes)
	votes[i] = target.nodeVote(vote, now)
	target.record.Transitions = slices.Clone(target.record.Transitions)
	target.record.Transitions[len(target.record.Transitions)-1].Votes = votes
	p.table.publishRecord(target)
}

// storedVote returns the votes of the current transition, and the index of a node's vote. That is -1 if it has none, or is Up.
func (t *targetState) storedVote(node *nodeState) ([]check.NodeVote, int) {
	state := t.current()
	return state.Votes, slices.IndexFunc(state.Votes, func(vote check.NodeVote) bool {
		return vote.Node == node.Name && state.Verdict != check.Up
	})
}

// restorePath gives a new vote the path that the current transition has for its node, for example after a takeover.
func (t *targetState) restorePath(vote *voteState) {
	if votes, i := t.storedVote(vote.node); i >= 0 && votes[i].Path != nil {
		vote.path = votes[i].Path
		vote.trace = &trace{asked: vote.path.Time, path: vote.path}
	}
}

// lastHop returns CheckTarget.LastHop. The path of a missing vote counts, so that a takeover does not change the result.
func (t *targetState) lastHop() string {
	var paths []*check.Path
	for _, vote := range t.votes {
		if !vote.passes() {
			paths = append(paths, vote.path)
		}
	}
	router, _ := check.LastHop(paths)
	return router
}
