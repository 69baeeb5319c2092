package telemetry

import (
	"cmp"
	"context"
	"strings"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/sdk/instrumentation"
	sdk "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"go.opentelemetry.io/otel/sdk/resource"
)

const (
	// maxStreamBytes is the size of data points at which a request is sent. With the names and the
	// resource, the request stays below 1 MiB.
	// That is nginx's default limit for a body. gRPC's is 4 MiB.
	maxStreamBytes = 900 << 10
	// pointBytes and labelBytes are upper bounds for what protobuf needs for a data point and for a
	// label, without the label's texts.
	pointBytes, labelBytes = 40, 16
)

// Stream registers metrics that only OTLP exports. They are for large numbers of series, whose
// owner serves them to Prometheus itself.
// Only the series of one request are in memory at a time. Stream does nothing if the export is off.
//
// collect is called for every export, and should return when ctx ends. Its Report blocks while a
// request is sent.
//
// The resource of these series has no service.instance.id. Prometheus would turn it into the label
// "instance", and overwrite the series' own label of that name. Without it, a series also continues
// when another server begins to report it.
func (m *Metrics) Stream(help Help, collect func(context.Context, Report)) {
	if m.otlp == nil {
		return
	}
	shared, _ := m.resource.Set().Filter(func(a attribute.KeyValue) bool { return a.Key != "service.instance.id" })
	// The provider has no instruments. Its reader supplies the interval and the timeout of the
	// environment variables.
	reader := sdk.NewPeriodicReader(&streamExporter{
		metricExporter: m.otlp, help: help, collect: collect, resource: resource.NewSchemaless(shared.ToSlice()...), start: time.Now(),
	})
	m.streams = append(m.streams, sdk.NewMeterProvider(sdk.WithReader(reader)))
}

// streamExporter exports the series of one call of Stream.
type streamExporter struct {
	*metricExporter
	help     Help
	collect  func(context.Context, Report)
	resource *resource.Resource
	// start is the time at which all counters were 0.
	start time.Time
}

// Export ignores the empty data of its reader. It sends the stream's series, in as many requests as
// they need.
func (e *streamExporter) Export(ctx context.Context, _ *metricdata.ResourceMetrics) error {
	now := time.Now()
	points := map[string][]metricdata.DataPoint[float64]{}
	size := 0
	var failure error
	requested := false
	// A collector may refuse only some of the points, so a failed request does not end the export.
	send := func() {
		failure = cmp.Or(failure, e.Exporter.Export(ctx, e.request(points)))
		requested = true
		clear(points)
		size = 0
	}
	e.collect(ctx, func(name string, value float64, labels ...string) {
		points[name] = append(points[name], metricdata.DataPoint[float64]{Attributes: attributesOf(labels), Time: now, Value: value})
		size += pointBytes + len(labels)/2*labelBytes
		for _, text := range labels {
			size += len(text)
		}
		if size >= maxStreamBytes {
			send()
		}
	})
	if size > 0 {
		send()
	}
	if requested {
		e.status.record(cmp.Or(failure, ctx.Err()))
	}
	return nil
}

func (e *streamExporter) request(points map[string][]metricdata.DataPoint[float64]) *metricdata.ResourceMetrics {
	scope := metricdata.ScopeMetrics{Scope: instrumentation.Scope{Name: "muster"}}
	for name, list := range points {
		scope.Metrics = append(scope.Metrics, e.metric(name, list))
	}
	return &metricdata.ResourceMetrics{Resource: e.resource, ScopeMetrics: []metricdata.ScopeMetrics{scope}}
}

// metric returns the points as a counter or a gauge, depending on the name; see Help.
func (e *streamExporter) metric(name string, points []metricdata.DataPoint[float64]) metricdata.Metrics {
	if base, ok := strings.CutSuffix(name, "_total"); ok {
		for i := range points {
			points[i].StartTime = e.start
		}
		sum := metricdata.Sum[float64]{DataPoints: points, Temporality: metricdata.CumulativeTemporality, IsMonotonic: true}
		return metricdata.Metrics{Name: base, Description: e.help[name], Data: sum}
	}
	base, unit := cutUnit(name)
	return metricdata.Metrics{Name: base, Description: e.help[name], Unit: unit, Data: metricdata.Gauge[float64]{DataPoints: points}}
}

// Shutdown leaves the connection open, because the server's other metrics share it.
func (e *streamExporter) Shutdown(context.Context) error { return nil }
