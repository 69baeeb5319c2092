package ui

import (
	"strings"
	"testing"
	"testing/synctest"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestOnlyThePrivatePageNamesTheLastURLOfAPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		vote := parse[musterv1.NodeVote](`node: "n1" vote: VOTE_PASS cause {message: "status 200 (after a redirect to https://login.test/)"
			redirected: true last_url: "https://login.test/" passed_elsewhere: true}`)
		f.responses["WatchCheckTargets"][0].(*musterv1.WatchCheckTargetsResponse).Target.Votes = []*musterv1.NodeVote{vote}
		wantWords(t, f.start(t, Config{}), "target?name=n000&target=x", "status 200 (after a redirect to https://login.test/)", "followRedirects")
		public := f.start(t, Config{Public: true, Selector: "label=x"})
		for _, view := range append(allViews("x"), "status.json", "feed.atom") {
			if body := get(public, view).Body.String(); strings.Contains(body, "login.test") {
				t.Errorf("the public %q has the last URL:\n%s", view, body)
			}
		}
	})
}
