package objects

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
)

func TestProbeNowTriesAStoredCheckAndChangesNothing(t *testing.T) {
	t.Parallel()
	s, url, status := checkShell(t)
	s.shows("create check shop --period 24h --nodes 2 "+url, `Up from 2 of 2`)
	s.shows("probe now check/shop", `^TIME.*\n(.* n\d +success .*status 200.*\n){2}exit 0`)
	s.shows("probe now check shop --all-nodes -o json", `^(\{.*"node":"n\d".*\}\n){3}exit 0`)
	s.shows("probe now check/shop --trace", `\n\nNODE +TARGET +PATH\n(n\d +http\S+ +.*--check-trace=false.*\n){2}exit 0`)
	status.Store(http.StatusServiceUnavailable)
	for range 3 {
		s.shows("probe now check/shop", `(?s)failure .*got 503.*exit 1`)
	}
	if history := s.ok("probe", "history", "check/shop"); strings.Contains(history, "failure") {
		t.Errorf("the history has changed:\n%s", history)
	}
	s.shows("get checks", `shop +Up`)
	s.shows("probe now check/shop -n other", `(?s)"shop" not found.*exit 1`)
}

func TestProbeNowTriesAURL(t *testing.T) {
	t.Parallel()
	s, url, status := checkShell(t)
	s.shows("probe now "+url, `(?s)n1 +success.*n2 +success.*n3 +success.*exit 0`)
	status.Store(http.StatusNotFound)
	s.shows("probe now "+url, `(?s)failure .*got 404.*exit 1`)
	s.shows("probe now http://127.0.0.2/", `(?s)errored .*--check-allow 127.0.0.2.*exit 1`)
	s.shows("get checks -o name", `^(No .*\n)?exit 0`)
}

func TestProbeNowSaysWhatItCannotProbe(t *testing.T) {
	t.Parallel()
	s, url, _ := checkShell(t)
	many := "create check many"
	for i := range 21 {
		many += fmt.Sprint(" ", url, i)
	}
	s.shows(many, `exit 0`)
	s.shows("create check backup push://backup", `exit 0`)
	for args, want := range map[string]string{
		"": `want one pod.*exit 2`, "many": `check/many.*exit 1`, "node/n1": `exit 2`, "web --trace": `exit 2`, url + " " + url: `exit 2`,
		"check/gone":         `"gone" not found.*exit 1`,
		"check/backup":       `no node probes a push:// target.*exit 1`,
		"push://backup":      `no node probes a push:// target.*exit 2`,
		"gopher://a.test":    `targets\[0\].*exit 1`,
		"dns://127.0.0.1":    `spec.dns: .*A URL alone works with http://.*apply a check.*exit 1`,
		"icmp://127.0.0.1":   `no node has the handler icmp.*exit 1`,
		"check/many":         `/20 .*exit 0`,
		"check/many --trace": `21 targets, and at most 20 can be traced.*exit 1`,
	} {
		s.shows("probe now "+args, "(?s)"+want)
	}
}

func TestOnlyOneNamedCheckCountsAsACheck(t *testing.T) {
	s := newShell(t, newCluster(t))
	const lookedUp, refused = `check "shop" not found`, "want one pod"
	for args, want := range map[string]string{
		"check/shop": lookedUp, "checks shop": lookedUp,
		"": refused, "check/a check/b": refused,
		"shop": `pod "shop" not found`, "check": `pod "check" not found`, "pod/shop": `pod "shop" not found`,
	} {
		if got := s.run(strings.Fields("probe now " + args)...); !strings.Contains(got.stderr, want) {
			t.Errorf("%q: got %q, want %q", args, got.stderr, want)
		}
	}
}
