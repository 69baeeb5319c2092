package checks

import (
	"bufio"
	"fmt"
	"io"
	"iter"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/telemetry"
)

// sample is a function that writes one value of a metric for a target. The argument labels has
// additional labels: a name, then its value, and so on.
type sample func(value float64, labels ...string)

// family describes one Prometheus metric of the type gauge. Its function values is called for each
// target, and reports that target's samples.
type family struct {
	name, help string
	values     func(*check.TargetStatus, sample)
}

// ofLast returns the function for a metric that reads TargetStatus.Last, the newest attempt that
// agrees with the verdict. The metric exists only for targets of the given handler. An empty
// handler selects all targets.
func ofLast(handler spec.CheckHandler, values func(*check.Attempt, sample)) func(*check.TargetStatus, sample) {
	return func(target *check.TargetStatus, report sample) {
		applies := handler == "" || handler == check.HandlerOf(target.Target)
		if applies && target.Last != nil {
			values(target.Last, report)
		}
	}
}

// families has the metrics of /metrics/checks and of their export by OTLP. Those that begin with
// "probe_" are blackbox_exporter's.
var families = []family{
	{"probe_success", "1 if the target is Up or Warning, 0 if it is Down. Absent while it is Unknown or paused.",
		func(target *check.TargetStatus, report sample) {
			if target.Verdict != check.Unknown && !target.Paused {
				report(telemetry.Bool(target.Verdict != check.Down))
			}
		}},
	{"probe_duration_seconds", "Duration of the attempt.",
		ofLast("", func(attempt *check.Attempt, report sample) { report(attempt.Duration.Seconds()) })},
	{"probe_dns_lookup_time_seconds", "Time to resolve the host.",
		ofLast("", func(attempt *check.Attempt, report sample) { report(attempt.Phases.Resolve.Seconds()) })},
	{"probe_http_status_code", "Status of the last response, or 0.",
		ofLast(check.HandlerHTTP, func(attempt *check.Attempt, report sample) { report(float64(attempt.StatusCode)) })},
	{"probe_http_ssl", "1 if the last request used TLS.",
		ofLast(check.HandlerHTTP, func(attempt *check.Attempt, report sample) { report(telemetry.Bool(attempt.TLS)) })},
	{"probe_http_version", "HTTP version of the last response.",
		ofLast(check.HandlerHTTP, func(attempt *check.Attempt, report sample) {
			report(math.Round(float64(attempt.HTTPVersion)*10) / 10)
		})},
	{"probe_http_duration_seconds", "Duration of each phase, summed over redirects.",
		ofLast(check.HandlerHTTP, func(attempt *check.Attempt, report sample) {
			report(attempt.Phases.Resolve.Seconds(), "phase", "resolve")
			report(attempt.Phases.Connect.Seconds(), "phase", "connect")
			report(attempt.Phases.TLS.Seconds(), "phase", "tls")
			report(attempt.Phases.Processing.Seconds(), "phase", "processing")
			report(attempt.Phases.Transfer.Seconds(), "phase", "transfer")
		})},
	{"probe_icmp_duration_seconds", "Duration of each phase of a ping.",
		ofLast(check.HandlerICMP, func(attempt *check.Attempt, report sample) {
			report(attempt.Phases.Resolve.Seconds(), "phase", "resolve")
			report(attempt.Phases.Connect.Seconds(), "phase", "setup")
			report(attempt.Phases.Processing.Seconds(), "phase", "rtt")
		})},
	{"probe_ssl_earliest_cert_expiry", "Unix time at which the first certificate of the verified chains expires.",
		ofLast("", func(attempt *check.Attempt, report sample) {
			if !attempt.CertificateExpiry.IsZero() {
				report(float64(attempt.CertificateExpiry.Unix()))
			}
		})},
	{"muster_check_verdict", "Always 1. The labels have the target's verdict and its reason.",
		func(target *check.TargetStatus, report sample) {
			report(1, "verdict", string(target.Verdict), "reason", string(target.Reason))
		}},
	{"muster_check_paused", "1 while the check is paused.",
		func(target *check.TargetStatus, report sample) { report(telemetry.Bool(target.Paused)) }},
	{"muster_check_last_ping_timestamp_seconds", "Unix time of the last ping that ended a run of a push check's job.",
		ofLast(check.HandlerPush, func(attempt *check.Attempt, report sample) { report(float64(attempt.Time.Unix())) })},
	{"muster_check_vote", "1 if the node's vote passes, 0 if it fails. Absent while it is missing.",
		ofVotes(func(vote *check.NodeVote) float64 { return telemetry.Bool(vote.Vote != check.VoteFail) })},
	{"muster_check_duration_seconds", "Duration of the latest attempt that agrees with the node's vote.",
		ofVotes(func(vote *check.NodeVote) float64 { return vote.Cause.Duration.Seconds() })},
	{"muster_check_failure_ratio", "Share of the node's recent attempts that failed. For ICMP, the share of lost requests.",
		ofVotes(func(vote *check.NodeVote) float64 { return vote.Cause.FailureRatio })},
}

func ofVotes(value func(*check.NodeVote) float64) func(*check.TargetStatus, sample) {
	return func(target *check.TargetStatus, report sample) {
		for i, vote := range target.Votes {
			switch {
			case vote.Vote == check.VoteMissing:
			case target.Node != "": // all series of this target already have the label
				report(value(&target.Votes[i]))
			default:
				report(value(&target.Votes[i]), "node", vote.Node)
			}
		}
	}
}

var labelValue = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)

// reservedLabel matches the label names that these metrics or Prometheus use themselves. A check's
// label with such a name gets the prefix "exported_". The pattern also matches names that already
// have this prefix. Otherwise a check with the labels "job" and "exported_job" would get
// "exported_job" twice.
var reservedLabel = regexp.MustCompile(`^(exported_)*(check|instance|namespace|node|phase|reason|verdict|job|le|quantile|__.*)$`)

// exportedName returns the name that a check's label has in metrics. As in Prometheus, a reserved
// name gets the prefix "exported_".
func exportedName(name string) string { return reservedLabel.ReplaceAllString(name, "exported_$0") }

// formatLabels returns the labels of a check, each after a comma.
func formatLabels(check *check.Check) string {
	var text strings.Builder
	labels := check.RoutingLabels()
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		fmt.Fprintf(&text, ",%s=%q", exportedName(name), labels[name])
	}
	return text.String()
}

// exportedTarget is the state of a target with its check.
type exportedTarget struct {
	*check.TargetStatus
	of *check.Check
}

// exportedTargets returns the targets that have metrics. Those that were scaled in have none,
// because the rules for Prometheus would alert about them.
func (c *Checks) exportedTargets() iter.Seq2[string, exportedTarget] {
	return Read(c, c.IDs(ordered.Range{}), func(table *verdict.Table, id verdict.TargetID, now time.Time) (exportedTarget, bool) {
		target := table.Target(id, now)
		return exportedTarget{target, table.Check(id.Check)}, target != nil && !table.ScaledIn(id)
	})
}

// writeMetrics writes the metrics of all targets in Prometheus' text format. It streams the
// samples, because a registry of client_golang would first build all of them in memory, and there
// can be two million.
func (c *Checks) writeMetrics(body io.Writer) {
	var targets []*check.TargetStatus
	var labels []string
	checkLabels := map[spec.ObjectName]string{} // the targets of a check share this text
	for _, target := range c.exportedTargets() {
		name := target.Check
		if checkLabels[name] == "" {
			checkLabels[name] = formatLabels(target.of)
		}
		targets = append(targets, target.TargetStatus)
		own := fmt.Sprintf(`{check=%q,instance="%s",namespace=%q`, name.Name, labelValue.Replace(target.Target), name.Namespace)
		if target.Node != "" {
			own += fmt.Sprintf(",node=%q", target.Node)
		}
		labels = append(labels, own)
	}
	out := bufio.NewWriter(body)
	defer out.Flush() //nolint:errcheck // the caller writes to memory
	write := func(texts ...string) {
		for _, text := range texts {
			_, _ = out.WriteString(text)
		}
	}
	for _, family := range families {
		fmt.Fprintf(out, "# HELP %s %s\n# TYPE %[1]s gauge\n", family.name, family.help)
		for i, target := range targets {
			family.values(target, func(value float64, more ...string) {
				write(family.name, labels[i], checkLabels[target.Check])
				// The label values need no escaping, because they have no special characters.
				for pair := range slices.Chunk(more, 2) {
					write(",", pair[0], `="`, pair[1], `"`)
				}
				write("} ")
				_, _ = out.Write(strconv.AppendFloat(out.AvailableBuffer(), value, 'g', -1, 64))
				write("\n")
			})
		}
	}
}
