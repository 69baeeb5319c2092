package ui

import (
	"encoding/xml"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/ui/chart"
	"github.com/musterhq/muster/ui/health"
)

func TestPagesShowTheNoticesOfTheirTimeAndThePublicPageOnlyItsOwn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(0, "x")
		f.addCheck("shop", pair("labels", "team", "hidden"), "hidden")
		list := &musterv1.ListNoticesResponse{}
		add := func(namespace, team, spec, status string) {
			list.Notices = append(list.Notices, parse[musterv1.Notice](`meta {namespace: %q name: "hidden" uid: "%d" create_time %s}
				spec {selector {match_labels {key: "team" value: %q}} %s} status {%s}`, namespace, len(list.Notices), ago(20*day), team, spec, status))
		}
		active := "active: true start_time " + ago(time.Hour)
		add("default", "hidden", `type: 2 public: true message: "resolved." end_time `+ago(13*day), "")
		add("default", "hidden", `type: 1 public: true message: "planned."`, "start_time "+ago(-6*day))
		add("default", "hidden", `type: 2 public: true message: "active.\x01"`, active)
		add("default", "hidden", `type: 2 public: true message: "never: too old" end_time `+ago(15*day), "")
		add("default", "hidden", `type: 1 public: true message: "never: too early"`, "start_time "+ago(-8*day))
		add("default", "hidden", `type: 1 public: true message: "never: a past maintenance" end_time `+ago(day), "")
		add("default", "hidden", `type: 2 message: "hidden: private"`, active)
		add("default", "other", `type: 2 public: true message: "hidden: other checks"`, active)
		add("other", "hidden", `type: 2 public: true message: "hidden: other namespace"`, active)
		f.responses["ListNotices"] = []proto.Message{list}
		shown := []string{"active.", "planned.", "resolved.", "!never:"}
		wantWords(t, f.start(t, Config{}), "", append(shown, "hidden: private", "hidden: other checks", "hidden: other namespace")...)
		s := f.start(t, Config{Public: true})
		for _, view := range []string{"", jsonPath, feedPath} {
			wantWords(t, s, view, shown...)
			if body := get(s, view).Body.String(); strings.Contains(body, "hidden") {
				t.Errorf("%q leaks:\n%s", view, body)
			}
		}
		wantWords(t, s, "", "There is an incident", "!All services are up")
		var got feed
		if err := xml.Unmarshal(get(s, feedPath).Body.Bytes(), &got); err != nil || got.Entries[0].Title != "Active incident: shop" {
			t.Errorf("the feed is %+v: %v", got, err)
		}

		list.Notices = list.Notices[3:]
		wantWords(t, f.start(t, Config{Public: true}), "", "All services are up")
	})
}

func TestPausedCheckIsUnderMaintenanceOnThePublicPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(2, "x")
		proto.Merge(f.responses["WatchCheckTargets"][0],
			parse[musterv1.WatchCheckTargetsResponse](`target {paused: true paused_by: "hidden" paused_until %s}`, ago(-14*time.Hour)))
		s := f.start(t, Config{Public: true})
		wantWords(t, s, "", "1 of 2 services is under maintenance", "n000 Maintenance until 2000-01-01 14:00 UTC", "!hidden")
		wantWords(t, s, jsonPath, `"status":"Maintenance","until":"2000-01-01T14:00:00Z"`, "!hidden")
		wantWords(t, f.start(t, Config{}), "checks", "Down, paused until 2000-01-01 14:00 UTC")
	})
}

func TestAPausedTargetDoesNotHideTheOutageOfAnother(t *testing.T) {
	c := parse[musterv1.Check]("status {verdict: CHECK_VERDICT_DOWN}")
	for _, targets := range [][]*musterv1.CheckTarget{{{Paused: true}, {}}, {{}, {Paused: true}}} {
		if got := newCheck(c, targets).State; got.Level != health.Failing {
			t.Errorf("got %+v", got)
		}
	}
}

func TestPublicOutagesOfOneCheckAreMergedAndThoseOfOthersLeftOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(0, "x")
		f.addCheck("shop", pair("annotations", "muster.dev/display-name", "My Shop"), "a", "b")
		list := &musterv1.ListOutagesResponse{}
		add := func(check string, start, end, down time.Duration) {
			list.Outages = append(list.Outages, parse[musterv1.Outage](`namespace: "default" check: %q start_time %s end_time %s
				duration {seconds: %d}`, check, ago(start*time.Minute), ago(end*time.Minute), down*60))
		}
		add("unselected", 10, 5, 5)
		add("shop", 40, 30, 10)
		add("shop", 50, 20, 3) // flapping
		add("shop", 95, 80, 15)
		add("shop", 99, 98, 1)
		add("shop", 100, 90, 10)
		f.responses["ListOutages"] = []proto.Message{list}
		s := f.start(t, Config{Public: true})
		wantWords(t, s, jsonPath, `"outages":[`+
			`{"check":"My Shop","name":"shop","startTime":"1999-12-31T23:10:00Z","durationSeconds":780,"ongoing":false},`+
			`{"check":"My Shop","name":"shop","startTime":"1999-12-31T22:20:00Z","durationSeconds":1200,"ongoing":false}]`)
		wantWords(t, s, feedPath, "My Shop was down for 20m", "!unselected")
	})
}

func TestTheBarOfTheFirstWeekIsGreenOnlyWhereItWasMeasured(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		history := ""
		for i, state := range []string{"verdict: 1", "verdict: 3", "verdict: 3 paused: true", "verdict: 1", "verdict: 4", "verdict: 1"} {
			history += fmt.Sprintf("transitions {time %s %s} ", ago(time.Duration(80-10*i)*time.Minute), state)
		}
		s := &view{snapshot: &snapshot{Time: time.Now(), Stale: errors.New("unreachable"), Contact: time.Now().Add(-10 * time.Minute)}}
		s.Axis = chart.NewWideAxis(s.Time, s.Time.Add(-89*time.Minute), true)
		var got []string
		target := parse[musterv1.CheckTarget]("history {%s}", history)
		for _, m := range slices.Compact(s.Bar(&publicCheck{targets: []*musterv1.CheckTarget{target}}).Marks[:s.Axis.N]) {
			got = append(got, m.Level.String())
		}
		if want := "[unknown ok failing unknown ok unknown ok unknown]"; fmt.Sprint(got) != want {
			t.Errorf("got %v, want %s", got, want)
		}
	})
}

func TestANewTextOfANoticeIsANewEntryOfTheFeed(t *testing.T) {
	id := func(message string) string {
		n := &notice{Updates: []update{{Message: message}}}
		return publicFeed(&view{snapshot: &snapshot{Notices: []*notice{n}}}, nil).Entries[0].ID
	}
	if id("We are looking into it") == id("We have found the cause") {
		t.Error("both texts have the same ID")
	}
}

func TestLogoMustBeASmallPictureAndRunsNoScript(t *testing.T) {
	const svg = `<svg xmlns="http://www.w3.org/2000/svg"><script>alert(1)</script></svg>`
	file := filepath.Join(t.TempDir(), "logo")
	for content, want := range map[string]string{
		svg: "image/svg+xml", "\x89PNG\r\n\x1a\n": "image/png", "<html>": "is not an SVG", "": "is not an SVG",
		svg + strings.Repeat(" ", maxLogo): "larger than 256 KiB",
	} {
		os.WriteFile(file, []byte(content), 0o600)
		logo, err := LoadLogo(file)
		if err != nil {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%.20q: %v, want %s", content, err, want)
			}
			continue
		}
		synctest.Test(t, func(t *testing.T) {
			s := newCluster(1, "x").start(t, Config{Public: true, Logo: logo})
			wantText(t, s, "", `<img src="./logo"`)
			h := get(s, "logo").Header()
			if !strings.HasPrefix(h.Get("Content-Type"), want) || !strings.HasSuffix(h.Get("Content-Security-Policy"), "sandbox") {
				t.Errorf("%.20q has the headers %v", content, h)
			}
		})
	}
}

func TestIncidentHasItsDatedUpdatesAndEndsWithItsResolution(t *testing.T) {
	for end, lastText := range map[time.Duration]string{time.Hour: "This incident is resolved.", 2 * time.Hour: "We have a fix."} {
		synctest.Test(t, func(t *testing.T) {
			f := newCluster(1, "x")
			f.responses["ListNotices"] = []proto.Message{parse[musterv1.ListNoticesResponse](`notices {meta {namespace: "default" create_time %s}
				spec {type: 2 public: true all_checks: true message: "We are looking." updates {time %s message: "We have a fix."} end_time %s}}`,
				ago(3*time.Hour), ago(2*time.Hour), ago(end))}
			team, public := f.start(t, Config{}), f.start(t, Config{Public: true})
			for _, s := range []*Server{team, public} {
				wantWords(t, s, "", "1999-12-31 21:00 UTC We are looking. 1999-12-31 22:00 UTC We have a fix.", lastText)
			}
			wantWords(t, public, jsonPath, `"message":"`+lastText+`","updates":[{"time":"1999-12-31T21:00:00Z","message":"We are looking."}`)
			wantWords(t, public, feedPath, "Resolved incident: n000 "+lastText, "Incident: n000 We are looking.")
		})
	}
}

func TestFlakyServiceIsRecoveringOnceItsAttemptsPass(t *testing.T) {
	for ratio, want := range map[float64][]string{0: {"n000 Recovering", "!fail now"}, 0.2: {"n000 Warning", "20% fail now"}} {
		synctest.Test(t, func(t *testing.T) {
			f := newCluster(1, "x")
			f.responses["WatchChecks"][0].(*musterv1.WatchChecksResponse).Check.Status.Verdict = musterv1.CheckVerdict_CHECK_VERDICT_WARNING
			f.changeFirst("verdict: CHECK_VERDICT_WARNING reason: CHECK_REASON_FLAKY")
			f.responses["WatchCheckTargets"][0].(*musterv1.WatchCheckTargetsResponse).Target.FailureRatio = ratio
			s := f.start(t, Config{Public: true})
			wantWords(t, s, "", want...)
			wantWords(t, s, jsonPath, `"status":"Warning"`)
		})
	}
}
