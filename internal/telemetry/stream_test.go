package telemetry

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/telemetry/collectortest"
)

func TestManySeriesFitIntoTheRequestsOfBothProtocols(t *testing.T) {
	series := 10_000
	if testing.Short() {
		series = 2000
	}
	for _, protocol := range []string{protocolGRPC, protocolHTTP} {
		t.Run(protocol, func(t *testing.T) {
			clearOTelEnv(t)
			c := collectortest.New(t)
			t.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", map[string]string{protocolGRPC: c.GRPC, protocolHTTP: c.HTTP}[protocol])
			t.Setenv("OTEL_EXPORTER_OTLP_PROTOCOL", protocol)
			m, err := NewMetrics("coordinator", "c1", "1.2.3", quiet)
			if err != nil {
				t.Fatal(err)
			}
			longName := strings.Repeat("x", 253)
			err = m.Observe(Help{"muster_pod": ""}, func(report Report) {
				for i := range series {
					report("muster_pod", 1, "namespace", fmt.Sprint(i), "pod", longName, "node", longName)
				}
			})
			if err != nil {
				t.Fatal(err)
			}
			manyLabels := strings.Fields("a 1 b 1 c 1 d 1 e 1 f 1 g 1 h 1 i 1 j 1 k 1 l 1 m 1 n 1 o 1 p 1")
			longURL := strings.Repeat("x", 2048)
			m.Stream(Help{}, func(_ context.Context, report Report) {
				for i := range series {
					report("probe_success", 1, append(manyLabels, "instance", fmt.Sprint(i))...)
				}
				for i := range series {
					report("probe_duration_seconds", 1, "instance", fmt.Sprint(longURL, i))
				}
			})
			if err := m.Shutdown(t.Context()); err != nil {
				t.Fatal(err)
			}
			for _, name := range []string{"muster_pod", "probe_success", "probe_duration"} {
				if got := c.Points(name); got != series {
					t.Errorf("%s has %d points, want %d", name, got, series)
				}
			}
			// Prometheus writes service.instance.id over a point's label "instance"
			// (createAttributes in its otlptranslator).
			if got := c.Metric("probe_success"); got["service.name"] != "muster-coordinator" || got["service.instance.id"] != "" {
				t.Errorf("the resource of a stream is %v", got)
			}
		})
	}
}
