// Package collectortest provides an OpenTelemetry collector for tests. It receives OTLP over gRPC
// and HTTP on loopback, and keeps the traces, metrics and logs in memory.
package collectortest

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"

	logscollector "go.opentelemetry.io/proto/otlp/collector/logs/v1"
	metricscollector "go.opentelemetry.io/proto/otlp/collector/metrics/v1"
	tracecollector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	metricspb "go.opentelemetry.io/proto/otlp/metrics/v1"
	resourcepb "go.opentelemetry.io/proto/otlp/resource/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc"
	_ "google.golang.org/grpc/encoding/gzip" // lets tests set OTEL_EXPORTER_OTLP_COMPRESSION=gzip
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
)

// maxBody limits the size of a request, in bytes. It is the default of nginx, which is the lowest
// among the usual servers and proxies.
const maxBody = 1 << 20

// Span is a received span with the attributes of its resource.
type Span struct {
	*tracepb.Span
	Resource map[string]string
}

// Attributes returns the span's string attributes.
func (s *Span) Attributes() map[string]string { return texts(s.Span.GetAttributes()) }

// Collector stores the telemetry that it receives. It is safe for concurrent use.
type Collector struct {
	// GRPC and HTTP are the collector's endpoints, as http://HOST:PORT.
	GRPC, HTTP string

	mu      sync.Mutex
	spans   []Span
	metrics map[string]map[string]string
	points  map[string]int
	logs    map[string]map[string]string
	header  string
	// watched has the texts of Watch, and whether each was received.
	watched map[string]bool
}

// New starts a collector and stops it when the test ends.
func New(t testing.TB) *Collector {
	t.Helper()
	c := &Collector{metrics: map[string]map[string]string{}, points: map[string]int{}, logs: map[string]map[string]string{}}
	c.watched = map[string]bool{}
	g, h := listen(t), listen(t)
	c.GRPC, c.HTTP = "http://"+g.Addr().String(), "http://"+h.Addr().String()

	rpc := grpc.NewServer(grpc.MaxRecvMsgSize(maxBody))
	tracecollector.RegisterTraceServiceServer(rpc, traces{c: c})
	metricscollector.RegisterMetricsServiceServer(rpc, metrics{c: c})
	logscollector.RegisterLogsServiceServer(rpc, logs{c: c})
	web := &http.Server{Handler: c.handler()} //nolint:gosec // on loopback, for a test
	var wg sync.WaitGroup
	wg.Go(func() { _ = rpc.Serve(g) })
	wg.Go(func() { _ = web.Serve(h) })
	t.Cleanup(func() {
		rpc.Stop()
		_ = web.Close()
		wg.Wait()
	})
	return c
}

func listen(t testing.TB) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// Spans returns the received spans in order of arrival.
func (c *Collector) Spans() []Span {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]Span(nil), c.spans...)
}

// Metric returns the OpenTelemetry resource attributes of the named metric. It returns nil if the
// metric was not received.
func (c *Collector) Metric(name string) map[string]string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.metrics[name]
}

// Points returns how many data points of the named gauge were received.
func (c *Collector) Points(name string) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.points[name]
}

// Log finds the log record with the given message. It returns the string attributes of the record
// and of the record's resource.
// It returns nil if no such record was received.
func (c *Collector) Log(message string) map[string]string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.logs[message]
}

// Header returns the value of the header x-test in the latest export of traces or metrics.
func (c *Collector) Header() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.header
}

// Watch returns a function that reports whether any later request has contained the text.
func (c *Collector) Watch(text string) (received func() bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.watched[text] = false
	return func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.watched[text]
	}
}

func (c *Collector) searchLocked(m fmt.Stringer) {
	for text := range c.watched {
		if strings.Contains(m.String(), text) {
			c.watched[text] = true
		}
	}
}

func (c *Collector) takeTraces(all []*tracepb.ResourceSpans, header string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.header = header
	for _, r := range all {
		c.searchLocked(r)
		for _, scope := range r.GetScopeSpans() {
			for _, s := range scope.GetSpans() {
				c.spans = append(c.spans, Span{s, named(r.GetResource())})
			}
		}
	}
}

func (c *Collector) takeMetrics(all []*metricspb.ResourceMetrics, header string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.header = header
	for _, r := range all {
		c.searchLocked(r)
		for _, scope := range r.GetScopeMetrics() {
			for _, m := range scope.GetMetrics() {
				c.metrics[m.GetName()] = named(r.GetResource())
				c.points[m.GetName()] += len(m.GetGauge().GetDataPoints())
			}
		}
	}
}

func named(r *resourcepb.Resource) map[string]string { return texts(r.GetAttributes()) }

// handler serves OTLP over HTTP with protobuf bodies.
func (c *Collector) handler() http.Handler {
	mux := http.NewServeMux()
	take := func(path string, request func() proto.Message, took func(proto.Message, string)) {
		mux.HandleFunc("POST "+path, func(w http.ResponseWriter, r *http.Request) {
			body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
			m := request()
			if err == nil {
				err = proto.Unmarshal(body, m)
			}
			if err != nil || r.Header.Get("Content-Type") != "application/x-protobuf" {
				http.Error(w, "not OTLP", http.StatusBadRequest)
				return
			}
			took(m, r.Header.Get("x-test"))
			w.Header().Set("Content-Type", "application/x-protobuf")
		})
	}
	take("/v1/traces", func() proto.Message { return &tracecollector.ExportTraceServiceRequest{} }, func(m proto.Message, header string) {
		c.takeTraces(m.(*tracecollector.ExportTraceServiceRequest).GetResourceSpans(), header)
	})
	take("/v1/metrics", func() proto.Message { return &metricscollector.ExportMetricsServiceRequest{} }, func(m proto.Message, header string) {
		c.takeMetrics(m.(*metricscollector.ExportMetricsServiceRequest).GetResourceMetrics(), header)
	})
	take("/v1/logs", func() proto.Message { return &logscollector.ExportLogsServiceRequest{} }, func(m proto.Message, _ string) {
		_, _ = logs{c: c}.Export(context.Background(), m.(*logscollector.ExportLogsServiceRequest))
	})
	return mux
}

type traces struct {
	tracecollector.UnimplementedTraceServiceServer
	c *Collector
}

func (s traces) Export(
	ctx context.Context, r *tracecollector.ExportTraceServiceRequest,
) (*tracecollector.ExportTraceServiceResponse, error) {
	s.c.takeTraces(r.GetResourceSpans(), header(ctx))
	return &tracecollector.ExportTraceServiceResponse{}, nil
}

type metrics struct {
	metricscollector.UnimplementedMetricsServiceServer
	c *Collector
}

func (s metrics) Export(
	ctx context.Context, r *metricscollector.ExportMetricsServiceRequest,
) (*metricscollector.ExportMetricsServiceResponse, error) {
	s.c.takeMetrics(r.GetResourceMetrics(), header(ctx))
	return &metricscollector.ExportMetricsServiceResponse{}, nil
}

type logs struct {
	logscollector.UnimplementedLogsServiceServer
	c *Collector
}

func (s logs) Export(_ context.Context, req *logscollector.ExportLogsServiceRequest) (*logscollector.ExportLogsServiceResponse, error) {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	for _, r := range req.GetResourceLogs() {
		s.c.searchLocked(r)
		for _, scope := range r.GetScopeLogs() {
			for _, record := range scope.GetLogRecords() {
				s.c.logs[record.GetBody().GetStringValue()] = texts(append(record.GetAttributes(), r.GetResource().GetAttributes()...))
			}
		}
	}
	return &logscollector.ExportLogsServiceResponse{}, nil
}

func header(ctx context.Context) string {
	md, _ := metadata.FromIncomingContext(ctx)
	return strings.Join(md.Get("x-test"), ",")
}

// texts returns the attributes that have string values.
func texts(all []*commonpb.KeyValue) map[string]string {
	m := map[string]string{}
	for _, a := range all {
		if v, ok := a.GetValue().GetValue().(*commonpb.AnyValue_StringValue); ok {
			m[a.GetKey()] = v.StringValue
		}
	}
	return m
}
