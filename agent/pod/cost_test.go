package pod

import (
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/spec"
)

// costSample is one measurement of the probes' CPU cost. It has the time since the previous sample,
// and each probe's total CPU time so far.
type costSample struct {
	after               time.Duration
	instance            string
	liveness, readiness time.Duration
	attempts            int
}

func TestProbeCostAboveThresholdWarns(t *testing.T) {
	const (
		s   = time.Second
		min = time.Minute
	)
	for name, tc := range map[string]struct {
		limit   int64
		percent int
		samples []costSample
		// reportAt lists the indexes of the samples that cause an event.
		reportAt []int
	}{
		"more than 10%": {100, 10, []costSample{{0, "a", 0, 0, 0}, {min, "a", 601 * time.Millisecond, 0, 6}}, []int{1}},
		"exactly 10%":   {100, 10, []costSample{{0, "a", 0, 0, 0}, {min, "a", 600 * time.Millisecond, 0, 6}}, nil},
		"both kinds together": {
			100, 10, []costSample{{0, "a", 0, 0, 0}, {min, "a", 400 * time.Millisecond, 400 * time.Millisecond, 6}}, []int{1},
		},
		"usage before the first check": {100, 10, []costSample{{0, "a", min, 0, 9}, {min, "a", min + 500*time.Millisecond, 0, 9}}, nil},
		"not yet a minute": {
			100, 10, []costSample{{0, "a", 0, 0, 0}, {59 * s, "a", 30 * s, 0, 9}, {s, "a", 30 * s, 0, 9}}, []int{2},
		},
		"a past peak": {100, 10, []costSample{{0, "a", 0, 0, 0}, {10 * min, "a", 5 * s, 0, 9}}, nil},
		"a new instance starts over": {
			100, 10, []costSample{{0, "a", 0, 0, 0}, {min, "b", 30 * s, 0, 9}, {min, "b", 31 * s, 0, 9}}, []int{2},
		},
		"counters were reset": {
			100, 10, []costSample{{0, "a", 30 * s, 0, 9}, {min, "a", 3 * s, 0, 1}, {min, "a", 6 * s, 0, 2}}, []int{2},
		},
		"once, and again after an hour": {
			100, 10, []costSample{{0, "a", 0, 0, 0}, {min, "a", 5 * s, 0, 9}, {min, "a", 10 * s, 0, 9},
				{58 * min, "a", 600 * s, 0, 9}, {min, "a", 605 * s, 0, 9}}, []int{1, 4},
		},
		"another instance warns immediately": {
			100, 10, []costSample{{0, "a", 0, 0, 0}, {min, "a", 5 * s, 0, 9}, {s, "b", 0, 0, 0}, {min, "b", 5 * s, 0, 9}}, []int{1, 3},
		},
		"without a limit":         {0, 10, []costSample{{0, "a", 0, 0, 0}, {min, "a", 30 * s, 0, 9}}, nil},
		"the warning is disabled": {100, 0, []costSample{{0, "a", 0, 0, 0}, {min, "a", 30 * s, 0, 9}}, nil},
		"a large limit": {
			8000, 10, []costSample{{0, "a", 0, 0, 0}, {min, "a", 48 * s, 0, 9}, {min, "a", 97 * s, 0, 9}}, []int{2},
		},
		"without an instance there is no event": {100, 10, []costSample{{0, "", 0, 0, 0}, {min, "", 30 * s, 0, 9}}, nil},
	} {
		var cost ProbeCost
		now := time.Unix(1_700_000_000, 0)
		var reportAt []int
		for i, l := range tc.samples {
			now = now.Add(l.after)
			spent := map[spec.ProbeKind]ProbeUsage{spec.Liveness: {l.liveness, l.attempts}, spec.Readiness: {l.readiness, l.attempts}}
			if e, ok := cost.Check(now, l.instance, spent, tc.limit, tc.percent); ok {
				reportAt = append(reportAt, i)
				if e.Type != spec.EventWarning || e.Reason != "ProbesExpensive" {
					t.Errorf("%s: event %+v", name, e)
				}
			}
		}
		if len(reportAt) != len(tc.reportAt) || len(reportAt) > 0 &&
			(reportAt[0] != tc.reportAt[0] || reportAt[len(reportAt)-1] != tc.reportAt[len(reportAt)-1]) {
			t.Errorf("%s: warned at %v, want %v", name, reportAt, tc.reportAt)
		}
	}
}

func TestCostWarningNamesCostliestProbe(t *testing.T) {
	var cost ProbeCost
	now := time.Unix(1_700_000_000, 0)
	cost.Check(now, "a", map[spec.ProbeKind]ProbeUsage{spec.Readiness: {time.Second, 10}}, 100, 10)
	e, ok := cost.Check(now.Add(75*time.Second), "a", map[spec.ProbeKind]ProbeUsage{
		spec.Liveness: {500 * time.Millisecond, 5}, spec.Readiness: {2 * time.Second, 30},
	}, 100, 10)
	const want = "Probes take 20.0% of the CPU limit of 100m (more than 10%): 1.5s of CPU time in 1m15s, of which the " +
		"readiness probe took 1s in 20 attempts"
	if !ok || e.Message != want {
		t.Errorf("got %q, want %q", e.Message, want)
	}
}

func TestCostWarningComesWithinTwoMinutesAndOnlyAboveThreshold(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		limit, percent := rapid.Int64Range(1, 64_000).Draw(t, "limit"), rapid.IntRange(1, 100).Draw(t, "percent")
		allowed := float64(limit) / 1000 * float64(percent) / 100 // in cores
		share := rapid.Float64Range(0, 2).Draw(t, "share")
		if share > 0.99 && share < 1.01 {
			return // this close to the threshold, the test cannot predict whether there is a warning
		}
		var cost ProbeCost
		start := time.Unix(1_700_000_000, 0)
		events := 0
		now := start
		for i := 0; now.Sub(start) < 40*time.Minute; i++ {
			spent := map[spec.ProbeKind]ProbeUsage{spec.Liveness: {time.Duration(share * allowed * float64(now.Sub(start))), i}}
			e, ok := cost.Check(now, "a", spent, limit, percent)
			if ok {
				events++
			}
			if ok && (share < 1 || !strings.Contains(e.Message, "liveness")) {
				t.Fatalf("%v of the allowed usage caused the warning %q", share, e.Message)
			}
			if share > 1 && events == 0 && now.Sub(start) > 2*time.Minute {
				t.Fatalf("%v of the allowed usage caused no warning after %v", share, now.Sub(start))
			}
			now = now.Add(time.Duration(rapid.Int64Range(1, int64(CostWindow)).Draw(t, "pause")))
		}
		if events > 1 {
			t.Fatalf("warned %d times within an hour", events)
		}
	})
}
