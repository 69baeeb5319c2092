package telemetry

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"go.opentelemetry.io/contrib/bridges/otelslog"
	"go.opentelemetry.io/otel/exporters/otlp/otlplog/otlploggrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlplog/otlploghttp"
	sdklog "go.opentelemetry.io/otel/sdk/log"
)

// ExportLogs returns a logger that writes to the given local logger. If the OpenTelemetry
// environment variables enable it, the new logger also exports its records by OTLP. Logging never
// waits for the collector. If the export queue is full, the oldest records are dropped. Call the
// returned flush function before the process exits.
func ExportLogs(service, instance, version string, local *slog.Logger) (log *slog.Logger, flush func(), err error) {
	protocol, err := exportProtocol("LOGS")
	if err != nil || protocol == "" {
		return local, func() {}, err
	}
	res, err := newResource(service, instance, version)
	if err != nil {
		return nil, nil, err
	}
	// Export failures are logged only locally. Otherwise each failure would cause another export.
	exporter := &logExporter{status: exportStatus{signal: "logs", log: local}}
	if protocol == protocolGRPC {
		exporter.Exporter, err = otlploggrpc.New(context.Background())
	} else {
		exporter.Exporter, err = otlploghttp.New(context.Background())
	}
	if err != nil {
		return nil, nil, fmt.Errorf("export of logs by OTLP: %w", err)
	}
	local.Info("logs are exported by OTLP", "protocol", protocol)
	processor := levelFilter{sdklog.NewBatchProcessor(exporter), local}
	provider := sdklog.NewLoggerProvider(sdklog.WithProcessor(processor), sdklog.WithResource(res))
	remote := otelslog.NewHandler("muster", otelslog.WithLoggerProvider(provider))
	return slog.New(slog.NewMultiHandler(local.Handler(), textValues{remote})), func() { Shutdown(local, provider) }, nil
}

// textValues is a handler that converts values of custom types to strings, as slog.TextHandler
// does. OpenTelemetry can't do this itself. It marks custom string and integer types as
// "unhandled", and does not call String on pointers.
type textValues struct{ slog.Handler }

func (h textValues) Handle(ctx context.Context, r slog.Record) error {
	out := slog.NewRecord(r.Time, r.Level, r.Message, r.PC)
	out.AddAttrs(formatValues(slices.Collect(r.Attrs))...)
	return h.Handler.Handle(ctx, out)
}

func (h textValues) WithAttrs(attrs []slog.Attr) slog.Handler {
	return textValues{h.Handler.WithAttrs(formatValues(attrs))}
}

func (h textValues) WithGroup(name string) slog.Handler { return textValues{h.Handler.WithGroup(name)} }

func formatValues(attrs []slog.Attr) (out []slog.Attr) {
	for _, a := range attrs {
		a.Value = a.Value.Resolve()
		if a.Value.Kind() == slog.KindGroup {
			a.Value = slog.GroupValue(formatValues(a.Value.Group())...)
		} else if a.Value.Kind() == slog.KindAny && a.Value.Any() != nil {
			a.Value = slog.StringValue(fmt.Sprintf("%+v", a.Value.Any()))
		}
		out = append(out, a)
	}
	return out
}

// levelFilter exports only the records whose level is enabled in the local logger.
type levelFilter struct {
	sdklog.Processor
	local *slog.Logger
}

func (f levelFilter) Enabled(ctx context.Context, p sdklog.EnabledParameters) bool {
	const severityInfo = 9 // OpenTelemetry severities are slog levels plus 9
	return f.local.Enabled(ctx, slog.Level(p.Severity-severityInfo))
}

type logExporter struct {
	sdklog.Exporter
	status exportStatus
}

func (e *logExporter) Export(ctx context.Context, records []sdklog.Record) error {
	e.status.record(e.Exporter.Export(ctx, records))
	return nil
}
