package uptime

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// drawPast gives a target random states, pauses and gaps. It returns the verdict of each watched
// second, newest first.
func drawPast(rt *rapid.T, w *world, states, longest int) (watched []check.Verdict) {
	for range states {
		verdict := rapid.SampledFrom([]check.Verdict{check.Up, check.Up, check.Down, check.Unknown}).Draw(rt, "verdict")
		paused := rapid.IntRange(0, 5).Draw(rt, "paused") == 0
		w.become(verdict, paused)
		for range rapid.IntRange(1, 2).Draw(rt, "pieces") {
			if rapid.IntRange(0, 7).Draw(rt, "gap") == 0 {
				gap := Gap{From: w.now, To: w.now.Add(time.Duration(rapid.IntRange(60, 4000).Draw(rt, "length")) * time.Second)}
				w.cal.Gaps = append(w.cal.Gaps, gap)
				w.now = gap.To
			}
			seconds := rapid.IntRange(1, longest).Draw(rt, "seconds")
			w.now = w.now.Add(time.Duration(seconds) * time.Second)
			if !paused {
				watched = append(watched, slices.Repeat([]check.Verdict{verdict}, seconds)...)
			}
		}
	}
	slices.Reverse(watched)
	return watched
}

func TestSpellsAreTheBadSecondsOfTheWatchedTime(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := newWorld()
		watched := drawPast(rt, w, rapid.IntRange(1, MaxTransitions).Draw(rt, "states"), 100)
		var want []Spell
		for i, verdict := range watched {
			age := time.Duration(i) * time.Second
			switch {
			case verdict != check.Down:
			case i > 0 && watched[i-1] == check.Down:
				want[len(want)-1].Start += time.Second
			default:
				want = append(want, Spell{Start: age + time.Second, End: age})
			}
		}
		if got := w.Timeline(w.cal).Spells(IsDown, spec.Day, w.now); !slices.Equal(got, want) {
			rt.Fatalf("got %v, want %v", got, want)
		}
	})
}

func TestBadTimeOutlivesTheTransitionsThatAreDropped(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := newWorld()
		wait := time.Duration(rapid.IntRange(10, 20).Draw(rt, "minutes")) * time.Minute
		w.window = windowWaits * wait
		// All of this past fits into the window. It has gaps, so it may be longer by the clock.
		watched := drawPast(rt, w, rapid.IntRange(MaxTransitions, 150).Draw(rt, "states"), 20)
		for verdicts, bad := range map[[2]check.Verdict]func(check.Transition) bool{{check.Down}: IsDown, {check.Down, check.Unknown}: IsUnwell} {
			var got, want time.Duration
			for _, spell := range w.Timeline(w.cal).Spells(bad, spec.Day, w.now) {
				got += spell.Length()
			}
			for _, verdict := range watched {
				if slices.Contains(verdicts[:], verdict) {
					want += time.Second
				}
			}
			if got != want {
				rt.Fatalf("%v: got %v, want %v", verdicts, got, want)
			}
		}
	})
}

func TestTheSumsOfDroppedTransitionsStayFew(t *testing.T) {
	w := newWorld()
	change := func(times int, every time.Duration) {
		for i := range times {
			w.become([]check.Verdict{check.Down, check.Up}[i%2], false)
			w.now = w.now.Add(every)
		}
	}
	change(3000, time.Second)
	if parts := len(w.earlier); parts == 0 || parts > 2*windowWaits+1 {
		t.Errorf("after quick changes: %d parts", parts)
	}
	change(2, time.Hour)
	if parts := len(w.earlier); parts > 0 {
		t.Errorf("after slow changes: %d parts", parts)
	}
}
