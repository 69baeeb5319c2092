package objects

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// whyTarget returns the output of "muster why" for a check that has only this target.
func whyTarget(t *testing.T, target *musterv1.CheckTarget) string {
	t.Helper()
	f := newCluster(t)
	respond[*musterv1.ListCheckTargetsRequest](f, &musterv1.ListCheckTargetsResponse{Targets: []*musterv1.CheckTarget{target}})
	respond[*musterv1.GetCheckHistoryRequest](f, &musterv1.GetCheckHistoryResponse{})
	return newShell(t, f).ok("why", "check/shop")
}

func TestWhyHasEachPathAndTheirCommonEnd(t *testing.T) {
	router := &musterv1.PathHop{Address: "10.80.5.1"}
	hops := append([]*musterv1.PathHop{{}, router}, slices.Repeat([]*musterv1.PathHop{{}}, 28)...)
	ends := &musterv1.Path{Address: "10.80.6.2", Hops: hops}
	ofOlderAgent := &musterv1.Path{Address: "10.80.6.2", Hops: hops[:5]}
	complete := &musterv1.Path{Address: "10.80.6.2", Reached: true, Hops: []*musterv1.PathHop{router, {Address: "10.80.6.2"}}}
	target := &musterv1.CheckTarget{LastHop: "10.80.5.1", Votes: []*musterv1.NodeVote{
		{Node: "n1", Vote: musterv1.Vote_VOTE_FAIL, Path: ends},
		{Node: "n2", Vote: musterv1.Vote_VOTE_MISSING, Path: ends},
		{Node: "n3", Vote: musterv1.Vote_VOTE_PASS, Path: complete},
		{Node: "n4", Vote: musterv1.Vote_VOTE_FAIL, Path: &musterv1.Path{Message: "the address is denied"}},
		{Node: "n5", Vote: musterv1.Vote_VOTE_FAIL, Path: ofOlderAgent},
	}}
	out := whyTarget(t, target)
	for _, want := range []string{
		`n1 +path: \* > 10.80.5.1 > no answer up to hop 30 \(10.80.6.2 not reached\)`, `n2 +path: `,
		`n3 +path: 10.80.5.1 > 10.80.6.2 \(10.80.6.2 reached\)`,
		`n4 +path: no trace: the address is denied`, `The paths of 2 nodes end after 10.80.5.1\.\n`, `That router need not be at fault`,
		`n5 +path: \* > 10.80.5.1 > no answer up to hop 5 \(10.80.6.2 not reached; later hops were not tried\)`,
	} {
		if !regexp.MustCompile(want).MatchString(out) {
			t.Errorf("%s is missing in:\n%s", want, out)
		}
	}
}

func TestWhySaysIfAPathIsNotOfThisFailure(t *testing.T) {
	since := time.Now()
	for _, test := range []struct {
		address string
		after   time.Duration
		shared  bool
	}{{"10.80.6.2", time.Second, false}, {"10.80.6.3", time.Second, true}, {"10.80.6.2", -time.Second, true}} {
		out := whyTarget(t, &musterv1.CheckTarget{Votes: []*musterv1.NodeVote{{
			Vote: musterv1.Vote_VOTE_FAIL, Since: timestamppb.New(since), Cause: &musterv1.CheckAttempt{Address: "10.80.6.2"},
			Path: &musterv1.Path{Address: test.address, Time: timestamppb.New(since.Add(test.after)), Hops: []*musterv1.PathHop{{}}},
		}}})
		if strings.Contains(out, "another target") != test.shared {
			t.Errorf("%+v: %q", test, out)
		}
	}
}

func TestWhyNamesADependencyThatIsDownToo(t *testing.T) {
	f := newCluster(t)
	down := &musterv1.CheckTarget{Verdict: musterv1.CheckVerdict_CHECK_VERDICT_DOWN}
	respond[*musterv1.ListCheckTargetsRequest](f, &musterv1.ListCheckTargetsResponse{Targets: []*musterv1.CheckTarget{down}})
	respond[*musterv1.GetCheckHistoryRequest](f, &musterv1.GetCheckHistoryResponse{})
	s := newShell(t, f)
	s.applyChecks("", "dependsOn: db")
	s.shows("why check/a", `dependency is Down too: see "muster why check/db -n default"`)
}
