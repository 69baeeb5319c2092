// Package telemetry provides the logs, metrics, traces and health checks of agents and
// coordinators.
//
// Components define their metrics with [Metrics.Observe] or [Metrics.Meter]. [HTTPS] serves the
// metrics and the checks of [Health]. If the standard OpenTelemetry environment variables are set,
// logs, metrics and traces are also exported by OTLP (otlp.go, stream.go, logs.go).
//
// # Export by OTLP
//
// Nothing is exported unless an environment variable requests it. An invalid variable makes the
// server exit. If the server only logged a warning, the admin might not notice the mistake until
// the traces are needed.
//
// The package uses the OTLP exporters directly. The library autoexport would save about 30 lines,
// but it adds 16 modules and 1.9 MB, and does not validate the variables. The package sets no
// global OpenTelemetry provider, because that would also turn on etcd's instrumentation.
//
// The trace of a failover is built from recorded times, after the failover has finished. If its
// spans were open during the failover, they would be lost when the leading coordinator dies.
// Requests are not traced with otelgrpc, because that would slow down lease renewals.
//
// # systemd
//
// The systemd units of the coordinator and the agent have Type=notify (systemd.go). The
// coordinator's unit uses systemd's sandbox options, except for ProcSubset= and PrivateNetwork=.
// The agent's unit has no sandbox, because the pods would inherit every restriction.
//
// The cgroups of pods are outside the agent's unit. If they were inside, cgroup v2 would need
// DelegateSubgroup= (systemd 254).
// Also, an agent that was started by hand would not find these cgroups.
//
// The units were tested with systemd 252 and cgroup v1, including SIGKILL of the agent, a full disk
// and a network cut.
package telemetry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/spf13/pflag"
	otelprom "go.opentelemetry.io/otel/exporters/prometheus"
	"go.opentelemetry.io/otel/metric"
	sdk "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/resource"
)

// LogConfig configures a server's log.
type LogConfig struct {
	// Format is text or json.
	Format string
	// Level is debug, info, warn or error.
	Level string
}

// AddFlags declares --log-format and --log-level.
func (c *LogConfig) AddFlags(flags *pflag.FlagSet) {
	flags.StringVar(&c.Format, "log-format", "text", "format of the log on stderr: text or json")
	flags.StringVar(&c.Level, "log-level", "info", "minimum log level: debug, info, warn or error")
}

// NewLogger returns a logger that writes to w. If the format or level is invalid, the error
// contains the name of the flag.
func NewLogger(w io.Writer, c LogConfig) (*slog.Logger, error) {
	var level slog.Level
	switch strings.ToLower(c.Level) {
	case "debug", "info", "warn", "error":
		if err := level.UnmarshalText([]byte(c.Level)); err != nil {
			return nil, fmt.Errorf("--log-level %q: %w", c.Level, err)
		}
	default:
		return nil, fmt.Errorf("--log-level %q: want debug, info, warn or error", c.Level)
	}
	o := &slog.HandlerOptions{Level: level}
	switch c.Format {
	case "text":
		return slog.New(slog.NewTextHandler(w, o)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(w, o)), nil
	}
	return nil, fmt.Errorf("--log-format %q: want text or json", c.Format)
}

// Metrics is the set of a server's metrics. Its registry is private, so metrics that libraries
// register globally are not served.
type Metrics struct {
	provider *sdk.MeterProvider
	registry *prometheus.Registry
	version  string
	text     Text
	resource *resource.Resource
	// otlp is nil if the export is off. streams has a provider for each call of Stream.
	otlp    *metricExporter
	streams []*sdk.MeterProvider
}

// NewMetrics returns the metrics of a server. The argument service is "coordinator" or "agent", and
// instance is the server's name.
//
// Metrics defined with Meter or Observe are also exported by OTLP if the environment variables
// enable that. The metrics of the process and the Go runtime are available only through Handler.
func NewMetrics(service, instance, version string, log *slog.Logger) (*Metrics, error) {
	m := &Metrics{registry: prometheus.NewRegistry(), version: version}
	m.registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	exporter, err := otelprom.New(otelprom.WithRegisterer(m.registry), otelprom.WithoutScopeInfo())
	if err != nil {
		return nil, fmt.Errorf("metrics: %w", err)
	}
	if m.resource, err = newResource(service, instance, version); err != nil {
		return nil, err
	}
	if m.otlp, err = newMetricExporter(log); err != nil {
		return nil, err
	}
	// The SDK's default limit of 2,000 series per metric is too low for per-node metrics.
	options := []sdk.Option{sdk.WithCardinalityLimit(0), sdk.WithReader(exporter), sdk.WithResource(m.resource)}
	if m.otlp != nil {
		options = append(options, sdk.WithReader(sdk.NewPeriodicReader(m.otlp, sdk.WithMaxExportBatchSize(maxRequestPoints))))
	}
	m.provider = sdk.NewMeterProvider(options...)
	if m.otlp != nil {
		err = m.otlp.status.registerMetric(m)
	}
	return m, err
}

// Meter returns the meter for the named package.
func (m *Metrics) Meter(name string) metric.Meter { return m.provider.Meter(name) }

// SetText adds preformatted metrics, which are not exported by OTLP. Call it before Handler.
func (m *Metrics) SetText(text Text) { m.text = text }

// Handler serves the metrics in the Prometheus or OpenMetrics format.
func (m *Metrics) Handler() http.Handler { return scrapeHandler(m.registry, m.text) }

// Shutdown exports the metrics one last time if OTLP is on. Later measurements are lost.
func (m *Metrics) Shutdown(ctx context.Context) error {
	var failure error
	// The streams come first, because m.provider closes the connection that they use.
	for _, provider := range append(m.streams, m.provider) {
		// A second call of Shutdown gets ErrReaderShutdown, which is harmless.
		if err := provider.Shutdown(ctx); err != nil && !errors.Is(err, sdk.ErrReaderShutdown) {
			failure = fmt.Errorf("metrics: %w", err)
		}
	}
	return failure
}
