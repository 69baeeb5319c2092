package chart

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/ui/uitest"
)

func TestLaneHasOnlyTheRecentAttemptsOfItsNodeOrProbe(t *testing.T) {
	const failed, passed = "time {seconds: 100} outcome: PROBE_OUTCOME_FAILURE", "time {seconds: 99} outcome: PROBE_OUTCOME_SUCCESS"
	end := time.Unix(100, 0)
	results := uitest.Parse[musterv1.ListCheckResultsResponse](`results [{node: "a" attempt {%s}}, {node: "b" attempt {%[1]s}},
			{node: "a" attempt {%s}}, {node: "a" attempt {time {seconds: 79}}}]`, failed, passed).Results
	attempts := uitest.Parse[musterv1.ListProbeResultsResponse](`results [{container: "a" kind: 1 %s}, {container: "b" kind: 1 %[1]s},
			{container: "a" kind: 2 %[1]s}, {container: "a" kind: 1 %s}]`, failed, passed).Results
	probe := uitest.Parse[musterv1.ProbeState](`container: "a" kind: 1 period {seconds: 1}`)
	for _, lane := range []Strip{NodeLane(results, "a", end, probe.Period), ProbeLane(attempts, probe, end)} {
		if lane.Label != "1 of 2 recent attempts failed" {
			t.Error(lane.Label)
		}
	}
}

func TestMarksOfRetriesDoNotOverlap(t *testing.T) {
	var results []*musterv1.CheckResult
	for _, second := range []int{900, 930, 931, 932, 1000, 1001} {
		results = append(results, uitest.Parse[musterv1.CheckResult](`attempt {time {seconds: %d}}`, second))
	}
	marks := NodeLane(results, "", time.Unix(1000, 0), durationpb.New(30*time.Second)).Marks
	right := 100.0
	for _, m := range marks {
		if m.X+markWidth > right || len(marks) != 6 {
			t.Fatalf("got %v", marks)
		}
		right = m.X
	}
}
