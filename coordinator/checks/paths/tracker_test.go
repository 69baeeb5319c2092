package paths

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

const url, address = "http://shop.test/", "10.0.0.1"

func at(d time.Duration) time.Time { return time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC).Add(d) }

// failing returns a vote that needs a trace.
func failing(node, address string) Vote {
	cause := &check.Attempt{Reason: check.ReasonTimeout, FailedPhase: check.PhaseConnect, Address: address}
	return Vote{Node: node, CanTrace: true, Vote: check.VoteFail, Since: at(0), Cause: cause}
}

// passing returns a vote that is fit for a comparison.
func passing(node string) Vote {
	return Vote{Node: node, CanTrace: true, Vote: check.VotePass, Since: at(-time.Hour), Cause: &check.Attempt{Address: "10.0.0.2"}}
}

func broken(router string) check.Path { return check.Path{Hops: []check.PathHop{{Address: router}}} }

func complete() check.Path {
	return check.Path{Hops: []check.PathHop{{Address: address}}, Reached: true}
}

func (t *Tracker) respond(request Request, path check.Path) {
	path.Address = request.Address
	t.Observe(request.Node, request.Handle, path)
}

// shown describes the path of a vote: "complete", the last router of a broken path, the message, or
// "".
func shown(vote Vote) string {
	path := vote.Evidence.Path()
	switch {
	case path == nil:
		return ""
	case path.Reached:
		return "complete"
	}
	return path.End() + path.Message
}

// traced returns a failing vote that has got a path at the time 0.
func traced(tracker *Tracker, path check.Path) []Vote {
	votes := []Vote{failing("a", address)}
	tracker.respond(tracker.Update(url, votes, at(0))[0], path)
	tracker.Update(url, votes, at(0))
	return votes
}

func TestVotesShareATraceByNodeNetworkAndMinute(t *testing.T) {
	for name, c := range map[string]struct {
		first, node, second string
		after               time.Duration
		shared              bool
	}{
		"same network":         {address, "a", "10.0.0.255", traceInterval - 1, true},
		"a minute later":       {address, "a", "10.0.0.255", traceInterval, false},
		"another node":         {address, "b", "10.0.0.255", 0, false},
		"another network":      {address, "a", "10.0.1.1", 0, false},
		"mapped address":       {address, "a", "::ffff:10.0.0.2", 0, true},
		"same IPv6 network":    {"2001:db8::1", "a", "2001:db8:0:ffff::1", 0, true},
		"another IPv6 network": {"2001:db8::1", "a", "2001:db8:1::1", 0, false},
	} {
		var tracker Tracker
		first := tracker.Update(url, []Vote{failing("a", c.first)}, at(0))
		second := tracker.Update(url, []Vote{failing(c.node, c.second)}, at(c.after))
		if (len(second) == 0) != c.shared || (!c.shared && second[0].Handle == first[0].Handle) {
			t.Errorf("%s: got %v after %v", name, second, first)
		}
	}
}

func TestRemovedNodeHasNoRecentTraces(t *testing.T) {
	var tracker Tracker
	traced(&tracker, broken("r1"))
	tracker.RemoveNode("a")
	if got := tracker.Update(url, []Vote{failing("a", address)}, at(0)); len(got) != 1 {
		t.Errorf("got %v", got)
	}
}

func TestOnlyTheRequestedResponseCounts(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Request, *check.Path)
		want   string
	}{
		"as requested":    {func(*Request, *check.Path) {}, "r1"},
		"another node":    {func(r *Request, _ *check.Path) { r.Node = "b" }, "r2"},
		"another handle":  {func(r *Request, _ *check.Path) { r.Handle++ }, "r2"},
		"another address": {func(_ *Request, p *check.Path) { p.Address = "10.0.0.2" }, "r2"},
		"only a message":  {func(_ *Request, p *check.Path) { *p = check.Path{Message: "busy"} }, "busy"},
	} {
		var tracker Tracker
		votes := []Vote{failing("a", address)}
		request := tracker.Update(url, votes, at(0))[0]
		changed, path := request, broken("r1")
		path.Address = address
		c.change(&changed, &path)
		tracker.Observe(changed.Node, changed.Handle, path)
		tracker.respond(request, broken("r2"))
		tracker.Update(url, votes, at(traceTimeout))
		if got := votes[0].Evidence.Path(); shown(votes[0]) != c.want || got.Address != address || !got.Time.Equal(at(0)) {
			t.Errorf("%s: got %+v, want %s", name, got, c.want)
		}
	}
}

func TestTraceEndsAtItsTimeout(t *testing.T) {
	for after, want := range map[time.Duration]string{traceTimeout - 1: "", traceTimeout: "the node does not respond"} {
		var tracker Tracker
		votes := []Vote{failing("a", address)}
		tracker.Update(url, votes, at(0))
		if requests := tracker.Update(url, votes, at(after)); len(requests) > 0 || shown(votes[0]) != want {
			t.Errorf("after %v: got %q and %v", after, shown(votes[0]), requests)
		}
	}
}

func TestTracesOfANodeAreLimited(t *testing.T) {
	for limit, responds := range map[int]bool{MaxRunning: false, maxRecent: true} {
		var tracker Tracker
		for i := range limit {
			request := tracker.Update(url, []Vote{failing("a", fmt.Sprintf("10.1.%d.1", i))}, at(0))[0]
			if responds {
				tracker.respond(request, complete())
			}
		}
		votes := []Vote{failing("a", address), failing("b", address)}
		if got := tracker.Update(url, votes, at(traceTimeout-1)); len(got) != 1 || shown(votes[0]) != check.TooManyTraces {
			t.Errorf("after %d traces: got %v and %q", limit, got, shown(votes[0]))
		}
		if got := tracker.Update(url, []Vote{failing("a", address)}, at(traceTimeout)); len(got) != 1 {
			t.Errorf("after %d old traces: got %v", limit, got)
		}
	}
}

func TestOnePassingNodeTracesForComparison(t *testing.T) {
	for name, c := range map[string]struct {
		change func(votes []Vote)
		want   string
	}{
		"the first one":           {func([]Vote) {}, "a b"},
		"with a warning":          {func(v []Vote) { v[1].Vote = check.VoteWarn }, "a b"},
		"missing":                 {func(v []Vote) { v[1].Vote = check.VoteMissing }, "a c"},
		"can't trace":             {func(v []Vote) { v[1].CanTrace = false }, "a c"},
		"without an address":      {func(v []Vote) { v[1].Cause.Address = "" }, "a c"},
		"has just recovered":      {func(v []Vote) { v[1].Since = at(0) }, "a c"},
		"failure without a trace": {func(v []Vote) { v[0].CanTrace = false }, ""},
		"restored failure":        {func(v []Vote) { v[0].Evidence = Restore(&check.Path{Time: at(0)}) }, ""},
		"refused connection":      {func(v []Vote) { v[0].Cause.Reason = check.ReasonRefused }, ""},
	} {
		var tracker Tracker
		votes := []Vote{failing("a", address), passing("b"), passing("c")}
		c.change(votes)
		var nodes []string
		for _, request := range append(tracker.Update(url, votes, at(0)), tracker.Update(url, votes, at(traceInterval))...) {
			nodes = append(nodes, request.Node)
			if (request.Address == address) != (request.Node == "a") {
				t.Errorf("%s: got %+v", name, request)
			}
		}
		if got := strings.Join(nodes, " "); got != c.want {
			t.Errorf("%s: got requests for %q, want %q", name, got, c.want)
		}
	}
}

func TestComparisonIsReusedUnlessItsNodeFailsAtTheTracedAddress(t *testing.T) {
	for failsAt, reused := range map[string]bool{"10.0.0.2": false, "10.0.0.3": true} {
		var tracker Tracker
		tracker.Update(url, []Vote{failing("a", address), passing("b")}, at(0))
		tracker.Update(url, []Vote{failing("b", failsAt)}, at(0))
		if got := tracker.Update(url, []Vote{failing("a", address), passing("b"), passing("c")}, at(0)); (len(got) == 0) != reused {
			t.Errorf("after a failure at %s: got %v", failsAt, got)
		}
	}
}

func TestFailureGetsANewTraceIfTheComparisonWasComplete(t *testing.T) {
	for want, path := range map[int]check.Path{1: complete(), 0: broken("r1")} {
		var tracker Tracker
		tracker.respond(tracker.Update(url, []Vote{failing("a", address), passing("b")}, at(0))[1], path)
		votes := []Vote{failing("b", "10.0.0.3")}
		tracker.Update(url, votes, at(0))
		if got := tracker.Update(url, votes, at(traceInterval)); len(got) != want {
			t.Errorf("after %+v: got %v", path, got)
		}
	}
}

func TestPathStaysWhileItFitsTheVote(t *testing.T) {
	for name, c := range map[string]struct {
		path   check.Path
		change func(*Vote)
		want   string
	}{
		"still fails":             {broken("r1"), func(*Vote) {}, "r1"},
		"missing":                 {broken("r1"), func(v *Vote) { v.Vote, v.Since = check.VoteMissing, at(1) }, "r1"},
		"recovered":               {broken("r1"), func(v *Vote) { v.Vote, v.Since = check.VotePass, at(1) }, ""},
		"target responds":         {broken("r1"), func(v *Vote) { v.Cause.Reason = check.ReasonStatus }, ""},
		"broken before a failure": {broken("r1"), func(v *Vote) { v.Since = at(1) }, "r1"},
		"complete in a failure":   {complete(), func(*Vote) {}, "complete"},
		"complete before":         {complete(), func(v *Vote) { v.Since = at(1) }, ""},
	} {
		var tracker Tracker
		votes := append(traced(&tracker, c.path), failing("b", address))
		c.change(&votes[0])
		tracker.Update(url, votes, at(time.Second))
		if got := shown(votes[0]); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestComparisonEndsWithTheLastFailure(t *testing.T) {
	var tracker Tracker
	votes := []Vote{failing("a", address), passing("b")}
	tracker.respond(tracker.Update(url, votes, at(0))[1], complete())
	tracker.Update(url, votes, at(0))
	during := shown(votes[1])
	votes[0].Vote, votes[0].Since = check.VotePass, at(1)
	tracker.Update(url, votes, at(1))
	if during != "complete" || shown(votes[1]) != "" {
		t.Errorf("got %q, and then %q", during, shown(votes[1]))
	}
}

func TestOnlyABrokenPathReplacesABrokenOne(t *testing.T) {
	for _, c := range []struct {
		next check.Path
		want string
	}{{broken("r2"), "r2"}, {complete(), "r1"}, {check.Path{Message: "busy"}, "r1"}} {
		var tracker Tracker
		votes := traced(&tracker, broken("r1"))
		votes[0].Since = at(1)
		request := tracker.Update(url, votes, at(traceInterval))[0]
		waiting := shown(votes[0])
		tracker.respond(request, c.next)
		tracker.Update(url, votes, at(traceInterval))
		if waiting != "r1" || shown(votes[0]) != c.want {
			t.Errorf("with %+v: got %q, and then %q", c.next, waiting, shown(votes[0]))
		}
	}
}

func TestWhichVotesReplaceAStoredOne(t *testing.T) {
	type stored = check.NodeVote
	for name, c := range map[string]struct {
		change func(*Vote, *stored)
		want   bool
	}{
		"first path":    {func(*Vote, *stored) {}, true},
		"newer path":    {func(_ *Vote, s *stored) { s.Path = &check.Path{Time: at(-1)} }, true},
		"same time":     {func(_ *Vote, s *stored) { s.Path = &check.Path{Time: at(0)} }, false},
		"no path":       {func(v *Vote, _ *stored) { v.Evidence.path = nil }, false},
		"refused trace": {func(v *Vote, _ *stored) { v.Evidence.trace.state = refused }, false},
		"recovered":     {func(v *Vote, _ *stored) { v.Vote = check.VotePass }, false},
		"comparison":    {func(v *Vote, s *stored) { v.Vote, s.Vote = check.VotePass, check.VotePass }, true},
	} {
		vote, old := traced(&Tracker{}, broken("r1"))[0], stored{Vote: check.VoteFail}
		c.change(&vote, &old)
		if got := vote.Replaces(old); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}

func TestOnlyFailuresBeforeAConnectionAreTraced(t *testing.T) {
	type attempt = check.Attempt
	for name, test := range map[string]struct {
		scheme string
		change func(*attempt)
		want   bool
	}{
		"timeout":                 {"http", func(*attempt) {}, true},
		"unreachable":             {"tcp", func(a *attempt) { a.Reason = check.ReasonUnreachable }, true},
		"misleading message":      {"http", func(a *attempt) { a.Message = "response: timed out (after a redirect)" }, true},
		"refused":                 {"http", func(a *attempt) { a.Reason = check.ReasonRefused }, false},
		"no address":              {"http", func(a *attempt) { a.Address = "" }, false},
		"connected":               {"http", func(a *attempt) { a.FailedPhase = check.PhaseExchange }, false},
		"redirected":              {"http", func(a *attempt) { a.Redirected = true }, false},
		"echo":                    {"icmp", func(a *attempt) { a.FailedPhase, a.Phases.Processing = "", 1 }, true},
		"echo without an address": {"icmp", func(a *attempt) { a.Address = "" }, false},
		"query":                   {"dns", func(a *attempt) { a.FailedPhase = check.PhaseExchange }, true},
	} {
		failure := &attempt{
			Reason: check.ReasonTimeout, Address: "10.0.0.1", FailedPhase: check.PhaseConnect, Phases: check.Phases{Resolve: 1, Connect: 1},
		}
		test.change(failure)
		if got := unconnected(test.scheme+"://a.test", failure); got != test.want {
			t.Errorf("%s: got %t, want %t", name, got, test.want)
		}
	}
}
