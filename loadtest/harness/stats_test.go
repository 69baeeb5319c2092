package harness

import (
	"testing"
	"time"
)

func TestMedianOfAnEvenCountIsTheMeanOfTheMiddle(t *testing.T) {
	value := func(v *float64) float64 { return *v }
	for want, runs := range map[float64][]float64{3: {3, 9, 1}, 2.5: {9, 1, 3, 2}} {
		if median, spread := Median(runs, value), SpreadOf(runs, value); median != want || spread != (Spread{1, 9}) {
			t.Errorf("%v: median %v, spread %v; want %v and 1 to 9", runs, median, spread, want)
		}
	}
}

func TestHistogramClampsDurationsOutsideItsRange(t *testing.T) {
	h := NewHistogram(3)
	Record(h, int64(-time.Second))
	Record(h, int64(100*time.Hour))
	if hours := Millis(h.Max()) / 3_600_000; h.TotalCount() != 2 || h.Min() != 0 || hours < 0.99 || hours > 1.01 {
		t.Errorf("%d values from %d µs to %v h, want 2 from 0 to 1 h", h.TotalCount(), h.Min(), hours)
	}
}
