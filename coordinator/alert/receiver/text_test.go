package receiver

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/alert/rules"
)

func TestEachStateOfAnAlertMakesSenseAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down := outages(1)[0]
		node := rules.New(rules.NodeLost, rules.Critical, time.Now(), "Lost: m3", "Node m3 is lost", "its pods run on m1")
		gap := rules.New(rules.MonitoringGap, rules.Warning, time.Now(), "Gap", "No target was checked for 8h", "no leader")
		time.Sleep(8 * time.Hour)
		up := down.Ended("now Up", time.Now())
		const since, span = "since 2000-01-01 00:00:00 UTC", "\nfrom 2000-01-01 00:00:00 UTC to 2000-01-01 08:00:00 UTC"
		check := func(want string, reminder bool, alerts ...*rules.Alert) {
			t.Helper()
			if got := compose(Message{Alerts: alerts, Reminder: reminder}, maxText, plain).titled(); !strings.HasPrefix(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		check("Down: shop\nhttp://t0.test/ is Down (check/shop): got 503, want 2xx\n3 of 3 nodes fail, "+since, false, down)
		check("Reminder: Down: shop\nhttp://t0.test/ is still Down, for 8h (check/shop): got 503", true, down)
		check("Up: shop\nhttp://t0.test/ is now Up (check/shop), after 8h Down. The cause was: got 503, want 2xx"+span, false, up)
		check("Lost: m3\nNode m3 is lost (NodeLost): its pods run on m1\n"+since, false, node)
		check("Ended: Lost: m3\nResolved: Node m3 is lost (NodeLost, resolved after 8h). The alert said: its pods run on m1", false,
			node.Ended("resolved", time.Now()))
		check("Gap\nNo target was checked for 8h (MonitoringGap): no leader"+span, false, gap.Ended("resolved", time.Now()))
		check("Lost: m3 and more (1 new, 1 resolved)\nNode m3", false, up, node)
		deleted := node.Ended("deleted", time.Now())
		check("Ended: Lost: m3\nEnded: Node m3 is lost (NodeLost, deleted after 8h)", false, deleted)
		check("Lost: m3 and more (1 new, 1 resolved, 2 ended)\n", false, up, node, deleted, down.Ended("paused", time.Now()))
		again := *down
		again.Unsilenced = true
		check("Still open: Down: shop\nNobody has this now: its acknowledgement or silence has ended\nhttp://t0.test/ is still Down, for 8h",
			false, &again)
		check("Lost: m3 and more (1 new, 1 still open)\nNode m3", false, &again, node)
	})
}

func TestEndWithoutRecoveryClaimsNoDowntime(t *testing.T) {
	down := outages(1)[0]
	for _, resolution := range []string{"no longer checked", "paused"} {
		for _, unseen := range []bool{false, true} {
			end := down.Ended(resolution, down.StartsAt.Add(time.Hour))
			end.Unseen = unseen
			want := "http://t0.test/ is " + resolution + " (check/shop), 60m after it became Down"
			if got := headlineOf(end, false); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
	}
}

func TestLongMessageNamesEachKindAndCountsTheRest(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		alerts := outages(rapid.IntRange(1, 100).Draw(t, "outages"))
		alerts[0].Annotations["description"] = strings.Repeat(rapid.String().Draw(t, "reason"), 500)
		alerts[0].Annotations["summary"] = strings.Repeat("a", rapid.IntRange(1, 2000).Draw(t, "URL")) + " is Down (check/shop)"
		targets := rapid.IntRange(0, 500).Draw(t, "targets")
		group := rules.New(rules.ChecksUnknown, rules.Warning, time.Now(), "Unknown", "Targets are Unknown", "")
		group.Annotations["targets"] = strings.Repeat("http://u/ (check/u)\n", targets)
		node := rules.New(rules.NodeLost, rules.Critical, time.Now(), "Lost", "Node m3 is lost", "").Ended("resolved", time.Now())
		limit := rapid.SampledFrom([]int{services["pushover"].textLimit, maxText}).Draw(t, "limit")

		text := compose(Message{Alerts: append(alerts, node, group), ExternalURL: page}, limit, markdown).titled()
		counted := func(unit string) int {
			count, _ := strconv.Atoi(regexp.MustCompile(fmt.Sprintf(`(\d+) more %s|$`, unit)).FindStringSubmatch(text)[1])
			return count
		}
		switch {
		case len(text) > limit || !utf8.ValidString(text) || strings.Count(text, "`")%2 != 0:
			t.Fatalf("%d bytes: %s", len(text), text)
		case !regexp.MustCompile(`(?s)is Down.*are Unknown.*m3 is lost.*` + page).MatchString(text):
			t.Fatalf("a kind is missing or out of order: %s", text)
		case strings.Count(text, "is Down")+counted("alerts") != len(alerts), strings.Count(text, "check/u")+counted("targets") != targets:
			t.Fatalf("wrong counts: %s", text)
		}
	})
}

func TestLinkHasNoCredentials(t *testing.T) {
	for _, base := range []string{"http://a/b", "http://a/b/", "http://a/b?token=t", "http://a/b/#token=t", "http://u:t@a/b"} {
		if got := (Message{ExternalURL: base}).link("/nodes"); got != "http://a/b/nodes" {
			t.Errorf("%s: got %s", base, got)
		}
	}
}

func TestThreeTargetsBehindOneRouterShareALine(t *testing.T) {
	alerts := outages(16)
	for i, alert := range alerts[:15] {
		alert.Annotations[rules.LastHop] = "10.80.5.1"
		if i >= 13 {
			alert.Annotations[rules.LastHop] = "10.80.9.1"
		}
	}
	alerts[12] = alerts[12].Ended("now Up", time.Now())
	for _, reminder := range []bool{false, true} {
		text := compose(Message{Alerts: alerts, Reminder: reminder}, maxText, plain).text
		if !strings.HasPrefix(text, "12 targets are Down behind 10.80.5.1: got 503, want 2xx\ncheck/shop, since ") ||
			strings.Count(text, "behind") != 1 || strings.Count(text, "http://t") != 4 {
			t.Errorf("got %s", text)
		}
	}
}

func TestAlertsBeyondTheRoomOfAMessageAreOnlyCounted(t *testing.T) {
	message := Message{Alerts: outages(2000)}
	var text string
	allocations := testing.AllocsPerRun(1, func() { text = compose(message, maxText, plain).text })
	if each := int(allocations) / len(message.Alerts); each > 15 {
		t.Errorf("%d allocations for each alert", each)
	}
	if want := fmt.Sprint("and ", len(message.Alerts)-strings.Count(text, " is Down"), " more alerts"); !strings.Contains(text, want) {
		t.Errorf("got %q, want %q", text, want)
	}
}
