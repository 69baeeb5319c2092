package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"go.opentelemetry.io/otel/metric"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/telemetry"
)

// metrics records probe results under the kubelet's metric names and labels. It does not use
// OpenTelemetry for these metrics, because OpenTelemetry can't delete the series of a removed probe
// (rule 13.1 of docs/reference/probes.md). Each probe uses about 200 bytes.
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
	// runs counts how often the probe had each result. 32 bits are enough for 13 years at ten
	// results per second.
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

func newMetrics(t *telemetry.Metrics) (*metrics, error) {
	m := &metrics{pods: map[spec.ObjectName]*series{}}
	t.SetText(m.write)
	var err error
	m.lag, err = t.Meter("agent/probing/prober").Float64Histogram("muster_prober_lag", metric.WithUnit("s"),
		metric.WithDescription("Delay between the scheduled and the actual start of probe attempts."),
		metric.WithExplicitBucketBoundaries(0.001, 0.005, 0.01, 0.05, 0.1, 0.25, 0.5, 1, 2.5))
	return m, err
}

// registerMetrics registers the agent's own metrics. docs/reference/monitoring.md lists them all.
func (a *Agent) registerMetrics() error {
	err := a.metrics.Gauge("muster_session_up", "1 while the agent has a session with a coordinator.", func() float64 {
		up, _ := a.session.Up()
		return telemetry.Bool(up)
	})
	return errors.Join(err, a.metrics.ObserveServer(&a.cert.holder, a.dir.Path()))
}

var resultLabels = [...]string{spec.ResultUnknown: "unknown", spec.ResultSuccess: "successful", spec.ResultFailure: "failed"}

// Run records the result of one probe run (rule 13 of docs/reference/probes.md).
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

// failures returns the number of a probe's failed runs.
func (m *metrics) failures(pod spec.ObjectName, id spec.ProbeID) uint32 {
	m.mu.Lock()
	defer m.mu.Unlock()
	for s := m.pods[pod]; s != nil; s = s.next {
		if s.id == id {
			return s.runs[spec.ResultFailure]
		}
	}
	return 0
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

// sharesHistogram reports whether two probes are counted in the same histogram. The caller must
// pass probes whose pods have the same name. The pods' UIDs may differ, because the histogram has
// no pod_uid label.
func (s *series) sharesHistogram(other *series) bool {
	return s.id.Container == other.id.Container && s.id.Kind == other.id.Kind
}

// Forget deletes the metrics of a removed probe. Pods with the same name share their probe
// histograms. If another pod still uses this probe's histogram, the counts in it are kept.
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
	*at = gone.next
	if first == nil {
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

// Lag records the delay between the scheduled and the actual start of a probe attempt.
func (m *metrics) Lag(d time.Duration) { m.lag.Record(context.Background(), d.Seconds()) }

// podSeries is a copy of a probe's counters, with the name of its pod.
type podSeries struct {
	pod spec.ObjectName
	series
}

// snapshot copies the counters, so that a slow scrape can't block probes. It merges histograms that
// have the same labels. The first of these histograms gets the sum, and the others are returned
// empty.
func (m *metrics) snapshot() []podSeries {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := make([]podSeries, 0, len(m.pods))
	for pod, s := range m.pods {
		for first := len(all); s != nil; s = s.next {
			c := podSeries{pod, *s}
			if i := slices.IndexFunc(all[first:], func(o podSeries) bool { return o.sharesHistogram(s) }); i >= 0 {
				all[first+i].took.merge(&s.took)
				c.took = durations{}
			}
			all = append(all, c)
		}
	}
	return all
}

// write implements telemetry.Text. The label values are validated names and UIDs, so they need no
// escaping.
func (m *metrics) write(w io.Writer, openMetrics bool) {
	all := m.snapshot()
	if len(all) == 0 {
		return
	}
	counter := "prober_probe_total"
	les := bucketLabels(openMetrics)
	if openMetrics {
		counter = "prober_probe"
	}
	var line []byte
	sample := func(value uint64, parts ...string) {
		line = line[:0]
		for _, part := range parts {
			line = append(line, part...)
		}
		line = append(strconv.AppendUint(append(line, "} "...), value, 10), '\n')
		_, _ = w.Write(line)
	}
	labels := func(s *podSeries) string {
		return `{container="` + s.id.Container + `",namespace="` + s.pod.Namespace + `",pod="` + s.pod.Name + `"`
	}
	fmt.Fprintf(w, "# HELP %s Probe runs by type and result.\n# TYPE %[1]s counter\n", counter)
	for _, s := range all {
		for r, n := range s.runs {
			if n > 0 {
				sample(uint64(n), "prober_probe_total", labels(&s),
					`,pod_uid="`, s.id.PodUID, `",probe_type="`, s.id.Kind.Title(), `",result="`, resultLabels[r], `"`)
			}
		}
	}
	const histogram = "prober_probe_duration_seconds"
	fmt.Fprintf(w, "# HELP %s Duration of successful probe runs.\n# TYPE %[1]s histogram\n", histogram)
	for _, s := range all {
		if s.took == (durations{}) {
			continue
		}
		common := labels(&s) + `,probe_type="` + s.id.Kind.Title() + `"`
		count := uint64(0)
		for i, n := range s.took.buckets {
			count += uint64(n)
			sample(count, histogram+"_bucket", common, `,le="`, les[i], `"`)
		}
		fmt.Fprintf(w, "%s_sum%s} %g\n", histogram, common, s.took.sum.Seconds())
		sample(count, histogram+"_count", common)
	}
}

// bucketLabels returns the "le" label value of each histogram bucket. OpenMetrics requires "1.0"
// instead of "1".
func bucketLabels(openMetrics bool) (les []string) {
	for _, bound := range buckets {
		decimals := -1
		if openMetrics && bound == float64(int(bound)) {
			decimals = 1
		}
		les = append(les, strconv.FormatFloat(bound, 'f', decimals, 64))
	}
	return append(les, "+Inf")
}

// handler serves only the probe metrics, like the kubelet's /metrics/probes.
func (m *metrics) handler() http.Handler { return telemetry.Text(m.write).Handler() }
