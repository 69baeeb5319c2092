package checks

import (
	"context"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/telemetry"
)

// MetricHelp returns the names and help texts of the metrics of checks.
func MetricHelp() telemetry.Help {
	help := telemetry.Help{}
	for _, family := range families {
		help[family.name] = family.help
	}
	return help
}

// ReportMetrics reports the series of /metrics/checks for telemetry.Metrics.Stream, one target at a
// time. It stops when ctx ends. It holds no lock while it calls report, which may wait for the
// network.
func (c *Checks) ReportMetrics(ctx context.Context, report telemetry.Report) {
	checkLabels := map[spec.ObjectName][]string{} // the targets of a check share these
	var labels []string
	for _, target := range c.exportedTargets() {
		if ctx.Err() != nil {
			return
		}
		if checkLabels[target.Check] == nil {
			pairs := []string{"check", target.Check.Name, "namespace", target.Check.Namespace}
			for name, value := range target.of.RoutingLabels() {
				pairs = append(pairs, exportedName(name), value)
			}
			checkLabels[target.Check] = pairs
		}
		labels = append(labels[:0], "instance", target.Target)
		if target.Node != "" {
			labels = append(labels, "node", target.Node)
		}
		labels = append(labels, checkLabels[target.Check]...)
		for _, family := range families {
			family.values(target.TargetStatus, func(value float64, more ...string) { report(family.name, value, append(labels, more...)...) })
		}
	}
}
