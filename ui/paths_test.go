package ui

import (
	"strings"
	"testing"
	"testing/synctest"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestOnlyTheTargetsPageShowsPaths(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		traced := func(router string) []*musterv1.NodeVote {
			const text = `node: "n1" vote: VOTE_FAIL path {address: "T" hops {address: %q} %s}`
			return []*musterv1.NodeVote{parse[musterv1.NodeVote](text, router, strings.Repeat("hops {} ", 29))}
		}
		f := newCluster(2, "x")
		votes := append(traced("10.80.5.1"), parse[musterv1.NodeVote](`node: "n2" path {message: "<b>denied"}`))
		f.responses["WatchCheckTargets"][0].(*musterv1.WatchCheckTargetsResponse).Target.Votes = votes
		f.responses["GetCheckHistory"][0].(*musterv1.GetCheckHistoryResponse).History.Transitions[0].Votes = traced("10.80.6.1")
		s := f.start(t, Config{})
		wantWords(t, s, "target?name=n000&target=x", "10.80.5.1 last answer on 1 path", "n2 no trace", "Paths at that time n1 10.80.6.1")
		wantText(t, s, "target?name=n000&target=x", "&lt;b&gt;denied")
		wantWords(t, s, "target?name=n001&target=x", "!--trace")
		public := f.start(t, Config{Public: true, Selector: "label=x"})
		for _, view := range append(allViews("x"), "status.json", "feed.atom") {
			if body := get(public, view).Body.String(); strings.Contains(body, "10.80.") {
				t.Errorf("the public %q has a router:\n%s", view, body)
			}
		}
	})
}
