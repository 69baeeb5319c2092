package chart

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/ui/uitest"
)

func TestPlotHasNoLineDuringAnOutage(t *testing.T) {
	at := func(second int) string { return fmt.Sprintf("{seconds: %d}", 6000+second) }
	source := PlotSource{
		To:     time.Unix(6290, 0),
		Period: 10 * time.Second,
		Record: uitest.Parse[musterv1.TargetRecord]("create_time %s outages {start_time %s}", at(0), at(60)),
		Points: uitest.Parse[musterv1.GetCheckSeriesResponse](
			"points {time %s step {seconds: 300} attempts: 30 failed_ratio: 0.8 mean {nanos: 9000000}}", at(0)).Points,
	}
	attempts := uitest.Parse[musterv1.ListCheckResultsResponse](`results [{attempt {time %s outcome: 1 duration {nanos: 5000000}}},
		{attempt {time %s outcome: 1 duration {nanos: 7000000}}}]`, at(25), at(45)).Results
	for want, results := range map[string][]*musterv1.CheckResult{"[[0 60 9]]": nil, "[[0 20 9] [20 40 5] [40 60 7]]": attempts} {
		source.Results = results
		plot, _ := NewPlot(source)
		var p struct{ Points [][5]float64 }
		json.Unmarshal([]byte(plot.JSON), &p)
		var line [][3]float64
		for _, point := range p.Points {
			if point[2] > 0 {
				line = append(line, [3]float64{point[0] - 6000, point[1] - 6000, point[2]})
			}
		}
		if fmt.Sprint(line) != want {
			t.Errorf("got %v, want %s", line, want)
		}
	}
}
