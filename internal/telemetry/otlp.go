package telemetry

import (
	"context"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlpmetric/otlpmetricgrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlpmetric/otlpmetrichttp"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	sdk "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	"go.opentelemetry.io/otel/trace/noop"

	"github.com/musterhq/muster/internal/excerpt"
)

const (
	// shutdownTimeout limits the time for exporting queued telemetry during shutdown.
	shutdownTimeout = 2 * time.Second
	// warnInterval is how often the warning is repeated while OTLP exports keep failing.
	warnInterval = 5 * time.Minute
	// defaultQueue is the number of spans that may wait for export if OTEL_BSP_MAX_QUEUE_SIZE is
	// unset.
	// maxQueue is the highest value that this variable may have.
	defaultQueue, maxQueue = 2048, 65536
	// maxRequestPoints limits the data points of one request. With the longest names of objects,
	// that is less than 1 MiB.
	maxRequestPoints = 1000
)

// The supported OTLP protocols.
const (
	protocolGRPC = "grpc"
	protocolHTTP = "http/protobuf"
)

// Names of OpenTelemetry environment variables.
const (
	envDisabled = "OTEL_SDK_DISABLED"
	envQueue    = "OTEL_BSP_MAX_QUEUE_SIZE"
)

// exportProtocol returns the OTLP protocol for a signal (TRACES, METRICS or LOGS), or "" if the
// signal is not exported. A signal is exported if OTEL_<signal>_EXPORTER is otlp. It is also
// exported if that variable is unset and an endpoint is configured. The exporters read all other
// variables themselves. If a variable is invalid, the error contains its name.
func exportProtocol(signal string) (protocol string, err error) {
	if disabled, err := disabled(); disabled || err != nil {
		return "", err
	}
	endpoint := false
	for _, name := range []string{"OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_" + signal + "_ENDPOINT"} {
		text := os.Getenv(name)
		if text == "" {
			continue
		}
		endpoint = true
		// Validate the endpoint here. If it were invalid, the exporters would send to localhost
		// instead of failing.
		u, err := url.Parse(text)
		if err != nil || u.Host == "" || !slices.Contains([]string{"http", "https"}, u.Scheme) {
			return "", fmt.Errorf("%s %q: want http://HOST:PORT or https://HOST:PORT", name, text)
		}
	}
	name := "OTEL_" + signal + "_EXPORTER"
	wanted := endpoint
	if text := os.Getenv(name); text != "" {
		wanted = false
		for one := range strings.SplitSeq(text, ",") {
			one = strings.TrimSpace(one)
			switch {
			case one == "otlp":
				wanted = true
			// These values need no action. "prometheus" is accepted because the server always
			// serves /metrics.
			case one == "none", one == "prometheus" && signal == "METRICS":
			default:
				return "", fmt.Errorf("%s %q: want otlp or none", name, one)
			}
		}
	}
	if !wanted {
		return "", nil
	}
	for _, name := range []string{"OTEL_EXPORTER_OTLP_" + signal + "_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL"} {
		switch text := os.Getenv(name); text {
		case "":
		case protocolGRPC, protocolHTTP:
			return text, nil
		default:
			return "", fmt.Errorf("%s %q: want %s or %s", name, text, protocolGRPC, protocolHTTP)
		}
	}
	return protocolHTTP, nil
}

// CheckExport validates the OpenTelemetry environment variables, so that a server can fail early.
// If a variable is invalid, the error contains its name.
func CheckExport() error {
	for _, signal := range []string{"TRACES", "METRICS", "LOGS"} {
		if _, err := exportProtocol(signal); err != nil {
			return err
		}
	}
	if _, err := queueSize(); err != nil {
		return err
	}
	_, err := newResource("", "", "")
	return err
}

func disabled() (bool, error) {
	switch text := os.Getenv(envDisabled); strings.ToLower(text) {
	case "", "false":
		return false, nil
	case "true":
		return true, nil
	default:
		return false, fmt.Errorf("%s %q: want true or false", envDisabled, text)
	}
}

// queueSize returns the capacity of the span queue.
func queueSize() (int, error) {
	text := os.Getenv(envQueue)
	if text == "" {
		return defaultQueue, nil
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 || n > maxQueue {
		return 0, fmt.Errorf("%s %q: want a number from 1 to %d", envQueue, text, maxQueue)
	}
	return n, nil
}

// newResource returns the attributes that identify this server. OTEL_SERVICE_NAME and
// OTEL_RESOURCE_ATTRIBUTES override them.
func newResource(service, instance, version string) (*resource.Resource, error) {
	r, err := resource.New(context.Background(), resource.WithAttributes(
		attribute.String("service.name", "muster-"+service),
		attribute.String("service.instance.id", instance),
		attribute.String("service.version", version),
	), resource.WithFromEnv())
	if err != nil {
		return nil, fmt.Errorf("OTEL_RESOURCE_ATTRIBUTES: want key=value,key=value: %w", err)
	}
	return r, nil
}

// newMetricExporter returns the exporter that sends metrics to the collector, or nil if export is
// off.
func newMetricExporter(log *slog.Logger) (*metricExporter, error) {
	protocol, err := exportProtocol("METRICS")
	if err != nil || protocol == "" {
		return nil, err
	}
	var exporter sdk.Exporter
	if protocol == protocolGRPC {
		exporter, err = otlpmetricgrpc.New(context.Background()) // connects on the first export
	} else {
		exporter, err = otlpmetrichttp.New(context.Background())
	}
	if err != nil {
		return nil, fmt.Errorf("export of metrics by OTLP: %w", err)
	}
	log.Info("metrics are exported by OTLP", "protocol", protocol)
	return &metricExporter{exporter, &exportStatus{signal: "metrics", log: log}}, nil
}

// Traces provides a server's tracers. They do nothing if export is off.
type Traces struct {
	provider trace.TracerProvider
	shutdown func(context.Context) error
}

// NewTraces configures tracing from the OpenTelemetry environment variables. A span is dropped if
// the queue is full or the export fails. Dropped spans are counted in the metric
// muster_otlp_spans_dropped_total, which is registered in m.
func NewTraces(service, instance, version string, m *Metrics, log *slog.Logger) (*Traces, error) {
	t := &Traces{provider: noop.NewTracerProvider(), shutdown: func(context.Context) error { return nil }}
	protocol, err := exportProtocol("TRACES")
	if err != nil || protocol == "" {
		return t, err
	}
	size, err := queueSize()
	if err != nil {
		return nil, err
	}
	res, err := newResource(service, instance, version)
	if err != nil {
		return nil, err
	}
	var client otlptrace.Client
	if protocol == protocolGRPC {
		client = otlptracegrpc.NewClient()
	} else {
		client = otlptracehttp.NewClient()
	}
	exporter, err := otlptrace.New(context.Background(), client) // connects on the first export
	if err != nil {
		return nil, fmt.Errorf("export of traces by OTLP: %w", err)
	}
	log.Info("traces are exported by OTLP", "protocol", protocol)
	return newTraces(res, exporter, size, m, log)
}

// newTraces returns Traces that send spans to the exporter through a queue of the given size.
func newTraces(res *resource.Resource, exporter sdktrace.SpanExporter, size int, m *Metrics, log *slog.Logger) (*Traces, error) {
	q := &spanQueue{size: int64(size)}
	out := &spanExporter{exporter, q, &exportStatus{signal: "traces", log: log}}
	q.SpanProcessor = sdktrace.NewBatchSpanProcessor(out, sdktrace.WithMaxQueueSize(size))
	if err := out.status.registerMetric(m); err != nil {
		return nil, err
	}
	const name = "muster_otlp_spans_dropped_total"
	err := m.Observe(Help{name: "Spans dropped because the queue was full or their export failed."}, func(report Report) {
		report(name, float64(q.droppedQueueFull.Load()), "reason", "queue")
		report(name, float64(q.droppedExportFailed.Load()), "reason", "export")
	})
	if err != nil {
		return nil, err
	}
	p := sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(q), sdktrace.WithResource(res))
	return &Traces{provider: p, shutdown: p.Shutdown}, nil
}

// Tracer returns the tracer for the named package.
func (t *Traces) Tracer(name string) trace.Tracer { return t.provider.Tracer(name) }

// Shutdown exports the queued spans until ctx is done, and drops the rest.
func (t *Traces) Shutdown(ctx context.Context) error { return t.shutdown(ctx) }

// Shutdown flushes and stops providers of logs, metrics or traces. The providers are stopped
// concurrently, and failures are logged. Shutdown returns within shutdownTimeout, even if a
// collector hangs.
func Shutdown(log *slog.Logger, signals ...interface{ Shutdown(context.Context) error }) {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	done := make(chan error, len(signals))
	for _, s := range signals {
		go func() { done <- s.Shutdown(ctx) }() // in a goroutine, so that a hung export cannot block the shutdown
	}
	for range signals {
		select {
		case err := <-done:
			if err != nil {
				log.Warn("telemetry not flushed", "err", err)
			}
		case <-ctx.Done():
			log.Warn("telemetry not flushed", "err", ctx.Err())
			return
		}
	}
}

// spanQueue limits the number of queued spans and counts the dropped spans. The SDK's batch
// processor also has a limit, but drops spans silently.
type spanQueue struct {
	sdktrace.SpanProcessor
	size                                           int64
	waiting, droppedQueueFull, droppedExportFailed atomic.Int64
}

// OnEnd queues or drops a finished span. It never blocks.
func (q *spanQueue) OnEnd(s sdktrace.ReadOnlySpan) {
	if !s.SpanContext().IsSampled() {
		return
	}
	if q.waiting.Add(1) > q.size {
		q.waiting.Add(-1)
		q.droppedQueueFull.Add(1)
		return
	}
	q.SpanProcessor.OnEnd(s)
}

// spanExporter passes export errors to exportStatus. It hides them from the SDK, because the SDK
// would log every single error.
type spanExporter struct {
	sdktrace.SpanExporter
	queue  *spanQueue
	status *exportStatus
}

func (e *spanExporter) ExportSpans(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	err := e.SpanExporter.ExportSpans(ctx, spans)
	e.queue.waiting.Add(-int64(len(spans)))
	if err != nil {
		e.queue.droppedExportFailed.Add(int64(len(spans)))
	}
	e.status.record(err)
	return nil
}

type metricExporter struct {
	sdk.Exporter
	status *exportStatus
}

func (e *metricExporter) Export(ctx context.Context, data *metricdata.ResourceMetrics) error {
	e.status.record(e.Exporter.Export(ctx, data))
	return nil
}

// exportStatus tracks the failed exports of one signal (logs, metrics or traces). It logs the first
// failure, and repeats the warning every warnInterval while exports keep failing. It also logs when
// exports work again.
type exportStatus struct {
	signal string
	log    *slog.Logger
	failed atomic.Int64

	mu          sync.Mutex
	down        bool
	lastWarning time.Time
}

// registerMetric adds the number of failed exports to m.
func (c *exportStatus) registerMetric(m *Metrics) error {
	const name = "muster_otlp_failed_exports_total"
	return m.Observe(Help{name: "OTLP exports that failed after all retries."}, func(report Report) {
		report(name, float64(c.failed.Load()), "signal", c.signal)
	})
}

// record counts and logs the result of one export.
func (c *exportStatus) record(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil {
		if c.down {
			c.down = false
			c.log.Info("export by OTLP works again", "signal", c.signal)
		}
		return
	}
	c.failed.Add(1)
	if now := time.Now(); !c.down || now.Sub(c.lastWarning) >= warnInterval {
		c.down, c.lastWarning = true, now
		cause := excerpt.OneLine(excerpt.Truncate(err.Error(), 300)) // the error may contain the collector's whole response
		c.log.Warn("export by OTLP failed", "signal", c.signal, "failed", c.failed.Load(), "err", cause)
	}
}
