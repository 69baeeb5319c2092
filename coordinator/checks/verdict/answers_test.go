package verdict

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/uptime/report"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// shopAndDatabase returns a world with the checks db and shop, which are Up.
func shopAndDatabase(t *testing.T, dependsOn string) *world {
	w := newWorld(t, "", "", "")
	w.apply("db", 1)
	w.apply("shop", 1, func(c *check.Check) { c.Spec.DependsOn = dependsOn })
	w.cast(idOf("db", 0), "PPP")
	w.cast(idOf("shop", 0), "PPP")
	w.skip(time.Second)
	return w
}

func TestDependsOnChangesNoRecordOfATargetThatAnswers(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		with, without := shopAndDatabase(t, "db"), shopAndDatabase(t, "")
		for range 15 {
			db := rapid.SampledFrom([]string{"SSS", "TTT", "PPP", "EEE", "TPP", "---"}).Draw(r, "db")
			// Only the third node may get no answer, so each quorum has one that does.
			shop := rapid.StringMatching("[SPW]{2}[SPWTFE-]").Draw(r, "shop")
			pause := time.Duration(rapid.IntRange(1, 50).Draw(r, "seconds")) * time.Second
			for _, w := range []*world{with, without} {
				w.cast(idOf("db", 0), db)
				w.cast(idOf("shop", 0), shop)
				w.skip(pause)
			}
		}
		if diff := cmp.Diff(without.table.Record(idOf("shop", 0)), with.table.Record(idOf("shop", 0))); diff != "" {
			r.Fatalf("-without +with:\n%s", diff)
		}
	})
}

func TestTargetIsUnknownFromItsFirstFailureUntilItAnswersANode(t *testing.T) {
	w := shopAndDatabase(t, "db")
	began := w.now
	w.cast(idOf("shop", 0), "TTF")
	w.skip(20 * time.Second)
	w.cast(idOf("db", 0), "TTT")
	w.skip(time.Second)
	if since := w.want("shop", check.Unknown, check.ReasonDependency).Since; !since.Equal(began) {
		t.Errorf("Unknown since %v, want %v", since, began)
	}
	w.cast(idOf("shop", 0), "TTS")
	w.want("shop", check.Down, check.ReasonStatus)
}

func TestDependencyThatNoNodeCanProbeHidesNoShortOutage(t *testing.T) {
	for _, dependency := range []string{"db", "job"} {
		w := shopAndDatabase(t, dependency)
		addPushCheck(w.table, "job", "", w.now)
		w.cast(idOf("db", 0), "EEE")
		for _, votes := range []string{"FFF", "FFF", "PPP"} {
			w.cast(idOf("shop", 0), votes)
			w.skip(2 * time.Second)
		}
		w.wantVerdicts("shop", "[Up Down Up]")
	}
}

func TestOutageThatEndsInTheWaitForTheDependencyIsRecorded(t *testing.T) {
	for name, db := range map[string]struct{ before, during, want string }{
		"passes":               {"PPP", "PPP", "[Up Down Up]"},
		"has no new result":    {"PPP", "---", "[Up Down Up]"},
		"has a broken route":   {"TPP", "---", "[Up Down Up]"},
		"fails for a time too": {"PPP", "T--", "[Up Unknown Up]"},
	} {
		t.Run("the dependency "+name, func(t *testing.T) {
			w := shopAndDatabase(t, "db")
			w.cast(idOf("db", 0), db.before)
			w.skip(time.Second)
			began := w.now
			w.cast(idOf("shop", 0), "TFT")
			w.cast(idOf("db", 0), db.during)
			w.skip(20 * time.Second)
			w.cast(idOf("shop", 0), "P--")
			w.wantVerdicts("shop", "[Up]")
			w.cast(idOf("shop", 0), "PPP")
			w.wantVerdicts("shop", db.want)
			if start := w.table.Record(idOf("shop", 0)).Transitions[1].Time; !start.Equal(began) {
				t.Errorf("the outage began at %v, want %v", start, began)
			}
		})
	}
}

func TestWorkingDependencyHidesNoOutageOfAnyLength(t *testing.T) {
	verdicts := func(dependsOn string, length time.Duration) string {
		w := newWorld(t, "", "", "")
		w.apply("uplink", 2, func(c *check.Check) { c.Spec.Probe.Period = 5 * time.Minute })
		w.apply("web", 1, func(c *check.Check) { c.Spec.DependsOn = dependsOn })
		deadHost := func(_, url string) bool { return url == urlOf("uplink", 0) }
		w.fail(deadHost)
		w.run(8 * time.Minute)
		w.fail(func(_, url string) bool { return url != urlOf("uplink", 1) })
		w.run(length)
		w.fail(deadHost)
		w.run(time.Minute)
		return w.verdicts("web", 0)
	}
	for length := 20 * time.Second; length < 70*time.Second; length += 4 * time.Second {
		if got, want := verdicts("uplink", length), verdicts("", length); got != want {
			t.Errorf("an outage of %v gave the verdicts %s, and %s without dependsOn", length, got, want)
		}
	}
}

func TestSlowDependencyDoesNotDelayATargetWithAShortPeriod(t *testing.T) {
	w := shopAndDatabase(t, "db")
	for range 6 {
		w.cast(idOf("shop", 0), "FFF")
		pass := &check.Attempt{Time: w.now.Add(-2 * time.Second), Duration: 2 * time.Second, Outcome: spec.OutcomeSuccess}
		for node := range w.agents {
			w.table.Observe(node, check.VoteReport{Handle: w.table.target(idOf("db", 0)).handle, Vote: check.VotePass, Attempt: pass}, w.now)
		}
		w.skip(time.Second)
	}
	w.want("shop", check.Down, check.ReasonRefused)
}

func TestOnlyTheTimeWithAnswersIsDownWhileTheDependencyIsDown(t *testing.T) {
	w := shopAndDatabase(t, "db")
	for _, votes := range []string{"SSS", "TTT", "SSS", "FFF", "SSS", "PPP"} {
		w.cast(idOf("db", 0), "TTT")
		w.cast(idOf("shop", 0), votes)
		w.skip(20 * time.Second)
	}
	got := report.Sum(w.table.Pasts(idOf("shop", 0).Check, w.now), check.MonthOf(w.now))
	if got.Down != 60 || got.DependencyDown != 40 || got.OutageCount != 1 {
		t.Errorf("got %+v, want one outage of 60 s, and 40 s without an answer", got)
	}
}
