package ui

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// changeFirst merges fields into the first target of a cluster that has not started.
func (f *fakeCluster) changeFirst(format string, args ...any) {
	proto.Merge(f.responses["WatchCheckTargets"][0], parse[musterv1.WatchCheckTargetsResponse]("target {"+format+"}", args...))
}

// firstBar returns the levels of the first bar in a view, without repetitions.
func firstBar(s *Server, view string) string {
	bar := regexp.MustCompile(`class="marks timed".*?</div>`).FindString(get(s, view).Body.String())
	var levels []string
	for _, m := range regexp.MustCompile(`<i class="(\w+)`).FindAllStringSubmatch(bar, -1) {
		levels = append(levels, m[1])
	}
	return strings.Join(slices.Compact(levels), " ")
}

func TestEveryBarHasTheWarningsAndEndsWithThePresentStatus(t *testing.T) {
	for _, age := range []time.Duration{10 * time.Minute, 3 * day, 100 * day} {
		synctest.Test(t, func(t *testing.T) {
			f := newCluster(1, "x")
			// The target has just become Down, and the history does not have that yet.
			f.changeFirst(`history_time %s history {create_time %s transitions [{time %[2]s verdict: 1}, {time %s verdict: 2}]}`,
				ago(0), ago(age), ago(5*time.Minute))
			team, public := f.start(t, Config{}), f.start(t, Config{Public: true})
			bars := []string{firstBar(public, "")}
			for _, view := range []string{"", "?range=1h", "checks?range=7d", "checks?range=30d", "target?name=n000&target=x"} {
				bars = append(bars, firstBar(team, view))
			}
			if want := "ok warning failing"; slices.ContainsFunc(bars, func(bar string) bool { return bar != want }) {
				t.Errorf("after %v: got %q, want %q", age, bars, want)
			}
		})
	}
}

func TestNoFigureOfAYoungCheckClaimsALongerTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCluster(1, "x")
		history := fmt.Sprintf("history {create_time %s transitions {time %[1]s verdict: 1}}", ago(20*time.Minute))
		f.changeFirst("uptime: 1 measured {seconds: 1200} uptime_start %s history_time %s %s", ago(20*time.Minute), ago(0), history)
		f.responses["GetCheckHistory"] = []proto.Message{parse[musterv1.GetCheckHistoryResponse]("%s", history)}
		f.responses["ListOutages"] = nil
		team, public := f.start(t, Config{}), f.start(t, Config{Public: true})
		for _, view := range []string{"", "checks?range=1h", "checks?range=30d"} {
			wantWords(t, team, view, "100% of 20m")
		}
		wantWords(t, team, "target?name=n000&target=x", "Uptime since 1999-12-31 23:40 UTC 100% never down in 20m", "!20m Uptime")
		wantWords(t, team, "outages", "No target was down since 1999-12-31 23:40 UTC")
		wantWords(t, public, "", "100% uptime in 20m", "!30 days")
		wantWords(t, public, jsonPath, `"uptimeStart":"1999-12-31T23:40:00Z","measuredSeconds":1200`)
		wantWords(t, public, "badge/n000.svg", "100% of 20m")
	})
}
