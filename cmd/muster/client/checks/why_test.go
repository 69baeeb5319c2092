package checks

import (
	"regexp"
	"strings"
	"testing"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestWhyHasEachPathAndTheirCommonEnd(t *testing.T) {
	router := &musterv1.PathHop{Address: "10.80.5.1"}
	ends := &musterv1.Path{Address: "10.80.6.2", Hops: []*musterv1.PathHop{router, {}}}
	complete := &musterv1.Path{Address: "10.80.6.2", Reached: true, Hops: []*musterv1.PathHop{router, {Address: "10.80.6.2"}}}
	target := &musterv1.CheckTarget{LastHop: "10.80.5.1", Votes: []*musterv1.NodeVote{
		{Node: "n1", Vote: musterv1.Vote_VOTE_FAIL, Path: ends},
		{Node: "n2", Vote: musterv1.Vote_VOTE_MISSING, Path: ends},
		{Node: "n3", Vote: musterv1.Vote_VOTE_PASS, Path: complete},
		{Node: "n4", Vote: musterv1.Vote_VOTE_FAIL, Path: &musterv1.Path{Message: "the address is denied"}},
	}}
	var out strings.Builder
	explainTarget(&out, target, targetNotes(target, nil))
	for _, want := range []string{
		`n1 +path: 10.80.5.1 > \* \(10.80.6.2 not reached\)`, `n2 +path: `, `n3 +path: 10.80.5.1 > 10.80.6.2 \(10.80.6.2 reached\)`,
		`n4 +path: no trace: the address is denied`, `The paths of 2 nodes end after 10.80.5.1\.\n`,
	} {
		if !regexp.MustCompile(want).MatchString(out.String()) {
			t.Errorf("%s is missing in:\n%s", want, &out)
		}
	}
}
