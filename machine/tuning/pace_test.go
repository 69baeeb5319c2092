package tuning

import "testing"

func TestOnlyALargeHeapThatGrowsOrRestsIsKeptLean(t *testing.T) {
	var p pacer
	goroutines := 100
	var live, allocated uint64
	// phase runs for some intervals. The growth and the garbage are in MiB per interval.
	phase := func(name string, intervals int, growth, garbage uint64, wantPercent, wantReleases int) {
		t.Helper()
		var percent, releases int
		for range intervals {
			live += growth << 20
			allocated += (growth + garbage) << 20
			var release bool
			percent, release = p.observe(live, 0, allocated, goroutines)
			if release {
				releases++
			}
		}
		if percent != wantPercent || releases != wantReleases {
			t.Errorf("%s: GOGC %d and %d releases, want %d and %d", name, percent, releases, wantPercent, wantReleases)
		}
	}
	phase("a small heap grows", 3, 10, 200, steadyGCPercent, 0)
	phase("a small heap rests", 100, 0, 1, steadyGCPercent, 0)
	phase("a large heap grows", 20, 10, 200, leanGCPercent, 0)
	phase("a light load right after the growth", 1, 0, 20, steadyGCPercent, 0)
	phase("it rests", 100, 0, 10, leanGCPercent, 1)
	phase("a short, light load", 1, 0, 20, steadyGCPercent, 0)
	phase("rest after the short load", 1, 0, 10, leanGCPercent, 0)
	p.takeover = takeoverIntervals
	phase("a takeover", takeoverIntervals-1, 10, 200, takeoverGCPercent, 0)
	phase("load after the takeover", 2, 0, 200, steadyGCPercent, 0)
	phase("rest after the takeover", 100, 0, 10, leanGCPercent, 1)
	goroutines = maxLeanGoroutines + 1
	phase("growth with many agents per CPU", 20, 10, 200, steadyGCPercent, 0)
}

func TestHeapWithManyPointersIsCollectedRarelyOnlyUnderLoad(t *testing.T) {
	var p pacer
	for _, want := range []int{costlyGCPercent, leanGCPercent} {
		if got, _ := p.observe(costlyScan, costlyScan, costlyScan, 1); got != want {
			t.Errorf("GOGC is %d, want %d", got, want)
		}
	}
}
