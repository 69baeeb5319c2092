package verdict

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/checks/paths"
	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// pathFixture has one check, whose targets are addresses. The nodes n1 to n3 report each of them
// every second, without thresholds.
type pathFixture struct {
	*Table
	t     *testing.T
	now   time.Time
	check *check.Check
	// failing has the nodes that fail with the attempt in failure. "n1@10.80.6.2" fails only at
	// that target.
	failing string
	failure check.Attempt
	reports map[string]check.VoteReport
	// asked has the requests without a response.
	asked  []TraceRequest
	writes int
}

func newPathFixture(t *testing.T, addresses ...string) *pathFixture {
	f := &pathFixture{
		t: t, now: time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC), reports: map[string]check.VoteReport{},
		check:   &check.Check{Meta: spec.Meta{Name: "shop", UID: "uid"}},
		failure: check.Attempt{Outcome: spec.OutcomeFailure, Reason: check.ReasonTimeout, FailedPhase: check.PhaseConnect},
	}
	for _, address := range addresses {
		f.check.Spec.Targets = append(f.check.Spec.Targets, "http://"+netip.AddrPortFrom(netip.MustParseAddr(address), 81).String()+"/")
	}
	check.Default(f.check)
	f.takeOver()
	f.run(3*time.Second, "")
	return f
}

func (f *pathFixture) takeOver() {
	old := f.Table
	f.Table = New()
	for _, node := range []string{"n1", "n2", "n3"} {
		f.SetNode(voters.Node{
			Name: node, Version: check.Version, Handlers: []spec.CheckHandler{check.HandlerHTTP}, Ready: true, Trace: true,
		}, f.now)
	}
	f.SetCheck(f.check, "", func(id TargetID) *check.TargetRecord {
		if old == nil {
			return nil
		}
		return old.Record(id)
	}, f.now)
	f.Reassign(f.now)
}

func (f *pathFixture) run(duration time.Duration, failing string) {
	f.failing = failing
	for range duration / time.Second {
		f.now = f.now.Add(time.Second)
		for _, node := range []string{"n1", "n2", "n3"} {
			_, targets := f.Assignment(node, f.check.Key())
			for _, target := range targets {
				attempt := check.Attempt{Outcome: spec.OutcomeSuccess}
				if f.fails(node, f.handles[target.Handle].host) {
					attempt = f.failure
				}
				attempt.Time, attempt.Address = f.now, f.handles[target.Handle].host
				report := f.reports[node+target.URL]
				if vote := check.VoteOf(attempt.Outcome); vote != report.Vote {
					report.Vote, report.Since = vote, f.now
				}
				report.Handle, report.Attempt = target.Handle, &attempt
				f.reports[node+target.URL] = report
				f.Observe(node, report, f.now)
			}
		}
		f.Tick(f.now)
		f.asked = append(f.asked, f.TakeTraceRequests()...)
		for _, record := range f.Take().Targets {
			if record {
				f.writes++
			}
		}
	}
}

func (f *pathFixture) fails(node, address string) bool {
	return slices.ContainsFunc(strings.Fields(f.failing), func(word string) bool { return word == node || word == node+"@"+address })
}

// pathOver returns a path with the given hops. If the last one is silent, all later hops are silent
// too.
func pathOver(address string, hops ...string) check.Path {
	if hops[len(hops)-1] == "" {
		hops = append(hops, make([]string, check.MaxPathHops-len(hops))...)
	}
	path := check.Path{Address: address, Reached: slices.Contains(hops, address)}
	for i, hop := range hops {
		path.Hops = append(path.Hops, check.PathHop{TTL: int32(i + 1), Address: hop})
	}
	return path
}

// respond answers all requests. The paths of failing nodes end after 10.80.5.1.
func (f *pathFixture) respond() {
	for _, request := range f.asked {
		last := request.Address
		if f.fails(request.Node, request.Address) {
			last = ""
		}
		f.ObservePath(request.Node, request.Target.Handle, pathOver(request.Address, "10.80.5.1", last))
	}
	f.asked = nil
	f.run(time.Second, f.failing)
}

func (f *pathFixture) first() *check.TargetStatus { return f.Targets(f.check.Key(), f.now)[0] }

func (f *pathFixture) storedVotes() []check.NodeVote {
	return f.targetsOf(f.check.Key())[0].current().Votes
}

// want compares the kinds of the votes' paths, in any order.
func (f *pathFixture) want(votes []check.NodeVote, want ...string) {
	f.t.Helper()
	var got []string
	for _, vote := range votes {
		switch path := vote.Path; {
		case path == nil:
		case path.Message != "":
			got = append(got, path.Message)
		case path.Reached:
			got = append(got, "complete")
		default:
			got = append(got, "ends")
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		f.t.Fatalf("got the paths %q, want %q", got, want)
	}
}

func TestPathsAfterTheVerdictAreStoredWithOneWriteAndSurviveATakeover(t *testing.T) {
	f := newPathFixture(t, "10.80.6.2")
	f.run(time.Second, "n1 n2 n3")
	if got := f.first(); got.Verdict != check.Down || got.LastHop != "" {
		t.Fatalf("before the paths: %+v", got)
	}
	f.writes = 0
	f.respond()
	f.run(5*time.Minute, f.failing)
	f.want(f.storedVotes(), "ends", "ends", "ends")
	if f.writes != 1 {
		t.Errorf("got %d writes", f.writes)
	}
	f.takeOver()
	for _, wait := range []time.Duration{0, time.Minute} {
		f.run(wait, f.failing)
		f.want(f.first().Votes, "ends", "ends", "ends")
		if f.first().LastHop != "10.80.5.1" || len(f.asked) > 0 {
			t.Errorf("%v after the takeover: last hop %q, requests %v", wait, f.first().LastHop, f.asked)
		}
	}
	f.run(time.Second, "")
	f.want(f.first().Votes)
	transitions := f.Record(f.targetsOf(f.check.Key())[0].id()).Transitions
	f.want(transitions[len(transitions)-2].Votes, "ends", "ends", "ends")
}

func TestPathsOfOlderAgentsAreShownButNameNoLastHop(t *testing.T) {
	f := newPathFixture(t, "10.80.6.2")
	f.run(time.Second, "n1 n2 n3")
	for _, request := range f.asked {
		path := pathOver(request.Address, "10.80.5.1", "")
		path.Hops = path.Hops[:4]
		f.ObservePath(request.Node, request.Target.Handle, path)
	}
	f.run(time.Second, f.failing)
	f.want(f.first().Votes, "ends", "ends", "ends")
	if got := f.first().LastHop; got != "" {
		t.Errorf("got the last hop %s", got)
	}
}

func TestOneFailingNodeIsComparedWithOnePassingNode(t *testing.T) {
	f := newPathFixture(t, "10.80.6.2")
	f.writes = 0
	f.run(3*time.Second, "n1")
	f.respond()
	f.want(f.first().Votes, "complete", "ends")
	if got := f.first(); got.Verdict != check.Up || got.LastHop != "" || f.writes > 0 {
		t.Errorf("got %+v, and %d writes", got, f.writes)
	}
	f.run(time.Second, "n1 n2 n3")
	f.want(f.storedVotes(), "ends")

	// The complete path is older than the failure, so it goes. Its node traces again as soon as it
	// may.
	f.respond()
	f.run(time.Minute, f.failing)
	f.respond()
	f.want(f.storedVotes(), "ends", "ends", "ends")
}

func TestOneTraceCountsForAllTargetsOfItsNetwork(t *testing.T) {
	testenv.Slow(t, "simulates 200 targets")
	for _, format := range []string{"10.80.6.%d", "2001:db8:1:%d::1"} {
		var addresses []string
		for i := range 200 {
			addresses = append(addresses, fmt.Sprintf(format, i+1))
		}
		f := newPathFixture(t, addresses...)
		f.run(time.Second, "n1 n2 n3")
		if len(f.asked) != 3 {
			t.Fatalf("got %d requests", len(f.asked))
		}
		traced := f.asked[0].Address
		f.respond()
		for _, target := range f.Targets(f.check.Key(), f.now) {
			if target.LastHop != "10.80.5.1" || target.Votes[0].Path.Address != traced {
				t.Fatalf("got %+v", target)
			}
		}
		for _, wait := range []time.Duration{time.Second, time.Minute} {
			f.run(wait, "")
			f.run(time.Second, "n1 n2 n3")
			if (len(f.asked) == 3) != (wait == time.Minute) {
				t.Errorf("a new outage after %v has %d requests", wait, len(f.asked))
			}
		}
	}
}

func TestSecondOutageWithinAMinuteGetsItsOwnPathsAfterThatMinute(t *testing.T) {
	f := newPathFixture(t, "10.80.6.2")
	f.run(time.Second, "n1 n2 n3")
	f.respond()
	f.run(20*time.Second, "")
	f.run(30*time.Second, "n1 n2 n3")
	f.want(f.first().Votes, "ends", "ends", "ends")
	f.run(10*time.Second, f.failing)
	for _, request := range f.asked {
		f.ObservePath(request.Node, request.Target.Handle, pathOver(request.Address, "10.80.4.1", ""))
	}
	f.run(5*time.Minute, f.failing)
	if got := f.first().LastHop; got != "10.80.4.1" || len(f.asked) != 3 {
		t.Errorf("got the last hop %q after %d requests", got, len(f.asked))
	}
}

func TestPathFromBeforeAFailureStaysUntilANewTraceReplacesIt(t *testing.T) {
	f := newPathFixture(t, "10.80.6.2", "10.80.6.3")
	f.run(time.Second, "n1@10.80.6.3 n2@10.80.6.3 n3@10.80.6.3")
	f.respond()
	f.run(20*time.Second, f.failing)
	for range 60 {
		f.run(time.Second, "n1 n2 n3")
		f.want(f.first().Votes, "ends", "ends", "ends")
	}
	for _, request := range f.asked {
		f.ObservePath(request.Node, request.Target.Handle, pathOver(request.Address, "10.80.4.1", ""))
	}
	f.run(5*time.Minute, f.failing)
	targets := f.Targets(f.check.Key(), f.now)
	if targets[0].LastHop != "10.80.4.1" || targets[1].LastHop != "10.80.5.1" || len(f.asked) != 3 {
		t.Errorf("got the last hops %q and %q after %d requests", targets[0].LastHop, targets[1].LastHop, len(f.asked))
	}
}

func TestATraceAfterTheFaultKeepsThePathsOfItsOutage(t *testing.T) {
	f := newPathFixture(t, "10.80.6.2", "10.80.6.3")
	f.run(time.Second, "n1@10.80.6.3 n2@10.80.6.3 n3@10.80.6.3")
	f.respond()
	f.run(time.Minute, "n1 n2 n3")
	for _, request := range f.asked {
		f.ObservePath(request.Node, request.Target.Handle, pathOver(request.Address, request.Address))
	}
	f.run(time.Second, f.failing)
	f.want(f.first().Votes, "ends", "ends", "ends")
	f.want(f.storedVotes(), "ends", "ends", "ends")
}

func TestANodeThatAlternatesBetweenTwoPathsCausesNoWrites(t *testing.T) {
	f := newPathFixture(t, "10.80.6.2")
	f.run(time.Second, "n1 n2 n3")
	_, targets := f.Assignment("n1", f.check.Key())
	for i := range 20 {
		f.now = f.now.Add(time.Millisecond)
		attempt := f.failure
		attempt.Time, attempt.Address = f.now, fmt.Sprintf("10.80.%d.2", 6+i%2)
		f.Observe("n1", check.VoteReport{Handle: targets[0].Handle, Vote: check.VoteFail, Since: f.now, Attempt: &attempt}, f.now)
		for _, request := range append(f.asked, f.TakeTraceRequests()...) {
			f.ObservePath(request.Node, request.Target.Handle, pathOver(request.Address, "10.80.5.1", ""))
		}
		if f.Take().Targets[f.targetsOf(f.check.Key())[0].id()] && i > 5 {
			t.Fatal("a write after the report", i)
		}
	}
}

func TestStoredVotesAgreeWithTheirPaths(t *testing.T) {
	f := newPathFixture(t, "10.80.6.2")
	f.run(time.Second, "n1 n2")
	f.respond()
	f.run(90*time.Second, "n1 n2 n3") // the stored vote of n3 still passes
	f.respond()
	f.failure.Reason = check.ReasonRefused
	f.run(time.Minute, "n2 n3")
	f.failure.Reason = check.ReasonTimeout
	f.run(time.Second, f.failing) // n1 now traces for comparison
	f.respond()
	f.want(f.first().Votes, "complete", "ends", "ends")
	f.want(f.storedVotes(), "ends", "ends", "ends")
	for _, vote := range f.storedVotes() {
		if vote.Vote != check.VoteFail {
			t.Errorf("got %+v", vote)
		}
	}
}

func TestPassingVoteDoesNotShowTheBrokenPathToANeighbour(t *testing.T) {
	f := newPathFixture(t, "10.80.6.2", "10.80.6.3")
	f.run(time.Second, "n1@10.80.6.3 n2@10.80.6.3 n3@10.80.6.3")
	f.respond()
	f.run(time.Minute, "n1 n2@10.80.6.3 n3@10.80.6.3")
	f.respond()
	f.want(f.first().Votes, "complete", "ends")
}

func TestFailingVoteDoesNotKeepTheCompletePathToANeighbour(t *testing.T) {
	f := newPathFixture(t, "10.80.6.2", "10.80.6.3")
	began := f.now
	f.run(time.Second, "n1@10.80.6.3")
	f.respond()
	for _, node := range []string{"n2", "n3"} { // a vote changes at its threshold, which is later than the failure's start
		f.reports[node+f.check.Spec.Targets[0]] = check.VoteReport{Vote: check.VoteFail, Since: began}
	}
	f.run(time.Minute, "n1 n2@10.80.6.2 n3@10.80.6.2")
	f.respond()
	f.want(f.first().Votes, "ends", "ends", "ends")
}

func TestRequestsBeyondTheQueueAreDroppedAndSayWhy(t *testing.T) {
	testenv.Slow(t, "simulates 40 targets for minutes")
	var addresses []string
	for i := range 40 {
		addresses = append(addresses, fmt.Sprintf("10.80.%d.2", 10+i))
	}
	f := newPathFixture(t, addresses...)
	f.run(3*time.Minute, "n1 n2 n3")
	if len(f.asked) != 3*paths.MaxRunning {
		t.Errorf("got %d requests", len(f.asked))
	}
	targets := f.Targets(f.check.Key(), f.now)
	f.want(targets[0].Votes, slices.Repeat([]string{"the node does not respond"}, 3)...)
	f.want(targets[39].Votes, slices.Repeat([]string{"too many traces are waiting on the node"}, 3)...)
}

func TestNodeThatCannotTraceIsNotAsked(t *testing.T) {
	f := newPathFixture(t, "10.80.6.2")
	for _, node := range f.nodes {
		node.Trace = false
	}
	f.run(time.Second, "n1 n2 n3")
	f.want(f.first().Votes, check.NoTrace, check.NoTrace, check.NoTrace)
	if len(f.asked) > 0 || f.first().Verdict != check.Down {
		t.Errorf("got %+v, and the requests %v", f.first(), f.asked)
	}
}

func TestOnlyTheFirstResponseToARequestCounts(t *testing.T) {
	f := newPathFixture(t, "10.80.6.2")
	f.run(time.Second, "n1")
	handle := f.asked[0].Target.Handle
	path := pathOver("10.80.6.2", "10.80.5.1")
	f.ObservePath("n2", handle, path)
	f.ObservePath("unknown", handle, path)
	f.ObservePath("n1", handle+100, path)
	f.ObservePath("n1", handle, pathOver("10.80.6.3", "10.80.5.1"))
	f.run(time.Second, "n1")
	f.want(f.first().Votes)
	f.ObservePath("n1", handle, path)
	f.ObservePath("n1", handle, pathOver("10.80.6.2", "10.80.6.2"))
	f.run(time.Second, "n1")
	f.want(f.first().Votes, "ends")
	if vote := f.first().Votes[0]; vote.Path.Time.Before(vote.Since) {
		t.Errorf("the node has backdated its path to %v", vote.Path.Time)
	}
}

func TestPathGoesWhenTheTargetResponds(t *testing.T) {
	f := newPathFixture(t, "10.80.6.2")
	f.run(time.Second, "n1 n2 n3")
	f.respond()
	f.failure.Reason = check.ReasonStatus
	f.run(time.Second, f.failing)
	f.want(f.first().Votes)
	f.want(f.storedVotes(), "ends", "ends", "ends")
}

func TestLastHopIsTheCommonestEndOfAtLeastTwoPaths(t *testing.T) {
	for text, want := range map[string]string{
		"": "", "a,b,,": "", "a,b,, c,b,,": "b", "a,,b, c,b": "b", "a,b, a,c,": "", ",, ,, ,,": "", "a,T a,T": "", "a,T a,": "",
		"b b a a": "a", "a a b b b": "b",
	} {
		var all []*check.Path
		for hops := range strings.FieldsSeq(text) {
			all = append(all, new(pathOver("T", strings.Split(hops, ",")...)))
		}
		if got, _ := check.LastHop(all); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}
