package fleet

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/loadtest/harness"
)

func TestSummaryClaimsOnlyWhatTheRunHasShown(t *testing.T) {
	steady := []measurement{{Seconds: 20, Offered: 2000, Ingested: 2000, CPU: 5 * time.Second, CPUSeconds: 20}}
	restarted := &RestartResult{CorrectAfter: new(0.0)}
	starved := harness.CPUSupply{Elapsed: time.Second, ToOthers: time.Second}
	for _, c := range []struct {
		ingestOnly bool
		outcome    outcome
		want       string
	}{
		{false, outcome{runs: steady, restarted: restarted}, "carries 100 simulated nodes with 600 probes at a period of 10s through churn and"},
		{false, outcome{runs: steady, phases: []Phase{{Harm: Harm{MovedPods: 3}}}}, "did not keep up with 100 simulated nodes"},
		{false, outcome{runs: steady, interrupted: true}, "ended early"},
		{false, outcome{runs: steady, restarted: restarted, supply: starved}, "is invalid"},
		{true, outcome{runs: steady, supply: starved}, "is invalid"},
		{true, outcome{runs: steady}, "at rest (measured), and about 400 such nodes per core (extrapolated)"},
		{true, outcome{runs: []measurement{{Seconds: 20, Offered: 2000, Ingested: 1000}}}, "it ingested 50 of 100 results per second"},
		{true, outcome{runs: []measurement{{Seconds: 2, Offered: 200, Ingested: 150}}}, "--duration is too short"},
	} {
		cfg := Config{IngestOnly: c.ingestOnly, Agents: 100, Pods: 2, Probes: 3, Period: 10 * time.Second}
		r := (&Test{cfg: cfg}).result(&c.outcome)
		if !strings.Contains(r.Summary, c.want) || r.Carried != strings.Contains(r.Summary, "(measured)") ||
			r.Invalid != (c.want == "is invalid") {
			t.Errorf("%+v, want %q", r.Answer, c.want)
		}
	}
}

func TestFirstSentenceNamesLateVerdictsWhateverElseItSays(t *testing.T) {
	steady := []measurement{{Seconds: 20, Offered: 2000, Ingested: 2000, CPUSeconds: 20}}
	for _, o := range []outcome{
		{}, {phases: []Phase{{Harm: Harm{MovedPods: 3}}}}, {supply: harness.CPUSupply{Elapsed: time.Second, ToOthers: time.Second}},
	} {
		for _, late := range []int{0, 18_601} {
			o.runs = steady
			o.restarted = &RestartResult{CorrectAfter: new(0.0), LateVerdicts: late}
			r := (&Test{cfg: Config{Agents: 100, Pods: 2, Probes: 3, Period: 10 * time.Second}}).result(&o)
			if strings.HasSuffix(r.Summary, "18,601 late verdicts after the takeover.") != (late > 0) {
				t.Errorf("with %d late verdicts: %s", late, r.Summary)
			}
		}
	}
}

func TestReportHasTheCPUOfEachCoordinator(t *testing.T) {
	each := map[string]time.Duration{"a": 3 * time.Second, "b": time.Second, "c": 2 * time.Second}
	runs := []measurement{{Seconds: 10, CPUSeconds: 10, Each: each, Leader: "b"}}
	r := (&Test{cfg: Config{IngestOnly: true}}).result(&outcome{runs: runs})
	if got, want := r.atRestText(), "leader 0.100, followers 0.300 and 0.200"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
