package verdict

import (
	"math"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/checks/series"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// outage fails all attempts for a time, and then lets them pass for a time.
func (w *world) outage(down, up time.Duration) {
	w.failAll()
	w.run(down)
	w.fail(nil)
	w.run(up)
}

func (w *world) history() *check.TargetRecord { return w.table.History(idOf("web", 0), w.now) }

func pausedUntil(end time.Time) func(*check.Check) {
	return func(c *check.Check) {
		c.Annotations = map[string]string{spec.AnnotationPauseUntil: end.Format(time.RFC3339)}
	}
}

func healthyWeb(t *testing.T) *world {
	w := newWorld(t, "a", "b", "c")
	w.apply("web", 1)
	w.run(time.Minute)
	return w
}

func TestATargetKeepsItsLastFiftyOutagesWithTheirReasons(t *testing.T) {
	w := healthyWeb(t)
	for i := 1; i <= uptime.MaxOutages+2; i++ {
		w.outage(time.Minute, uptime.FlapWindow/2)
		if got := w.history(); len(got.Outages) != min(i, uptime.MaxOutages) || got.OutagesSince.IsZero() != (i <= uptime.MaxOutages) {
			t.Fatalf("after %d outages: got %d, complete since %v", i, len(got.Outages), got.OutagesSince)
		}
	}
	w.restart(time.Second)
	for _, got := range w.history().Outages {
		if got.Reason != check.ReasonTimeout || got.Message != "no response" || got.Count != 1 || got.Duration != got.EndTime.Sub(got.StartTime) {
			t.Fatalf("got %+v", got)
		}
	}
}

func TestATimeOfFlappingIsOneOutage(t *testing.T) {
	w := healthyWeb(t)
	w.outage(time.Minute, time.Hour)
	for range 2 * uptime.MaxOutages {
		w.outage(time.Minute, 3*time.Minute)
	}
	w.run(uptime.FlapWindow)
	w.outage(time.Minute, time.Minute)
	w.outage(time.Minute, 0)
	history := w.history()
	var counts []int32
	var total time.Duration
	for _, outage := range history.Outages {
		counts = append(counts, outage.Count)
		total += outage.Duration
	}
	if down := history.Measure(time.Time{}, w.now).Down; !slices.Equal(counts, []int32{1, 2 * uptime.MaxOutages, 1, 1}) || total != down {
		t.Fatalf("got the counts %v and %v in all, want %v", counts, total, down)
	}
	if last := history.Outages[3]; !last.EndTime.IsZero() || len(w.table.Record(idOf("web", 0)).Outages) != 3 {
		t.Errorf("the current outage is %+v", last)
	}
}

func TestFlappingDoesNotHideALongerOutage(t *testing.T) {
	w := healthyWeb(t)
	for range 3 {
		w.outage(time.Minute, time.Minute)
	}
	target := w.table.target(idOf("web", 0))
	target.reason, target.message = check.ReasonStatus, "got 401"
	w.table.transition(target, check.Down, false, w.now)
	for after, want := range map[time.Duration]int{uptime.FlapWindow / 2: 1, uptime.FlapWindow: 2} {
		past := w.table.Past(idOf("web", 0))
		if got, _ := past.Outages(w.table.calendar, w.now.Add(after)); len(got) != want || got[want-1].Message != "got 401" {
			t.Errorf("after %v: got %+v", after, got)
		}
	}
}

func TestTheDowntimeOfACheckIsThatOfItsWorstTarget(t *testing.T) {
	var targets []*check.TargetStatus
	for _, down := range []time.Duration{0, time.Minute, time.Second} {
		targets = append(targets, &check.TargetStatus{Verdict: check.Up, Downtime: &down})
	}
	if got := Summarize(targets).Downtime; *got != time.Minute {
		t.Errorf("got %v", got)
	}
}

func TestOnlyARecoveryOrANewURLEndsAnOutage(t *testing.T) {
	w := healthyWeb(t)
	w.apply("web", 1, pausedUntil(w.now.Add(10*time.Minute)))
	w.outage(3*time.Minute, 3*time.Minute)
	w.failAll()
	w.run(5 * time.Minute) // one minute beyond the pause
	w.apply("web", 1, pausedUntil(w.now.Add(time.Hour)))
	w.run(61 * time.Minute)
	w.restart(time.Hour)
	w.run(time.Minute)
	if got := w.history().Outages; len(got) != 1 || got[0].Count != 1 || got[0].Duration.Round(time.Minute) != 3*time.Minute {
		t.Fatalf("got %+v, want one outage of three minutes", got)
	}
	w.apply("web", 0, withTargets("http://other.test/"))
	w.run(time.Minute)
	got := w.table.History(TargetID{Check: idOf("web", 0).Check, URL: "http://other.test/"}, w.now).Outages
	if len(got) != 2 || got[0].PreviousTarget != urlOf("web", 0) || got[1].PreviousTarget != "" {
		t.Errorf("after an edit: got %+v", got)
	}
}

func TestAnOutageHasItsVotesAfterSixtyNightlyWindows(t *testing.T) {
	testenv.Slow(t, "simulates 120 nights")
	for _, stopsAtNight := range []bool{false, true} {
		w := healthyWeb(t)
		w.outage(time.Minute, time.Minute)
		for range 60 {
			w.now = w.now.Add(spec.Day)
			w.run(time.Minute)
			w.apply("web", 1, pausedUntil(w.now.Add(4*time.Minute)))
			if stopsAtNight {
				w.outage(time.Minute, time.Minute)
			}
			w.run(5 * time.Minute)
		}
		got := w.history()
		outage := got.Transitions[slices.IndexFunc(got.Transitions, func(s check.Transition) bool { return s.Verdict == check.Down })]
		if outage.Paused || len(outage.Votes) != 3 || outage.Message == "" || len(got.Outages) != 1 ||
			len(got.Transitions) > uptime.MaxTransitions {
			t.Errorf("stops at night %t: the first Down is %+v, and the outages are %+v", stopsAtNight, outage, got.Outages)
		}
	}
}

func TestRecurringPausesMoveNeitherTheStartNorTheEndOfAnOutage(t *testing.T) {
	w := newWorld(t)
	w.apply("web", 1)
	target := w.table.target(idOf("web", 0))
	become := func(verdict check.Verdict, paused bool) {
		w.table.transition(target, verdict, paused, w.now)
		w.now = w.now.Add(10 * time.Second)
	}
	start := w.now
	for i := range 4 * uptime.MaxTransitions {
		become(check.Down, i%2 == 1)
		outages, since := w.history().Outages, w.target("web", 0).Since
		if len(outages) != 1 || !outages[0].EndTime.IsZero() || !since.Equal(start) {
			t.Fatalf("after %d changes: Down since %v, want %v; outages: %+v", i, since, start, outages)
		}
	}

	// The target recovers in the pause, and fails again in it. That is no outage yet.
	become(check.Up, true)
	again := w.now
	become(check.Down, true)
	if outages, since := w.history().Outages, w.target("web", 0).Since; outages[0].EndTime.IsZero() || !since.Equal(again) {
		t.Errorf("Down since %v, want %v; outages: %+v", since, again, outages)
	}
}

func TestChangesOfThePauseAreNoFlapping(t *testing.T) {
	w := healthyWeb(t)
	for range 2 * uptime.FlapSpells {
		w.apply("web", 1, pausedUntil(w.now.Add(5*time.Second)))
		w.run(10 * time.Second)
	}
	if got := w.target("web", 0); got.Flapping || len(w.history().Transitions) < 4*uptime.FlapSpells {
		t.Errorf("got %+v", got)
	}
}

// The reference has the state of every minute.
func TestUptimeOfAnyRangeAgreesWithTheStates(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := newWorld(t)
		w.apply("web", 1)
		target := w.table.target(idOf("web", 0))
		var minutes []check.Transition
		flaps := rapid.Bool().Draw(rt, "flaps")
		for range rapid.SampledFrom([]int{1, 20, 50, 90, 300}).Draw(rt, "transitions") {
			verdict := rapid.SampledFrom([]check.Verdict{check.Up, check.Down, check.Unknown}).Draw(rt, "verdict")
			w.table.transition(target, verdict, rapid.IntRange(0, 5).Draw(rt, "paused") == 0, w.now)
			length := rapid.IntRange(10, 300).Draw(rt, "minutes")
			if flaps {
				length /= 10
			}
			minutes = append(minutes, slices.Repeat([]check.Transition{target.current()}, length)...)
			w.now = w.now.Add(time.Duration(length) * time.Minute)
		}
		since := rapid.IntRange(1, len(minutes)+10).Draw(rt, "since")
		var down, measured time.Duration
		for _, state := range minutes[max(0, len(minutes)-since):] {
			if state.Measured() {
				measured += time.Minute
			}
			if uptime.IsOutage(state) {
				down += time.Minute
			}
		}
		from := w.now.Add(-time.Duration(since) * time.Minute)
		history := w.history()
		got := history.Measure(from, w.now)
		share, gotDown := got.Uptime(), got.Down
		inOutage := func(o check.Outage) bool {
			return o.StartTime.Before(from) && (o.EndTime.IsZero() || o.EndTime.After(from))
		}
		switch {
		case !from.Before(history.TransitionsSince):
			if gotDown != down || (share == nil) != (measured == 0) || share != nil && math.Abs(1-*share-float64(down)/float64(measured)) > 1e-9 {
				rt.Fatalf("got %v down, want %v of %v", gotDown, down, measured)
			}
		case share == nil:
		case !from.Before(history.OutagesSince) && !slices.ContainsFunc(history.Outages, inOutage):
			if (gotDown - down).Abs() > time.Second {
				rt.Fatalf("by the outages: got %v down, want %v", gotDown, down)
			}
		case (gotDown - down).Abs() > from.Truncate(spec.Day).Add(spec.Day).Sub(from):
			rt.Fatalf("the error is larger than the first day: got %v down, want %v", gotDown, down)
		}
	})
}

func (w *world) keepSeries() {
	w.table.Series = series.New(series.Defaults, func(int) []byte { return nil }, func(int) {})
}

func (w *world) attempts(id TargetID) (all, failed float64) {
	points, _ := w.table.Points(id, time.Time{}, w.now, 0)
	for _, p := range points {
		all += float64(p.Attempts)
		failed += p.FailedRatio * float64(p.Attempts)
	}
	return all, failed
}

func TestTheLatencyFollowsAnEditThatReplacesOneURL(t *testing.T) {
	w := newWorld(t, "a", "b", "c")
	w.keepSeries()
	w.apply("web", 1)
	w.run(12 * time.Minute)
	before, _ := w.attempts(idOf("web", 0))
	w.apply("web", 0, withTargets("http://other.test/"))
	id := TargetID{Check: idOf("web", 0).Check, URL: "http://other.test/"}
	if after, _ := w.attempts(id); after != before || before < 60 {
		t.Errorf("got %v attempts, and %v before the edit", after, before)
	}
	w.table.RemoveCheck(id.Check, w.now)
	w.apply("new", 1)
	w.run(time.Minute)
	if got, _ := w.attempts(idOf("new", 0)); got == 0 || got > 10 || w.stored[idOf("new", 0)].Slot != 1 {
		t.Errorf("a new check has %v attempts, and the stored record %+v", got, w.stored[idOf("new", 0)])
	}
}

func TestTheLatencyLeavesOutFaultsOfNodes(t *testing.T) {
	w := newWorld(t, "a", "b", "c")
	w.keepSeries()
	w.apply("web", 10)
	w.run(time.Minute)
	w.failFrom("n1")
	w.run(2 * time.Minute)
	_, failed := w.attempts(idOf("web", 0))
	w.run(5 * time.Minute)
	all, nowFailed := w.attempts(idOf("web", 0))
	if len(w.table.Suspects()) != 1 || math.Abs(nowFailed-failed) > 0.5 {
		t.Errorf("the failures grew from %v to %v with the suspects %v", failed, nowFailed, w.table.Suspects())
	}
	w.outcome = func(string, string) spec.Outcome { return spec.OutcomeErrored }
	w.run(time.Minute)
	if got, _ := w.attempts(idOf("web", 0)); got != all {
		t.Errorf("errored attempts count: got %v, want %v", got, all)
	}
}
