package checks

import (
	"fmt"
	"maps"
	"net/http/httptest"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/internal/model/check"
)

func TestOTLPGetsExactlyTheSeriesOfAScrape(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2", "n3")
		compare := func() {
			t.Helper()
			w := httptest.NewRecorder()
			f.ServeHTTP(w, httptest.NewRequest("GET", "/metrics/checks", nil))
			parser := expfmt.NewTextParser(model.LegacyValidation)
			scraped, err := parser.TextToMetricFamilies(w.Body)
			if err != nil {
				t.Fatal(err)
			}
			want, got := map[string]float64{}, map[string]float64{}
			for name, family := range scraped {
				for _, m := range family.GetMetric() {
					labels := map[string]string{}
					for _, label := range m.GetLabel() {
						labels[label.GetName()] = label.GetValue()
					}
					want[fmt.Sprint(name, family.GetHelp(), labels)] = m.GetGauge().GetValue()
				}
			}
			f.ReportMetrics(t.Context(), func(name string, value float64, pairs ...string) {
				labels := map[string]string{}
				for pair := range slices.Chunk(pairs, 2) {
					labels[pair[0]] = pair[1]
				}
				got[fmt.Sprint(name, MetricHelp()[name], labels)] = value
			})
			if len(want) == 0 || !maps.Equal(got, want) {
				t.Errorf("got %v, want %v", got, want)
			}
		}
		f.apply(func(c *check.Check) {
			c.Labels = map[string]string{"team": "shop", "a.b": "dot", "job": "own", "node": "own", "instance": "own"}
			c.Spec.Targets = append(c.Spec.Targets, "http://10.0.0.2/")
		})
		compare()
		f.fail(true)
		compare()
		f.apply(func(c *check.Check) { c.Spec.From.NodeSelector = map[string]string{"no": "node"} })
		f.sleep(2 * verdict.Grace)
		compare()
	})
}
