package agent

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/telemetry/collectortest"
)

func newTestMetrics(t testing.TB) (*metrics, *telemetry.Metrics) {
	t.Helper()
	all, err := telemetry.NewMetrics("agent", "n1", "1", slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	m, err := newMetrics(all)
	if err != nil {
		t.Fatal(err)
	}
	return m, all
}

// Rules 13 and 13.1 of docs/reference/probes.md.
func TestProbesAreCountedUnderTheKubeletsNamesForAsLongAsTheyLast(t *testing.T) {
	m, all := newTestMetrics(t)
	pod := spec.ObjectName{Namespace: "default", Name: "web"}
	id := spec.ProbeID{PodUID: "u1", Container: "c", Kind: spec.Readiness}
	m.Run(pod, id, spec.ResultSuccess, 20*time.Millisecond)
	m.Run(pod, id, spec.ResultSuccess, 20*time.Second)
	m.Run(pod, id, spec.ResultFailure, time.Millisecond)
	successor := id
	successor.PodUID = "u2" // the pod name is the same, so both pods share one histogram
	m.Run(pod, successor, spec.ResultSuccess, time.Millisecond)

	served := func() string {
		w := httptest.NewRecorder()
		m.handler().ServeHTTP(w, httptest.NewRequest("GET", "/metrics/probes", nil))
		whole := httptest.NewRecorder()
		all.Handler().ServeHTTP(whole, httptest.NewRequest("GET", "/metrics", nil))
		if w.Code != 200 || whole.Code != 200 {
			t.Fatalf("%d %s, %d %s", w.Code, w.Body, whole.Code, whole.Body)
		}
		for line := range strings.Lines(w.Body.String()) {
			if !strings.HasPrefix(line, "#") && !strings.Contains(whole.Body.String(), line) {
				t.Errorf("/metrics lacks %s", line)
			}
		}
		return w.Body.String()
	}
	labels := `container="c",namespace="default",pod="web"`
	out := served()
	for _, want := range []string{
		"# TYPE prober_probe_total counter\n",
		"# TYPE prober_probe_duration_seconds histogram\n",
		`prober_probe_total{` + labels + `,pod_uid="u1",probe_type="Readiness",result="successful"} 2`,
		`prober_probe_total{` + labels + `,pod_uid="u1",probe_type="Readiness",result="failed"} 1`,
		`prober_probe_total{` + labels + `,pod_uid="u2",probe_type="Readiness",result="successful"} 1`,
		`prober_probe_duration_seconds_bucket{` + labels + `,probe_type="Readiness",le="0.005"} 1`,
		`prober_probe_duration_seconds_bucket{` + labels + `,probe_type="Readiness",le="0.025"} 2`,
		`prober_probe_duration_seconds_bucket{` + labels + `,probe_type="Readiness",le="+Inf"} 3`,
		`prober_probe_duration_seconds_sum{` + labels + `,probe_type="Readiness"} 20.021`,
		`prober_probe_duration_seconds_count{` + labels + `,probe_type="Readiness"} 3`,
	} {
		if !strings.Contains(out, want) {
			t.Errorf("no %s in\n%s", want, out)
		}
	}
	m.Forget(pod, id)
	m.Forget(pod, id)
	if out := served(); strings.Contains(out, `pod_uid="u1"`) ||
		!strings.Contains(out, `prober_probe_duration_seconds_count{`+labels+`,probe_type="Readiness"} 3`) {
		t.Errorf("13.1 after the first has gone:\n%s", out)
	}
	m.Forget(pod, successor)
	if out := served(); strings.Contains(out, "prober_probe") {
		t.Errorf("13.1 after both have gone:\n%s", out)
	}
}

func TestProbeMetricsAreFormattedLikeThoseOfTheClientLibrary(t *testing.T) {
	m, _ := newTestMetrics(t)
	id := spec.ProbeID{PodUID: "u1", Container: "c", Kind: spec.Startup}
	m.Run(spec.ObjectName{Namespace: "default", Name: "web"}, id, spec.ResultSuccess, 30*time.Millisecond)
	labels := prometheus.Labels{"container": "c", "namespace": "default", "pod": "web", "probe_type": "Startup"}
	took := prometheus.NewHistogram(prometheus.HistogramOpts{
		Name: "prober_probe_duration_seconds", Help: "Duration of successful probe runs.", ConstLabels: labels,
	})
	labels["pod_uid"], labels["result"] = "u1", "successful"
	runs := prometheus.NewCounter(prometheus.CounterOpts{
		Name: "prober_probe_total", Help: "Probe runs by type and result.", ConstLabels: labels,
	})
	took.Observe(0.03)
	runs.Inc()
	registry := prometheus.NewRegistry()
	registry.MustRegister(took, runs)
	library := promhttp.HandlerFor(registry, promhttp.HandlerOpts{EnableOpenMetrics: true})
	scrape := func(h http.Handler, accept string) []string {
		w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil)
		r.Header.Set("Accept", accept)
		h.ServeHTTP(w, r)
		return slices.Sorted(strings.Lines(strings.ReplaceAll(w.Body.String(), " 1.0\n", " 1\n")))
	}
	const text, openMetrics = "text/plain", "application/openmetrics-text;version=1.0.0"
	const protobuf = "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited"
	for accept, format := range map[string]string{text: text, openMetrics: openMetrics, protobuf: text} {
		if got, want := scrape(m.handler(), accept), scrape(library, format); !slices.Equal(got, want) {
			t.Errorf("%s: got\n%s\nwant\n%s", accept, got, want)
		}
	}
}

func BenchmarkARunIsCounted(b *testing.B) {
	m, _ := newTestMetrics(b)
	pod, id := spec.ObjectName{Namespace: "default", Name: "web"}, spec.ProbeID{PodUID: "u1", Container: "c", Kind: spec.Readiness}
	b.ReportAllocs()
	for b.Loop() {
		m.Run(pod, id, spec.ResultSuccess, time.Millisecond)
	}
}

// BenchmarkScrape measures a compressed scrape of an agent that has 30 pods with three probes each.
func BenchmarkScrape(b *testing.B) {
	m, all := newTestMetrics(b)
	if err := all.ObserveServer(&identity.Holder{}, b.TempDir()); err != nil {
		b.Fatal(err)
	}
	m.Lag(time.Millisecond)
	for i := range 30 {
		pod := spec.ObjectName{Namespace: "production", Name: fmt.Sprintf("checkout-6d4cf56db6-%05d", i)}
		for _, kind := range []spec.ProbeKind{spec.Startup, spec.Liveness, spec.Readiness} {
			m.Run(pod, spec.ProbeID{PodUID: fmt.Sprintf("%036d", i), Container: "main", Kind: kind}, spec.ResultSuccess, time.Millisecond)
		}
	}
	collectortest.BenchmarkScrape(b, all.Handler(), 5*time.Millisecond, 2e6)
}
