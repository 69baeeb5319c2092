package agent

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"go.opentelemetry.io/otel/metric"

	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/telemetry"
)

// metrics records probe results under the kubelet's metric names and labels. It is a native Prometheus collector because an
// OpenTelemetry meter can't delete the series of a removed probe (rule 13.1 of docs/probes.md). Each probe uses about 200 bytes.
type metrics struct {
	lag metric.Float64Histogram

	mu sync.Mutex
	// pods maps a pod's name to a short linked list with one entry per probe.
	pods map[spec.ObjectName]*series
}

// series contains the counters of one probe.
type series struct {
	next *series
	id   spec.ProbeID
	// runs counts probe runs by result. At ten runs per second, a 32-bit counter overflows after 13 years.
	runs [spec.ResultFailure + 1]uint32
	took durations
}

// durations is a histogram with non-cumulative buckets.
type durations struct {
	buckets [len(buckets) + 1]uint32
	sum     time.Duration
}

// buckets are the kubelet's histogram bounds, in seconds.
var buckets = [...]float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10}

var (
	totalDesc = prometheus.NewDesc("prober_probe_total", "Probe runs by type and result.",
		[]string{"probe_type", "container", "pod", "namespace", "result", "pod_uid"}, nil)
	durationDesc = prometheus.NewDesc("prober_probe_duration_seconds", "Duration of successful probe runs.",
		[]string{"probe_type", "container", "pod", "namespace"}, nil)
)

func newMetrics(t *telemetry.Metrics) (*metrics, error) {
	m := &metrics{pods: map[spec.ObjectName]*series{}}
	if err := t.Registerer().Register(m); err != nil {
		return nil, err
	}
	var err error
	m.lag, err = t.Meter("agent/prober").Float64Histogram("muster_prober_lag", metric.WithUnit("s"),
		metric.WithDescription("Delay between the scheduled and the actual start of probe attempts."),
		metric.WithExplicitBucketBoundaries(0.001, 0.005, 0.01, 0.05, 0.1, 0.25, 0.5, 1, 2.5))
	return m, err
}

// registerMetrics registers the agent's own metrics. docs/monitoring.md lists them all.
func (a *Agent) registerMetrics() error {
	err := a.metrics.Gauge("muster_session_up", "1 while the agent has a session with a coordinator.", func() float64 {
		up, _ := a.session.Up()
		return telemetry.Bool(up)
	})
	return errors.Join(err, a.metrics.ObserveServer(&a.cert.holder, a.dir.Path()))
}

var resultLabels = [...]string{spec.ResultUnknown: "unknown", spec.ResultSuccess: "successful", spec.ResultFailure: "failed"}

// Run records the result of one probe run (rule 13 of docs/probes.md).
func (m *metrics) Run(pod spec.ObjectName, id spec.ProbeID, r spec.Result, took time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.pods[pod]
	for s != nil && s.id != id {
		s = s.next
	}
	if s == nil {
		s = &series{next: m.pods[pod], id: id}
		m.pods[pod] = s
	}
	s.runs[r]++
	if r == spec.ResultSuccess {
		s.took.add(took)
	}
}

func (d *durations) add(took time.Duration) {
	i := 0
	for seconds := took.Seconds(); i < len(buckets) && seconds > buckets[i]; {
		i++
	}
	d.buckets[i]++
	d.sum += took
}

func (d *durations) merge(other *durations) {
	for i, n := range other.buckets {
		d.buckets[i] += n
	}
	d.sum += other.sum
}

// sharesHistogram reports whether two probes under the same pod name have the same histogram labels. That happens while a pod is
// replaced, because the histogram has no pod_uid label.
func (s *series) sharesHistogram(other *series) bool {
	return s.id.Container == other.id.Container && s.id.Kind == other.id.Kind
}

// Forget deletes the series of a removed probe. If another probe shares its histogram, that probe inherits the counts.
func (m *metrics) Forget(pod spec.ObjectName, id spec.ProbeID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	first := m.pods[pod]
	at := &first
	for *at != nil && (*at).id != id {
		at = &(*at).next
	}
	gone := *at
	if gone == nil {
		return
	}
	if *at = gone.next; first == nil {
		delete(m.pods, pod)
		return
	}
	m.pods[pod] = first
	for s := first; s != nil; s = s.next {
		if s.sharesHistogram(gone) {
			s.took.merge(&gone.took)
			return
		}
	}
}

// Lag records how late an attempt started.
func (m *metrics) Lag(d time.Duration) { m.lag.Record(context.Background(), d.Seconds()) }

// Describe implements prometheus.Collector.
func (m *metrics) Describe(to chan<- *prometheus.Desc) {
	to <- totalDesc
	to <- durationDesc
}

// Collect implements prometheus.Collector. It copies the counters first, so that a slow scrape can't block probes.
func (m *metrics) Collect(to chan<- prometheus.Metric) {
	type counted struct {
		pod spec.ObjectName
		series
	}
	m.mu.Lock()
	all := make([]counted, 0, len(m.pods))
	for pod, s := range m.pods {
		for first := len(all); s != nil; s = s.next {
			c := counted{pod, *s}
			if i := slices.IndexFunc(all[first:], func(o counted) bool { return o.sharesHistogram(s) }); i >= 0 {
				all[first+i].took.merge(&s.took)
				c.took = durations{}
			}
			all = append(all, c)
		}
	}
	m.mu.Unlock()
	for i := range all {
		c := &all[i]
		kind := c.id.Kind.Title()
		for r, n := range c.runs {
			if n > 0 {
				to <- prometheus.MustNewConstMetric(totalDesc, prometheus.CounterValue, float64(n),
					kind, c.id.Container, c.pod.Name, c.pod.Namespace, resultLabels[r], c.id.PodUID)
			}
		}
		below, sum := make(map[float64]uint64, len(buckets)), uint64(0)
		for j := range buckets {
			sum += uint64(c.took.buckets[j])
			below[buckets[j]] = sum
		}
		if sum += uint64(c.took.buckets[len(buckets)]); sum > 0 {
			to <- prometheus.MustNewConstHistogram(durationDesc, sum, c.took.sum.Seconds(), below,
				kind, c.id.Container, c.pod.Name, c.pod.Namespace)
		}
	}
}

// handler serves only the probe metrics, like the kubelet's /metrics/probes.
func (m *metrics) handler() http.Handler {
	alone := prometheus.NewRegistry()
	alone.MustRegister(m)
	return promhttp.HandlerFor(alone, promhttp.HandlerOpts{EnableOpenMetrics: true, MaxRequestsInFlight: 8})
}
