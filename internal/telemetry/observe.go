package telemetry

import (
	"context"
	"strings"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
)

// Help maps the Prometheus names of metrics to their help texts. Names that end in _total are
// counters, and all others are gauges.
type Help map[string]string

// Report records the current value of one series. Labels are passed as pairs: name, value, name,
// value, and so on.
type Report func(name string, value float64, labels ...string)

// Observe registers metrics that are computed on demand. The callback is called for every scrape
// and every OTLP export, possibly concurrently. It may report only the metrics that are listed in
// the Help map. If the callback stops reporting a series, that series disappears.
func (m *Metrics) Observe(help Help, collect func(Report)) error {
	meter := m.Meter("muster")
	byName := map[string]metric.Float64Observable{}
	var all []metric.Observable
	for name, text := range help {
		instrument, err := newInstrument(meter, name, metric.WithDescription(text))
		if err != nil {
			return err
		}
		byName[name] = instrument
		all = append(all, instrument)
	}
	_, err := meter.RegisterCallback(func(_ context.Context, o metric.Observer) error {
		collect(func(name string, value float64, labels ...string) {
			o.ObserveFloat64(byName[name], value, metric.WithAttributeSet(attributesOf(labels)))
		})
		return nil
	}, all...)
	return err
}

// attributesOf converts the labels of a Report.
func attributesOf(labels []string) attribute.Set {
	attrs := make([]attribute.KeyValue, len(labels)/2)
	for i := range attrs {
		attrs[i] = attribute.String(labels[2*i], labels[2*i+1])
	}
	return attribute.NewSet(attrs...)
}

// newInstrument creates an OpenTelemetry instrument for a Prometheus metric name. It removes a
// suffix such as _total or _seconds from the name, and sets the instrument's type or unit instead.
// The Prometheus exporter later appends the suffix again.
func newInstrument(meter metric.Meter, name string, help metric.InstrumentOption) (metric.Float64Observable, error) {
	if base, ok := strings.CutSuffix(name, "_total"); ok {
		return meter.Float64ObservableCounter(base, help)
	}
	base, unit := cutUnit(name)
	return meter.Float64ObservableGauge(base, help, metric.WithUnit(unit))
}

// cutUnit splits the Prometheus name of a gauge into its OpenTelemetry name and unit. The unit may
// be empty.
func cutUnit(name string) (base, unit string) {
	for suffix, unit := range map[string]string{"_seconds": "s", "_bytes": "By"} {
		if base, ok := strings.CutSuffix(name, suffix); ok {
			return base, unit
		}
	}
	return name, ""
}

// Gauge registers a single gauge without labels.
func (m *Metrics) Gauge(name, help string, value func() float64) error {
	return m.Observe(Help{name: help}, func(report Report) { report(name, value()) })
}

// Bool returns 1 for true and 0 for false.
func Bool(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
