package checks

import (
	"bufio"
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/telemetry"
)

// sample reports one value of a target, with additional labels as pairs of name and value.
type sample func(value float64, labels ...string)

// family is a gauge. values is called for each target.
type family struct {
	name, help string
	values     func(*spec.CheckTarget, sample)
}

// ofLast returns the values of a metric that describes the newest attempt that agrees with the verdict. An empty handler means all.
func ofLast(handler spec.CheckHandler, values func(*spec.CheckAttempt, sample)) func(*spec.CheckTarget, sample) {
	return func(g *spec.CheckTarget, report sample) {
		if g.Last != nil && (handler == "" || handler == spec.HandlerOf(g.Target)) {
			values(g.Last, report)
		}
	}
}

// families has the metrics of /metrics/checks. Those that begin with "probe_" are blackbox_exporter's.
var families = []family{
	{"probe_success", "1 if the target is Up or Warning, 0 if it is Down. Absent while it is Unknown or paused.",
		func(g *spec.CheckTarget, report sample) {
			if g.Verdict != spec.CheckUnknown && !g.Paused {
				report(telemetry.Bool(g.Verdict != spec.CheckDown))
			}
		}},
	{"probe_duration_seconds", "Duration of the attempt.",
		ofLast("", func(a *spec.CheckAttempt, report sample) { report(a.Duration.Seconds()) })},
	{"probe_dns_lookup_time_seconds", "Time to resolve the host.",
		ofLast("", func(a *spec.CheckAttempt, report sample) { report(a.Phases.Resolve.Seconds()) })},
	{"probe_http_status_code", "Status of the last response, or 0.",
		ofLast(spec.HandlerHTTP, func(a *spec.CheckAttempt, report sample) { report(float64(a.StatusCode)) })},
	{"probe_http_ssl", "1 if the last request used TLS.",
		ofLast(spec.HandlerHTTP, func(a *spec.CheckAttempt, report sample) { report(telemetry.Bool(a.TLS)) })},
	{"probe_http_version", "HTTP version of the last response.",
		ofLast(spec.HandlerHTTP, func(a *spec.CheckAttempt, report sample) { report(float64(int(a.HTTPVersion*10+0.5)) / 10) })},
	{"probe_http_duration_seconds", "Duration of each phase, summed over redirects.",
		ofLast(spec.HandlerHTTP, func(a *spec.CheckAttempt, report sample) {
			report(a.Phases.Resolve.Seconds(), "phase", "resolve")
			report(a.Phases.Connect.Seconds(), "phase", "connect")
			report(a.Phases.TLS.Seconds(), "phase", "tls")
			report(a.Phases.Processing.Seconds(), "phase", "processing")
			report(a.Phases.Transfer.Seconds(), "phase", "transfer")
		})},
	{"probe_icmp_duration_seconds", "Duration of each phase of a ping.", ofLast(spec.HandlerICMP, func(a *spec.CheckAttempt, report sample) {
		report(a.Phases.Resolve.Seconds(), "phase", "resolve")
		report(a.Phases.Connect.Seconds(), "phase", "setup")
		report(a.Phases.Processing.Seconds(), "phase", "rtt")
	})},
	{"probe_ssl_earliest_cert_expiry", "Unix time at which the first certificate of the verified chains expires.",
		ofLast("", func(a *spec.CheckAttempt, report sample) {
			if !a.CertificateExpiry.IsZero() {
				report(float64(a.CertificateExpiry.Unix()))
			}
		})},
	{"muster_check_verdict", "Always 1. The labels have the target's verdict and its reason.", func(g *spec.CheckTarget, report sample) {
		report(1, "verdict", string(g.Verdict), "reason", string(g.Reason))
	}},
	{"muster_check_paused", "1 while the check is paused.", func(g *spec.CheckTarget, report sample) { report(telemetry.Bool(g.Paused)) }},
	{"muster_check_vote", "1 if the node's vote passes, 0 if it fails. Absent while it is missing.",
		ofVotes(func(v *spec.NodeVote) float64 { return telemetry.Bool(v.Vote != spec.VoteFail) })},
	{"muster_check_duration_seconds", "Duration of the latest attempt that agrees with the node's vote.",
		ofVotes(func(v *spec.NodeVote) float64 { return v.Cause.Duration.Seconds() })},
}

func ofVotes(value func(*spec.NodeVote) float64) func(*spec.CheckTarget, sample) {
	return func(g *spec.CheckTarget, report sample) {
		for i, v := range g.Votes {
			if v.Vote != spec.VoteMissing {
				report(value(&g.Votes[i]), "node", v.Node)
			}
		}
	}
}

var labelValue = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)

// ServeHTTP serves /metrics/checks in Prometheus' text format, to one client at a time. It streams the samples, because a registry of
// client_golang would first build all of them in memory, and there can be two million.
func (c *Checks) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	select {
	case c.scraping <- struct{}{}:
		defer func() { <-c.scraping }()
	case <-r.Context().Done():
		return
	}
	var ids []verdict.TargetID
	c.Do(func(t *verdict.Table, _ time.Time) { ids = t.IDs(func(spec.ObjectName) bool { return true }) })
	var targets []*spec.CheckTarget
	var labels []string
	for _, id := range ids { // one at a time, so that votes don't wait
		if g, _ := c.Target(id); g != nil {
			targets = append(targets, g)
			labels = append(labels, fmt.Sprintf(`{check=%q,instance="%s",namespace=%q`, id.Check.Name, labelValue.Replace(id.URL),
				id.Check.Namespace))
		}
	}
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	body := io.Writer(w)
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		w.Header().Set("Content-Encoding", "gzip")
		compressed, _ := gzip.NewWriterLevel(w, gzip.BestSpeed) // the level is valid
		defer compressed.Close()
		body = compressed
	}
	out := bufio.NewWriter(body)
	defer out.Flush() //nolint:errcheck // fails only if the client has disconnected
	for _, f := range families {
		fmt.Fprintf(out, "# HELP %s %s\n# TYPE %[1]s gauge\n", f.name, f.help)
		for i, g := range targets {
			f.values(g, func(value float64, more ...string) {
				line := append(append(out.AvailableBuffer(), f.name...), labels[i]...)
				for ; len(more) > 0; more = more[2:] { // these values have no special characters
					line = append(append(append(append(append(line, ','), more[0]...), `="`...), more[1]...), '"')
				}
				_, _ = out.Write(append(strconv.AppendFloat(append(line, "} "...), value, 'g', -1, 64), '\n'))
			})
		}
	}
}
