package ui

import (
	"context"
	"fmt"
	"html"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// ago returns the text of a timestamp.
func ago(d time.Duration) string { return fmt.Sprintf("{seconds: %d}", time.Now().Add(-d).Unix()) }

// words returns the text of a view without its tags, with single spaces.
func words(s *Server, view string) string {
	text := regexp.MustCompile(`<[^>]*>`).ReplaceAllString(get(s, view).Body.String(), " ")
	return strings.Join(strings.Fields(html.UnescapeString(text)), " ")
}

// wantWords checks that a view has all the texts. A text that begins with "!" must be absent.
func wantWords(t *testing.T, s *Server, view string, texts ...string) {
	t.Helper()
	page := words(s, view)
	for _, text := range texts {
		if word, absent := strings.CutPrefix(text, "!"); strings.Contains(page, word) == absent {
			t.Errorf("%q: want %q:\n%s", view, text, page)
		}
	}
}

// addCheck adds a check that is Up to a cluster that has not started. meta has more fields of its
// metadata.
func (f *fakeCluster) addCheck(name, meta string, urls ...string) {
	check := parse[musterv1.WatchChecksResponse](`type: 1 check {meta {namespace: "default" name: %q %s} status {verdict: 1}}`, name, meta)
	check.Check.Spec = &musterv1.CheckSpec{Targets: urls}
	f.responses["WatchChecks"] = append(f.responses["WatchChecks"], check)
	for _, url := range urls {
		f.responses["WatchCheckTargets"] = append(f.responses["WatchCheckTargets"], parse[musterv1.WatchCheckTargetsResponse](
			`type: 1 target {namespace: "default" check: %q target: %q verdict: 1 uptime: 1 history {create_time %s}}`, name, url, ago(day)))
	}
}

func TestTargetsPageSaysWhenItWasSlowAndForHowLongItWasDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		today := time.Now().Unix() / 86400
		f.responses["GetCheckHistory"] = []proto.Message{parse[musterv1.GetCheckHistoryResponse](`history {create_time %[1]s outages_since %[1]s
			transitions [{time %[1]s verdict: 1}, {time %[2]s verdict: 3}, {time %[3]s verdict: 1}, {time %[4]s verdict: 1 url_changed: true}]
			outages {start_time %[2]s end_time %[3]s duration {seconds: 3600} message: "refused"} days {day: %[5]d down {seconds: 3600}}}`,
			ago(40*day), ago(3*day), ago(3*day-time.Hour), ago(2*day), today-3)}
		series := parse[musterv1.GetCheckSeriesResponse](`points [{time %s step {seconds: 300} attempts: 30 mean {nanos: 20000000}},
			{time %s step {seconds: 300} attempts: 30 failed_ratio: 1},
			{time %s step {seconds: 300} attempts: 20 failed_ratio: 0.5 mean {nanos: 420000000}}]`,
			ago(5*time.Hour), ago(4*time.Hour), ago(time.Hour))
		handle(f, "GetCheckSeries", func(_ context.Context, r *musterv1.GetCheckSeriesRequest, send func(any) error) {
			send(&musterv1.GetCheckSeriesResponse{Points: series.Points, Warnings: []string{"asked for " + r.Since.AsDuration().String()}})
		})
		s := f.start(t, Config{})
		const view = "target?name=n000&target=x"
		wantWords(t, s, view, "24h 100% never down in 24h", "7d 99.4% 60m down in 7d", "mean 120ms",
			"highest mean 420ms at 1999-12-31 23:00 UTC", "asked for 24h", "60m refused", "Down 60m", "are no longer stored")
		wantWords(t, s, view+"&range=7d", "asked for 168h", "down for 60m .")
		wantWords(t, s, view+"&range=bad", "asked for 24h")
		wantText(t, s, view, `&#34;Outages&#34;:[[946425600,946429200]],&#34;Edits&#34;:[946512000]`)
	})
}

func TestTargetsPageShowsAssertionsButNoHeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		f.responses["WatchChecks"][0].(*musterv1.WatchChecksResponse).Check.Spec = parse[musterv1.CheckSpec](`probe {
			http {headers {name: "hidden" value: "hidden"} body: "hidden" valid_status_codes: [200, 401] fail_if_body_matches_regexp: "error"
				json {path: ".a" equals: "" at_least: "1" in: "b"} fail_if_header_matches {header: "A"} fail_if_header_not_matches {header: "B"}}
			tcp {query_response {expect: "^220" send: "hidden"}} websocket {query_response {expect: "pong" send: "hidden"}}
			dns {query_name: "a.test" query_type: "MX" fail_if_none_matches_regexp: "mail"} grpc {service: "cart"}
			exec {command: ["check_ntp", "hidden"]} warn_after {seconds: 1} tls {insecure_skip_verify: true}}`)
		wantWords(t, f.start(t, Config{}), "target?name=n000&target=x", "200 or 401", "does not match error", "is one of b",
			"at least 1", "header B matches", "^220", "pong", "a.test MX gets NOERROR", "cart", "check_ntp", "More than 1s",
			"Any certificate", "!hidden")
	})
}

func TestLinkToAReplacedURLLeadsToItsCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(0, "x")
		f.addCheck("one", "", "new")
		f.addCheck("two", "", "first", "second")
		f.addCheck("two-more", "", "third")
		s := f.start(t, Config{})
		wantWords(t, s, "target?name=one&target=old", "Up · one", "new")
		wantWords(t, s, "target?name=two&target=old", "first", "second", "!third")
		wantWords(t, s, "target?name=gone&target=old", "Not found")
	})
}

func TestOutagesAreSelectedByRangeAndFilterAndSayWhatIsMissing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(2, "x")
		list := parse[musterv1.ListOutagesResponse](`warnings: "some are gone" outages [
			{namespace: "default" check: "n000" target: "x" start_time %s duration {seconds: 90} message: "current"},
			{namespace: "default" check: "n001" target: "x" start_time %s end_time %[2]s count: 4 message: "old"}]`, ago(2*day), ago(3*day))
		f.responses["ListOutages"] = []proto.Message{list}
		s := f.start(t, Config{})
		wantWords(t, s, "outages", "90s so far n000 x current", "old Flapping: it went down 4 times", "some are gone")
		wantWords(t, s, "outages?range=24h", "current", "!old")
		wantWords(t, s, "outages?q=check%3Dn001", "!current", "old")
		wantText(t, s, "outages?q=a&page=2&token="+token, `href="?q=a&amp;range=7d"`)
		f.change(func() {
			f.responses["ListOutages"] = []proto.Message{&musterv1.ListOutagesResponse{NextPageToken: "more"}}
		})
		wantWords(t, f.start(t, Config{}), "outages", "only the newest outages", "!No target was down")
	})
}

func TestOutagesShowABodyOnceForEachTarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(2, "x")
		const rest = `namespace: "default" target: "x" message: "got 503, want 2xx: no database"`
		f.responses["ListOutages"] = []proto.Message{parse[musterv1.ListOutagesResponse](
			`outages [{check: "n000" %s}, {check: "n001" %[1]s}, {check: "n000" %[1]s}]`, rest)}
		if body := get(f.start(t, Config{}), "outages").Body.String(); strings.Count(body, "no database") != 2 {
			t.Errorf("want the body twice in:\n%s", body)
		}
	})
}

func TestTargetPageShowsTheErrorOfAMissingPart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		f.unknown = []string{"GetCheckSeries"}
		s := f.start(t, Config{})
		wantWords(t, s, "target?name=n000&target=x", "Not available: unknown method", "!The data below is old")
	})
}

func TestTargetsPageHasABodyOnceAndAsCode(t *testing.T) {
	const body = `{"error":"the pool is exhausted"}`
	for _, message := range []string{"got 503, want 2xx: " + body, "the body lacks a: " + body + " (after a redirect to https://a.test/)"} {
		synctest.Test(t, func(t *testing.T) {
			f := newCluster(1, "x")
			vote := fmt.Sprintf("votes {vote: VOTE_FAIL cause {message: %q}}", message)
			f.changeFirst("message: %q %s %[2]s", message, vote)
			f.responses["GetCheckHistory"] = []proto.Message{parse[musterv1.GetCheckHistoryResponse](
				`history {transitions {message: %q %s} outages {message: %q}}`, message, vote, message[:40]+"…")}
			s := f.start(t, Config{})
			if page := words(s, "target?name=n000&target=x"); strings.Count(page, `{"error"`) != 1 {
				t.Errorf("want the body once:\n%s", page)
			}
			wantText(t, s, "target?name=n000&target=x", `<code class="body">`+html.EscapeString(body)+"</code>")
		})
	}
}

func TestOnlyTheTeamSeesTheDescriptionAndOnlyAWebLinkAsRunbook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(0, "x")
		f.addCheck("a", pair("annotations", "description", "Call Ann.")+pair("annotations", "runbook_url", "https://wiki.test/a"), "url")
		f.addCheck("b", pair("annotations", "runbook_url", "javascript:alert(1)"), "url")
		team, public := f.start(t, Config{}), f.start(t, Config{Public: true})
		wantText(t, team, "target?name=a", `Call Ann. <a href="https://wiki.test/a"`)
		wantWords(t, team, "target?name=b", "!Runbook")
		for _, view := range []string{"", jsonPath, feedPath} {
			if body := get(public, view).Body.String(); strings.Contains(body, "Call Ann") || strings.Contains(body, "wiki.test") {
				t.Errorf("%q leaks:\n%s", view, body)
			}
		}
	})
}

func TestTimesAreTrueWithoutTheScript(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		f.changeFirst("since %s", ago(time.Hour))
		f.responses["ListEvents"] = []proto.Message{parse[musterv1.ListEventsResponse](`events {last_time %s}`, ago(time.Minute))}
		s := f.start(t, Config{})
		wantWords(t, s, "", "Down since 1999-12-31 23:00 UTC")
		wantWords(t, s, "pod?name=n000", "at 1999-12-31 23:59:00 UTC")
		for _, view := range allViews("x") {
			wantWords(t, s, view, "!for 1999", "!for since", "!UTC ago", "!UTC so far", "!:00Z")
		}
	})
}

func TestNarrowRowsBeginWithWhatTellsTheTargetsOfACheckApart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(0, "x")
		f.addCheck("paths", "", "https://shop.test/v1/cart", "https://shop.test/v1/cart2")
		f.addCheck("hosts", "", "tcp://db1:5432", "tcp://db2:5432")
		f.addCheck("schemes", "", "http://a.test/", "https://a.test/")
		f.addCheck("single", "", "https://single.test/")
		wantWords(t, f.start(t, Config{}), "", "paths …/cart ", "paths …/cart2", "hosts db1:5432", "schemes http://a.test/", "!single.test")
	})
}
