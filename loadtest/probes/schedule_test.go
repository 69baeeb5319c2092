package probes

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/loadtest/harness"
)

const second = int64(time.Second)

func TestLateAttemptsDoNotShiftSchedule(t *testing.T) {
	at := func(s float64) int64 { return 1000*second + int64(s*float64(second)) }
	for _, c := range []struct {
		name     string
		starts   []float64
		lags     []float64
		missed   int
		end      float64
		firstLag float64 // the lag that the prober reports for the first attempt
	}{
		{"punctual", []float64{0, 1, 2}, []float64{0, 0, 0}, 0, 3, 0},
		{"constant lag", []float64{0, 1.2, 2.2}, []float64{0, .2, .2}, 0, 3, 0},
		{"late, then in time again", []float64{0, 1.9, 2}, []float64{0, .9, 0}, 0, 3, 0},
		{"one is left out", []float64{0, 2.5}, []float64{0, 1.5, .5}, 1, 3, 0},
		{"a stall of three periods", []float64{0, 4, 5}, []float64{0, 3, 2, 1, 0, 0}, 3, 6, 0},
		{"lag accumulates", []float64{0, 1.5, 3, 4.5}, []float64{0, .5, 1, 0, .5}, 1, 5, 0},
		{"no further attempts", []float64{0}, []float64{0, 2, 1}, 2, 3, 0},
		{"the engine's clock is 100 ns behind", []float64{-1e-7, 1, 2}, []float64{0, 0, 0}, 0, 3, 0},
		{"the first was late", []float64{.5, 1, 2}, []float64{.5, 0, 0}, 0, 3, .5},
		{"the first was in a later slot than the others", []float64{.005, 1, 2}, []float64{0, 0, 0}, 0, 3, 0},
		{"two attempts after a stall", []float64{0, 2.2, 2.21, 3, 4}, []float64{0, 1.2, .2, 0, 0}, 1, 5, 0},
		{"extra attempts between due times", []float64{0, .4, .8, 1, 2}, []float64{0, 0, 0}, 0, 3, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			var s schedule
			var lags []float64
			missed := 0
			emit := func(l dueAttempt) {
				lags = append(lags, float64(l.lag)/float64(second))
				if l.missed {
					missed++
				}
			}
			for i, start := range c.starts {
				lag := int64(0)
				if i == 0 {
					lag = int64(c.firstLag * float64(second))
				}
				s.began(at(start), lag, second, emit)
			}
			s.ended(at(c.end), second, emit)
			if !slices.Equal(lags, c.lags) || missed != c.missed {
				t.Errorf("lags %v, %d missed; want %v, %d", lags, missed, c.lags, c.missed)
			}
		})
	}
}

func TestScheduleEmitsEachDueAttemptOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		period := rapid.Int64Range(dueResolution, 10*second).Draw(t, "period")
		first := 1000 * second
		now, dues := first, []int64{}
		s := schedule{}
		emit := func(l dueAttempt) {
			dues = append(dues, l.due)
			if l.lag < 0 || l.missed != (l.lag >= period) {
				t.Fatalf("%+v with a period of %d", l, period)
			}
		}
		s.began(now, 0, period, emit)
		for range rapid.IntRange(0, 20).Draw(t, "attempts") {
			// Attempts never start before their due time.
			now = max(now, s.due) + rapid.Int64Range(0, 3*period).Draw(t, "late")
			s.began(now, 0, period, emit)
		}
		end := now + rapid.Int64Range(0, 5*period).Draw(t, "rest")
		s.ended(end, period, emit)
		for i, due := range dues {
			if want := first + int64(i)*period; due != want {
				t.Fatalf("attempt %d was due at %d, want %d", i, due, want)
			}
		}
		if next := dues[len(dues)-1] + period; next < end {
			t.Fatalf("the attempt due at %d was not emitted by %d", next, end)
		}
	})
}

func TestCorrectsCoordinatedOmission(t *testing.T) {
	h := harness.NewHistogram(3)
	for range 1000 {
		harness.Record(h, int64(time.Millisecond))
	}
	harness.Record(h, int64(time.Second))
	if p99 := harness.Millis(h.ValueAtQuantile(99)); p99 > 2 {
		t.Fatalf("p99 %v ms before", p99)
	}
	c := correctOmission(h, 1000)
	if p99, most := harness.Millis(c.ValueAtQuantile(99)), harness.Millis(c.Max()); p99 < 900 || most < 999 || most > 1001 {
		t.Errorf("p99 %v, most %v ms: a stall of a second is hidden", p99, most)
	}
	if n := c.TotalCount(); n < 1990 || n > 2010 {
		t.Errorf("%d values, want the 1001 and the 1000 that were held up", n)
	}
}
