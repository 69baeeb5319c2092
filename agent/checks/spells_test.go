// These simulations have no goroutines, and would be slow under the race detector.
//go:build !race

package checks

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// eachLayout calls test for one node and for three, with a short period and with the default one.
func eachLayout(t *testing.T, test func(t *testing.T, newWorld func(seed uint64) *lossyWorld)) {
	for _, nodes := range [][]string{{"n1"}, {"n1", "n2", "n3"}} {
		for _, period := range []time.Duration{5 * time.Second, 30 * time.Second} {
			t.Run(fmt.Sprintf("%d nodes every %v", len(nodes), period), func(t *testing.T) {
				test(t, func(seed uint64) *lossyWorld {
					w := newLossyWorldOf(seed, check.Probe{Period: period}, nodes...)
					w.run(10*time.Minute, 0)
					return w
				})
			})
		}
	}
}

// repeat lets all attempts fail for the time bad, and then pass for the time good, until the given
// duration is over.
func (w *lossyWorld) repeat(bad, good, duration time.Duration) {
	end := w.Now.Add(duration)
	for w.Now.Before(end) {
		w.run(min(bad, end.Sub(w.Now)), 1)
		w.run(min(good, end.Sub(w.Now)), 0)
	}
}

func spellSeeds() uint64 {
	if testing.Short() {
		return 1
	}
	return 4
}

func TestTargetThatIsBadAFifthOfTheTimeIsNamedWithinTwentyMinutes(t *testing.T) {
	eachLayout(t, func(t *testing.T, newWorld func(uint64) *lossyWorld) {
		// With spells of whole seconds, the cycle is in step with the period.
		for _, milliseconds := range []time.Duration{2300, 3000, 5300, 6000, 8300, 10300, 12000, 15700, 18000, 24000, 31000, 47000, 55000} {
			bad := milliseconds * time.Millisecond
			for seed := range spellSeeds() {
				w := newWorld(seed)
				limit := 20 * time.Minute
				w.repeat(bad, 4*bad, limit)
				if len(w.alerts) == 0 {
					t.Errorf("seed %d, spells of %v: no alert within %v", seed, bad, limit)
				}
				w.repeat(bad, 4*bad, 20*time.Minute)
				if len(w.alerts) > 3 {
					t.Errorf("seed %d, spells of %v: %v", seed, bad, w.alerts)
				}
			}
		}
	})
}

func TestOneSpellAnHourThatIsShorterThanTheWaitGivesNoAlert(t *testing.T) {
	eachLayout(t, func(t *testing.T, newWorld func(uint64) *lossyWorld) {
		for _, bad := range []time.Duration{3 * time.Second, 40 * time.Second, 59900 * time.Millisecond} {
			for seed := range spellSeeds() {
				w := newWorld(seed)
				w.repeat(bad, time.Hour-bad+7*time.Second, 4*time.Hour)
				if len(w.alerts) > 0 {
					t.Errorf("seed %d, bad for %v: %v", seed, bad, w.alerts)
				}
			}
		}
	})
}
