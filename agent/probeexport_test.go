package agent

import (
	"maps"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestProbeExportsOnlyKnownValuesInAtMostThreeSeries(t *testing.T) {
	last := &spec.Attempt{Duration: 250 * time.Millisecond}
	for state, want := range map[spec.ProbeState]map[string]float64{
		{}: {probeFailures: 2},
		{Verdict: spec.ResultSuccess, Last: last}: {probeFailures: 2, probeVerdict: 1, probeDuration: 0.25},
		{Verdict: spec.ResultFailure, Last: last}: {probeFailures: 2, probeVerdict: 0, probeDuration: 0.25},
	} {
		got := map[string]float64{}
		reportProbe(func(name string, value float64, _ ...string) { got[name] += value }, "n1", &state, 2)
		if !maps.Equal(got, want) {
			t.Errorf("verdict %s: got %v, want %v", state.Verdict, got, want)
		}
	}
}
