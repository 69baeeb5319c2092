package coordinator

import (
	"context"
	"errors"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/musterhq/muster/coordinator/monitor"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/telemetry"
)

// registerMetrics registers the metrics that are computed on each scrape. docs/monitoring.md lists them all.
func (r *run) registerMetrics() error {
	err := r.meters.Observe(telemetry.Help{
		"muster_failover_frozen":                "1 while the circuit breaker has frozen failover.",
		"muster_restarts_deferred":              "Deployments and pods whose liveness restarts are deferred by the restart limiter.",
		"muster_ca_not_after_timestamp_seconds": "Unix time at which the cluster's CA expires.",
		"muster_alert_receivers_failing":        "Receivers of notifications whose last delivery has failed.",
		"muster_store_size_bytes":               "Space in use in the embedded etcd's database.",
		"muster_store_quota_bytes":              "Size at which the embedded etcd becomes read-only.",
	}, func(report telemetry.Report) {
		report("muster_failover_frozen", telemetry.Bool(r.leader.Frozen() != ""))
		report("muster_alert_receivers_failing", float64(len(r.alerter.Failures())))
		deployments, pods := r.restarts.Deferred()
		report("muster_restarts_deferred", float64(deployments), "kind", "deployments")
		report("muster_restarts_deferred", float64(pods), "kind", "pods")
		report("muster_ca_not_after_timestamp_seconds", float64(r.authority.CA().NotAfter.Unix()))
		if r.cfg.Etcd == nil {
			report("muster_store_size_bytes", float64(r.db.UsedBytes()))
			report("muster_store_quota_bytes", etcd.DefaultQuota)
		}
	})
	return errors.Join(err, r.meters.ObserveServer(&r.certificate, r.dir.Path()), monitor.Register(r.meters, r.fleet))
}

// metrics records the number and duration of completed failovers.
type metrics struct {
	count  metric.Int64Counter
	total  metric.Float64Histogram
	phases []metric.Float64Histogram // one histogram per failover phase, in chronological order
}

func newMetrics(t *telemetry.Metrics) (*metrics, error) {
	meter := t.Meter("coordinator")
	count, errs := meter.Int64Counter("muster_failovers", metric.WithDescription("Pods that moved to another node and became ready."))
	count.Add(context.Background(), 0) // start at 0, or PromQL's increase() would miss the first failovers
	histogram := func(name, help string) metric.Float64Histogram {
		h, err := meter.Float64Histogram(name, metric.WithUnit("s"), metric.WithDescription(help),
			metric.WithExplicitBucketBoundaries(0.05, 0.1, 0.25, 0.5, 1, 2, 3.5, 5, 7.5, 10, 15, 20, 30, 60, 180))
		errs = errors.Join(errs, err)
		return h
	}
	m := &metrics{count: count, total: histogram("muster_failover", "Time from a node's last sign of life until its pod is ready elsewhere.")}
	for _, phase := range []string{"detect", "confirm", "fence", "place", "deliver", "start", "ready"} {
		m.phases = append(m.phases, histogram("muster_failover_"+phase, "Duration of the "+phase+" phase of failovers."))
	}
	return m, errs
}

// Failover records a completed failover.
func (m *metrics) Failover(f *spec.Failover) {
	ctx := context.Background()
	labels := metric.WithAttributes(attribute.String("class", string(f.Class)), attribute.String("cause", f.Cause))
	var total time.Duration
	p := &f.Phases
	for i, took := range []time.Duration{p.Detect, p.Confirm, p.Fence, p.Place, p.Deliver, p.Start, p.Ready} {
		if took >= 0 {
			m.phases[i].Record(ctx, took.Seconds(), labels)
			total += took
		}
	}
	m.total.Record(ctx, total.Seconds(), labels)
	m.count.Add(ctx, 1)
}
