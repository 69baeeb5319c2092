package fence

import (
	"fmt"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// histories returns the number of simulations to run. The default is n, and MUSTER_MODEL_HISTORIES overrides it.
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
	n := histories(t, 2000)
	for part := range uint64(parts) {
		t.Run(fmt.Sprint(part), func(t *testing.T) {
			t.Parallel()
			played, steps := 0, 0
			for seed := part; seed < n; seed += parts {
				verdict, _, s := play(seed, noBug, false)
				played = played + 1
				steps = steps + s
				if verdict != "" {
					_, trace, _ := play(seed, noBug, true)
					t.Fatalf("seed %d: %s\n%s", seed, verdict, lastLines(trace, 60))
				}
			}
			t.Logf("%d histories, %d steps", played, steps)
		})
	}
}

// knownSeeds maps each injected bug that is hard to trigger to a random seed that triggers it. If a seed stops working, the test
// searches for another one.
var knownSeeds = map[bug]uint64{
	bugSealByState: 6015, bugMoveUnchecked: 7418, bugPublishLate: 209611, bugEarlyExtension: 671, bugLostExtension: 2017,
	bugLeftUnarmed: 1602, bugStartUnarmed: 834, bugEpochUnchecked: 597, bugStoppedForgot: 561, bugOldSessionSet: 534,
	bugWaitFromRequest: 753, bugCertainFromReply: 2650, bugCertainInSuspend: 214, bugLateClaim: 2853, bugUncertain: 130,
}

func TestEverySeededBugIsCaught(t *testing.T) {
	ofSeveral := []bug{
		bugNoTakeoverWait, bugWaitFromRequest, bugProcessStart, bugOldGrantors, bugUncertain, bugCertainFromReply,
		bugCertainInSuspend, bugStaleProof, bugNoTermCondition, bugLateClaim,
	}
	for _, b := range append([]bug{
		bugMargin, bugAckTime, bugNoSeal, bugAckAfterSeal, bugMoveUnchecked, bugOldSet, bugAckBeforeSet, bugInherited,
		bugNoRestartWait, bugMonotonic, bugLocalRestart, bugStartUnarmed, bugEpochUnchecked, bugRebound, bugStoppedForgot,
		bugStartInFlight, bugSealByState, bugLeftUnarmed, bugPublishLate, bugOldSessionSet, bugEarlyExtension,
		bugLostExtension, bugCopy, bugCopiedBoot,
	}, ofSeveral...) {
		t.Run(string(b), func(t *testing.T) {
			t.Parallel()
			// A bug counts as detected only if two instances of the pod run at the same time. Other failures of the simulation do
			// not count.
			caught := func(seed uint64) bool {
				verdict, _, _ := play(seed, b, false)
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
		_, first, n := play(seed, noBug, true)
		_, second, m := play(seed, noBug, true)
		if n != m || fmt.Sprint(first) != fmt.Sprint(second) {
			t.Fatalf("seed %d: %d steps, then %d", seed, n, m)
		}
	}
}
