package coordinator

import (
	"context"
	"errors"
	"net/http"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/metrics"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/version"
)

// buildTelemetry builds the metrics and traces, and the server for metrics and health checks.
func (r *run) buildTelemetry() (err error) {
	if r.meters, err = telemetry.NewMetrics("coordinator", r.cfg.Name, version.Version, r.log); err != nil {
		return err
	}
	tracing, err := telemetry.NewTraces("coordinator", r.cfg.Name, version.Version, r.meters, r.log)
	if err != nil {
		return err
	}
	r.onExit(func() { telemetry.Shutdown(r.log, r.meters, tracing) })
	r.traces = &traces{tracing.Tracer("coordinator")}
	if r.metrics, err = newFailoverMetrics(r.meters); err != nil {
		return err
	}
	r.meters.Stream(checks.MetricHelp(), func(ctx context.Context, report telemetry.Report) {
		if t := r.term.Load(); t != nil {
			t.checks.ReportMetrics(ctx, report)
		}
	})
	r.health.Check("store", func(ctx context.Context) error { return storeResponds(ctx, r.db) })
	r.health.Check("leader", func(context.Context) error {
		if state, _ := r.peers.State(); state.GetTerm() == "" {
			return errors.New("this coordinator has no contact with a leader")
		}
		return nil
	})
	cfg := telemetry.HTTPSConfig{Listener: r.httpListener, TLS: r.serverTLS(), Open: r.cfg.OpenMetrics, Bearer: r.checkBearer}
	cfg.OpenHealth = r.cfg.OpenHealth
	cfg.Verify = r.authority.VerifyConnection
	checks := http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		// Only the leader has the metrics of checks, so any other coordinator sends an empty
		// response. Set the content type in both cases, because Prometheus needs the header even
		// for an empty response.
		w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
		if t := r.term.Load(); t != nil {
			t.checks.ServeHTTP(w, req)
		}
	})
	r.https, err = telemetry.NewHTTPS(cfg,
		telemetry.HTTPSDeps{Metrics: r.meters, Health: &r.health, Checks: checks, Agents: metrics.Agents(r.cache), Log: r.log})
	return errors.Join(err, r.meters.Observe(ownHelp, r.reportOwn), r.meters.Observe(termHelp, r.reportTerm),
		r.meters.ObserveServer(&r.certificate, r.dir.Path()), metrics.Register(r.meters, r.fleet, func() bool { return r.term.Load() != nil }))
}

// storeResponds is the readiness check of the store. A full store or disk passes it. The
// coordinator then still takes pings, sends alerts and serves the deletions that make room, so a
// load balancer must keep it.
func storeResponds(ctx context.Context, db store.Store) error {
	if err := db.Writable(ctx); !errors.Is(err, store.ErrFull) {
		return err
	}
	return nil
}

// checkBearer checks a named token against this coordinator's own copy of the store. It needs no
// quorum, because operators need the metrics most when the cluster has none.
func (r *run) checkBearer(ctx context.Context, token string) error {
	_, err := r.authority.VerifyAPIToken(ctx, token)
	return err
}

// ownHelp has the metrics that every coordinator reports. docs/reference/monitoring.md lists all
// metrics.
var ownHelp = telemetry.Help{
	"muster_coordinator_is_leader":                 "1 if this coordinator leads.",
	"muster_coordinator_has_leader":                "1 if this coordinator leads or has contact with the leader.",
	"muster_coordinator_leader_changes_seen_total": "Terms of leadership that this coordinator has seen begin.",
	"muster_coordinator_forwarded_renewals_total":  "Lease renewals of agents that the leader has acknowledged through this coordinator.",
	"muster_ca_not_after_timestamp_seconds":        "Unix time at which the cluster's CA expires.",
	"muster_store_size_bytes":                      "Space in use in the embedded etcd's database.",
	"muster_store_quota_bytes":                     "Size at which the embedded etcd refuses new and changed objects.",
}

func (r *run) reportOwn(report telemetry.Report) {
	state, _ := r.peers.State()
	_, terms := r.peers.Contact()
	report("muster_coordinator_is_leader", telemetry.Bool(state.GetLeads()))
	report("muster_coordinator_has_leader", telemetry.Bool(state.GetTerm() != ""))
	report("muster_coordinator_leader_changes_seen_total", float64(terms))
	report("muster_coordinator_forwarded_renewals_total", float64(r.renewals.Acknowledged()))
	report("muster_ca_not_after_timestamp_seconds", float64(r.authority.CA().NotAfter.Unix()))
	if r.cfg.Etcd == nil {
		report("muster_store_size_bytes", float64(r.db.UsedBytes()))
		report("muster_store_quota_bytes", etcd.DefaultQuota)
	}
}

// termHelp has the metrics that only the leader reports, in addition to those of package metrics.
var termHelp = telemetry.Help{
	"muster_problems":                       "muster's own problems, as in \"muster status\".",
	"muster_failover_frozen":                "1 while the circuit breaker has frozen failover.",
	"muster_restarts_deferred":              "Deployments and pods whose liveness restarts are deferred by the restart limiter.",
	"muster_alert_receivers_failing":        "Receivers of notifications whose last delivery has failed.",
	"muster_coordinators":                   "Coordinators of the cluster, including learners.",
	"muster_coordinator_failures_tolerated": "How many more coordinators may fail before the cluster stops.",
	"muster_coordinator_reachable":          "1 if the coordinator answers the leader.",
	"muster_coordinator_lag_revisions":      "Revisions of the store that the coordinator lacked at its last answer.",
}

func (r *run) reportTerm(report telemetry.Report) {
	t := r.term.Load()
	if t == nil {
		return
	}
	report("muster_failover_frozen", telemetry.Bool(t.leader.Frozen() != ""))
	reportProblems(report, t.api.Problems(r.work))
	failing := 0.0
	for _, receiver := range t.alerter.Receivers() {
		failing += telemetry.Bool(receiver.Error != "")
	}
	report("muster_alert_receivers_failing", failing)
	deployments, pods := t.restarts.Deferred()
	report("muster_restarts_deferred", float64(deployments), "kind", "deployments")
	report("muster_restarts_deferred", float64(pods), "kind", "pods")
	list := t.followers.List()
	report("muster_coordinators", float64(len(list.GetCoordinators())))
	report("muster_coordinator_failures_tolerated", float64(list.GetFailuresTolerated()))
	for _, c := range list.GetCoordinators() {
		report("muster_coordinator_reachable", telemetry.Bool(c.GetReachable()), "coordinator", c.GetName())
		report("muster_coordinator_lag_revisions", float64(c.GetLag()), "coordinator", c.GetName())
	}
}

// reportProblems reports the number of problems that have each set of labels.
func reportProblems(report telemetry.Report, list []problems.Problem) {
	type labels struct{ name, subject, severity, coordinator string }
	counts := map[labels]float64{}
	for _, p := range list {
		counts[labels{p.Name, p.Subject, p.Severity.String(), p.Coordinator}]++
	}
	for l, count := range counts {
		report("muster_problems", count, "name", l.name, "subject", l.subject, "severity", l.severity, "coordinator", l.coordinator)
	}
}

// failoverMetrics records the number and duration of completed failovers.
type failoverMetrics struct {
	count  metric.Int64Counter
	total  metric.Float64Histogram
	phases []metric.Float64Histogram // one histogram per failover phase, in chronological order
}

func newFailoverMetrics(t *telemetry.Metrics) (*failoverMetrics, error) {
	meter := t.Meter("coordinator")
	count, errs := meter.Int64Counter("muster_failovers", metric.WithDescription("Pods that moved to another node and became ready."))
	count.Add(context.Background(), 0) // start at 0, or PromQL's increase() would miss the first failovers
	histogram := func(name, help string) metric.Float64Histogram {
		h, err := meter.Float64Histogram(name, metric.WithUnit("s"), metric.WithDescription(help),
			metric.WithExplicitBucketBoundaries(0.05, 0.1, 0.25, 0.5, 1, 2, 3.5, 5, 7.5, 10, 15, 20, 30, 60, 180))
		errs = errors.Join(errs, err)
		return h
	}
	m := &failoverMetrics{count: count}
	m.total = histogram("muster_failover", "Time from a node's last sign of life until its pod is ready elsewhere.")
	for _, phase := range []string{"detect", "confirm", "fence", "place", "deliver", "start", "ready"} {
		m.phases = append(m.phases, histogram("muster_failover_"+phase, "Duration of the "+phase+" phase of failovers."))
	}
	return m, errs
}

// Failover records a completed failover.
func (m *failoverMetrics) Failover(f *spec.Failover) {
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
