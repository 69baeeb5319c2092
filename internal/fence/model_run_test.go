package fence

import (
	"fmt"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// histories returns the number of simulations to run. The default is n, and MUSTER_MODEL_HISTORIES
// overrides it.
func histories(t *testing.T, n int) uint64 {
	if s := os.Getenv("MUSTER_MODEL_HISTORIES"); s != "" {
		v, err := strconv.Atoi(s)
		if err != nil {
			t.Fatalf("MUSTER_MODEL_HISTORIES: %v", err)
		}
		n = v
	}
	return uint64(n)
}

func TestFencedPodNeverRunsTwiceAndEventuallyRuns(t *testing.T) {
	// The live heap is tiny, so by default the garbage collector runs almost all the time.
	percent := debug.SetGCPercent(1000)
	t.Cleanup(func() { debug.SetGCPercent(percent) })
	const parts = 4
	usual := 2000
	if testing.Short() {
		usual = 400
	}
	n := histories(t, usual)
	for part := range uint64(parts) {
		t.Run(fmt.Sprint(part), func(t *testing.T) {
			t.Parallel()
			played, steps := 0, 0
			for seed := part; seed < n; seed += parts {
				w := play(seed, noBug, false)
				played++
				steps += w.steps
				if w.failed != "" {
					t.Fatalf("seed %d: %s\n%s", seed, w.failed, lastLines(play(seed, noBug, true).trace, 60))
				}
			}
			t.Logf("%d histories, %d steps", played, steps)
		})
	}
}

// Only long runs draw these histories. In each, an agent got a new deadline for a binding that the
// recovery from a restore had replaced.
func TestHistoriesThatOnceBrokeTheFenceAreSafe(t *testing.T) {
	for _, seed := range []uint64{319780, 1292520, 1707239, 2583149, 2850790} {
		if w := play(seed, noBug, true); w.failed != "" {
			t.Errorf("seed %d: %s\n%s", seed, w.failed, lastLines(w.trace, 60))
		}
	}
}

func TestRandomHistoriesReachEverySituation(t *testing.T) {
	testenv.Slow(t, "plays thousands of histories")
	const want, limit = 2, 5000
	var counts [situations]int
	for seed := uint64(0); slices.Min(counts[:]) < want; seed++ {
		if seed == limit {
			t.Fatalf("%d histories reach the situations %v times, want at least %d each", limit, counts, want)
		}
		for s, reached := range play(seed, noBug, false).reached {
			if reached {
				counts[s]++
			}
		}
	}
	t.Log(counts)
}

// knownSeeds maps each injected bug that is hard to trigger to a random seed that triggers it. If a
// seed stops working, the test searches for another one.
var knownSeeds = map[bug]uint64{
	bugSealByState: 15911, bugMoveUnchecked: 352, bugEarlyExtension: 671, bugLostExtension: 499, bugStartInFlight: 1095,
	bugLeftUnarmed: 1602, bugStartUnarmed: 310, bugEpochUnchecked: 4682, bugStoppedForgot: 561, bugOldSessionSet: 667,
	bugWaitFromRequest: 1691, bugCertainFromReply: 354, bugCertainInSuspend: 1222, bugLateClaim: 697, bugUncertain: 130,
	bugMargin: 227, bugAckTime: 491, bugNoTermCondition: 32,
}

func TestEverySeededBugIsCaught(t *testing.T) {
	ofSeveral := []bug{
		bugNoTakeoverWait, bugWaitFromRequest, bugProcessStart, bugOldGrantors, bugUncertain, bugCertainFromReply,
		bugCertainInSuspend, bugStaleProof, bugNoTermCondition, bugLateClaim,
	}
	for _, b := range append([]bug{
		bugMargin, bugAckTime, bugNoSeal, bugAckAfterSeal, bugMoveUnchecked, bugOldSet, bugAckBeforeSet, bugInherited,
		bugNoRestartWait, bugMonotonic, bugLocalRestart, bugStartUnarmed, bugEpochUnchecked, bugRebound, bugStoppedForgot,
		bugStartInFlight, bugSealByState, bugLeftUnarmed, bugOldSessionSet, bugEarlyExtension,
		bugLostExtension, bugCopy, bugCopiedBoot,
	}, ofSeveral...) {
		t.Run(string(b), func(t *testing.T) {
			t.Parallel()
			// A bug counts as detected only if two instances of the pod run at the same time. Other
			// failures of the simulation do not count.
			caught := func(seed uint64) bool {
				verdict := play(seed, b, false).failed
				if !strings.HasSuffix(verdict, "execute") {
					return false
				}
				t.Logf("caught by history %d: %s", seed, verdict)
				return true
			}
			if caught(knownSeeds[b]) {
				return
			}
			for seed := range uint64(60_000) {
				if (grows(seed) || !slices.Contains(ofSeveral, b)) && caught(seed) {
					return
				}
			}
			t.Error("not caught by 60000 histories")
		})
	}
}

func TestAHistoryIsRepeatable(t *testing.T) {
	for seed := range uint64(20) {
		first, second := play(seed, noBug, true), play(seed, noBug, true)
		if first.steps != second.steps || !slices.Equal(first.trace, second.trace) {
			t.Fatalf("seed %d: %d steps, then %d", seed, first.steps, second.steps)
		}
	}
}
