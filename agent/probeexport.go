package agent

import (
	"context"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/telemetry"
)

// The metrics of probes that only OTLP exports. Each has at most one series per probe. The
// kubelet's metrics in a scrape have about 15, and no verdict.
const (
	probeVerdict  = "muster.probe.verdict"
	probeDuration = "muster.probe.duration_seconds"
	probeFailures = "muster.probe.failures_total"
)

var probeHelp = telemetry.Help{
	probeVerdict:  "1 if the probe's verdict is success, and 0 if it is failure.",
	probeDuration: "Duration of the probe's latest attempt.",
	probeFailures: "Failed runs of the probe, including those between two exports.",
}

// export registers the OTLP metrics of a node's probes.
func (p *Probing) export(registry *telemetry.Metrics, node string) {
	registry.Stream(probeHelp, func(ctx context.Context, report telemetry.Report) {
		for _, s := range p.States() {
			if ctx.Err() != nil {
				return
			}
			reportProbe(report, node, &s, p.counters.failures(s.Pod, s.ID))
		}
	})
}

// reportProbe reports the series of one probe, with the attribute names of OpenTelemetry's semantic
// conventions.
func reportProbe(report telemetry.Report, node string, s *spec.ProbeState, failures uint32) {
	labels := []string{
		"k8s.node.name", node,
		"k8s.namespace.name", s.Pod.Namespace,
		"k8s.pod.name", s.Pod.Name,
		"k8s.pod.uid", s.ID.PodUID,
		"k8s.container.name", s.ID.Container,
		"muster.probe.type", s.ID.Kind.String(),
	}
	if s.Verdict != spec.ResultUnknown {
		report(probeVerdict, telemetry.Bool(s.Verdict == spec.ResultSuccess), labels...)
	}
	if s.Last != nil {
		report(probeDuration, s.Last.Duration.Seconds(), labels...)
	}
	report(probeFailures, float64(failures), labels...)
}
