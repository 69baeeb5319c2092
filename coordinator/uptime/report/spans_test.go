package report

import (
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestASecondIsMeasuredIfAnyTargetHasLivedInIt(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var sum Totals
		seconds := map[int]bool{}
		targets := rapid.IntRange(1, maxSpans).Draw(t, "targets")
		for range targets {
			from := rapid.IntRange(0, 100).Draw(t, "from")
			to := from + rapid.IntRange(1, 30).Draw(t, "length")
			sum.Add(lived(float64(from), float64(to), 0, targets))
			for second := from; second < to; second++ {
				seconds[second] = true
			}
		}
		if got := sum.Figures(); got.Measured != time.Duration(len(seconds))*time.Second {
			t.Fatalf("got %+v, want %d measured seconds", got, len(seconds))
		}
	})
}
