package uptime

import (
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// ledger applies random operations to a Past, and keeps what the Past hands over.
type ledger struct {
	*world
	// droppedDown is the downtime of the dropped outages. previousURLs is what the months had at
	// the changes of the URL.
	droppedDown  time.Duration
	previousURLs check.DaySummary
}

var (
	// The longest series of operations must stay within check.KeptDays.
	anyLength = rapid.SampledFrom([]time.Duration{time.Minute, 0, time.Second, 11 * time.Minute, 50 * time.Minute})
	anyStep   = rapid.SampledFrom([]time.Duration{time.Hour, -time.Hour, -13 * time.Hour, 400 * spec.Day, -20 * spec.Day})
	anyState  = rapid.SampledFrom([]check.Transition{
		{Verdict: check.Up}, {Verdict: check.Down, Reason: check.ReasonLate}, {Verdict: check.Down, Reason: check.ReasonExit},
		{Verdict: check.Warning}, {Verdict: check.Unknown},
		{Verdict: check.Up, Paused: true}, {Verdict: check.Down, Reason: check.ReasonLate, Paused: true},
	})
)

// noteDrop runs an operation that may drop the oldest outage.
func (l *ledger) noteDrop(operation func()) {
	before := l.Past
	operation()
	before.addOutage(l.cal, l.Current().Time)
	if len(l.outages) < len(before.outages) {
		l.droppedDown += before.outages[0].Duration
	}
}

func (l *ledger) append(t *rapid.T) {
	next := anyState.Draw(t, "state")
	next.Time = l.now.Add(-time.Duration(rapid.IntRange(0, 1).Draw(t, "backdated")) * time.Second)
	l.noteDrop(func() { l.Append(l.cal, next, l.window) })
	l.now = l.now.Add(anyLength.Draw(t, "length"))
}

// beyondMonths returns what the days count more than the months.
func (l *ledger) beyondMonths() (rest check.DaySummary) {
	for _, day := range l.days {
		rest.Down += day.Down
		rest.NotMeasured += day.NotMeasured
	}
	for _, month := range l.months {
		rest.Down -= month.Down
		rest.NotMeasured -= month.Paused + month.Unknown
	}
	return rest
}

func (l *ledger) operations() map[string]func(*rapid.T) {
	return map[string]func(*rapid.T){
		"append": func(t *rapid.T) {
			for range rapid.IntRange(1, 6).Draw(t, "count") {
				l.append(t)
			}
		},
		"undo": func(t *rapid.T) {
			l.append(t)
			l.Undo(l.cal)
		},
		"take back": func(t *rapid.T) {
			from := l.now.Add(-3 * anyLength.Draw(t, "age"))
			l.TakeBack(l.cal, from, spec.Earlier(from.Add(4*anyLength.Draw(t, "length")), l.now), l.now)
		},
		"change URL": func(*rapid.T) {
			l.noteDrop(func() {
				l.ChangeURL(l.cal, "http://old/", check.Transition{Time: l.now, Verdict: check.Unknown}, l.window)
			})
			l.previousURLs = l.beyondMonths()
		},
		"shift": func(t *rapid.T) {
			step := anyStep.Draw(t, "step")
			l.stepClock(step)
			l.Shift(l.cal, step)
		},
		"take over": func(t *rapid.T) {
			stored := l.Record(l.cal)
			gap := Gap{From: l.now, To: l.now.Add(anyLength.Draw(t, "gap"))}
			l.cal.Gaps = append(l.cal.Gaps, gap)
			l.now = gap.To
			l.stepClock(anyStep.Draw(t, "step"))
			l.Past = Load(l.cal, &stored)
		},
		"rewind": func(t *rapid.T) {
			now := l.Current().Time.Add(-time.Second - anyLength.Draw(t, "ahead"))
			movesPreviousURL := l.monthsSince.After(now) && l.monthsSince.After(l.createTime)
			if slices.ContainsFunc(l.cal.Gaps, func(gap Gap) bool { return gap.To.After(now) }) {
				return // a leader has no gap in its future
			}
			l.now = now
			l.Rewind(l.cal, now)
			if movesPreviousURL {
				l.previousURLs = l.beyondMonths()
			}
		},
	}
}

func (w *world) stepClock(step time.Duration) {
	w.now = w.now.Add(step)
	w.cal = w.cal.WithOffset(w.cal.Offset + step)
}

func (l *ledger) wantAgreement(t *rapid.T) {
	if got := l.beyondMonths(); got != l.previousURLs {
		t.Fatalf("the days have %+v more than the months, want %+v", got, l.previousURLs)
	}
	unlisted := -l.droppedDown
	for _, day := range l.days {
		unlisted += day.Down
	}
	for _, outage := range l.outages {
		unlisted -= outage.Duration
		if outage.Count < 1 || outage.Duration < 0 || outage.Duration > outage.EndTime.Sub(outage.StartTime) {
			t.Fatalf("the outage %+v is impossible", outage)
		}
	}
	if unlisted != 0 {
		t.Fatalf("the days have %v more downtime than the outages", unlisted)
	}
	if l.transitionsSince.IsZero() {
		l.wantCountersLikeTransitions(t)
	}
}

// wantCountersLikeTransitions compares each day and each month with check.TargetRecord.Count, which
// reads only the transitions.
func (l *ledger) wantCountersLikeTransitions(t *rapid.T) {
	states := check.TargetRecord{Transitions: l.transitions}
	count := func(from, to time.Time) check.DaySummary {
		sum := states.Count(from, to)
		for _, gap := range l.cal.Gaps {
			hidden := states.Count(spec.Later(from, gap.From), spec.Earlier(to, gap.To))
			sum.Down -= hidden.Down
			sum.NotMeasured += spec.Overlap(from, to, gap.From, gap.To) - hidden.NotMeasured
		}
		return sum
	}
	var days []check.DaySummary
	for date := dayOf(l.createTime); date <= dayOf(l.now); date++ {
		if day := count(spec.Later(startOf(date), l.createTime), spec.Earlier(startOf(date+1), l.now)); day != (check.DaySummary{}) {
			day.Day = date
			days = append(days, day)
		}
	}
	if got := l.History(l.cal, l.now).Days; !slices.Equal(got, days) {
		t.Fatalf("got the days %+v, want %+v", got, days)
	}
	for month := l.FirstMonth(); month <= check.MonthOf(l.now); month++ {
		got := l.Month(l.cal, month, l.now)
		want := count(got.From, got.To)
		var listed time.Duration
		for _, outage := range got.Outages {
			listed += outage.Duration
		}
		if got.Down != want.Down || listed != want.Down || got.Paused+got.Unknown != want.NotMeasured {
			t.Fatalf("got the month %+v, want %+v", got, want)
		}
	}
}

func TestDaysMonthsAndOutagesAgreeAfterAnyOperations(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		l := &ledger{world: newWorld()}
		// Some series begin with full lists of transitions or outages.
		for range rapid.SampledFrom([]int{0, 0, MaxTransitions, 10 * MaxOutages}).Draw(t, "earlier states") {
			l.append(t)
		}
		actions := map[string]func(*rapid.T){"": l.wantAgreement}
		for name, operation := range l.operations() {
			actions[name] = func(t *rapid.T) {
				snapshot := l.Past
				want := deepCopy(snapshot)
				operation(t)
				if !reflect.DeepEqual(snapshot, want) {
					t.Fatal("the operation has modified a snapshot")
				}
			}
		}
		t.Repeat(actions)
	})
}

func deepCopy(p Past) Past {
	p.transitions = slices.Clone(p.transitions)
	p.earlier = slices.Clone(p.earlier)
	p.outages = slices.Clone(p.outages)
	p.days = slices.Clone(p.days)
	p.months = slices.Clone(p.months)
	return p
}

func TestCorrectionsKeepTheTextsOfOtherOutages(t *testing.T) {
	w := newWorld()
	start := w.now
	w.become(check.Up, false)
	for i := range 2 * ExplainedTransitions {
		w.Append(w.cal, check.Transition{Time: w.now, Verdict: check.Down, Reason: check.ReasonLate, Message: fmt.Sprint(i)}, w.window)
		w.now = w.now.Add(time.Hour)
		w.become(check.Up, false)
		w.now = w.now.Add(time.Hour)
	}
	want := w.outages[1:]
	w.TakeBack(w.cal, start, start.Add(time.Hour), w.now)
	if !slices.Equal(w.outages, want) {
		t.Errorf("after TakeBack: got %+v, want %+v", w.outages, want)
	}

	w.ChangeURL(w.cal, "http://old/", check.Transition{Time: w.now, Verdict: check.Unknown}, w.window)
	want = w.outages
	w.move(check.MoveBy(spec.Day))
	w.Rewind(w.cal, w.now)
	if !slices.Equal(w.outages, want) {
		t.Errorf("after Rewind: got %+v, want %+v", w.outages, want)
	}
}

// The gaps of a clock that was ahead are dropped. So Rewind can't know that a part of an outage was
// never counted.
func TestRewindOverADroppedGapHidesNoLaterDowntime(t *testing.T) {
	start := time.Date(2026, time.March, 10, 12, 0, 0, 0, time.UTC)
	minute := func(n time.Duration) time.Time { return start.Add(n * time.Minute) }
	ahead := Calendar{Gaps: []Gap{{From: minute(11), To: minute(19)}}}
	past := New(ahead, start)
	past.Append(ahead, check.Transition{Time: start, Verdict: check.Up}, time.Hour)
	past.Append(ahead, check.Transition{Time: minute(10), Verdict: check.Down}, time.Hour)
	past.Append(ahead, check.Transition{Time: minute(20), Verdict: check.Up}, time.Hour)

	var cal Calendar
	past.Rewind(cal, start)
	past.Append(cal, check.Transition{Time: minute(30), Verdict: check.Down}, time.Hour)
	past.Append(cal, check.Transition{Time: minute(35), Verdict: check.Up}, time.Hour)

	if got := past.Month(cal, check.MonthOf(start), minute(40)).Down; got != 5*time.Minute {
		t.Errorf("the month has %v of downtime, want 5m", got)
	}
	if got := past.Recent(cal, minute(40)).Down; got != 5*time.Minute {
		t.Errorf("the days have %v of downtime, want 5m", got)
	}
}
