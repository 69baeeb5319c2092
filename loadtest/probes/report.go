package probes

import (
	_ "embed"
	"fmt"
	"io"
	"strconv"

	"github.com/musterhq/muster/loadtest/harness"
)

//go:embed report.html
var page string

// Report writes the result as a self-contained HTML page with plots.
func (r *Result) Report(w io.Writer) error { return harness.WritePage(w, page, r) }

// Table returns the summary as rows of cells. The first row is the header.
func (r *Result) Table() [][]string {
	rows := [][]string{{"FIGURE", "VALUE", "RUNS"}}
	add := func(name, value, spread string) { rows = append(rows, []string{name, value, spread}) }
	spread := func(key string, format func(float64) string) string {
		if len(r.Runs) < 2 {
			return ""
		}
		s := r.Spread[key]
		return format(s.Min) + " to " + format(s.Max)
	}
	tenth := func(v float64) string { return fmt.Sprintf("%.1f", v) }
	mib := func(v float64) string { return fmt.Sprintf("%.1f MiB", v/(1<<20)) }
	how := fmt.Sprintf("%d %s probes, period %gs", r.Targets, r.Kind, r.Period)
	if r.ClosedLoop {
		how = fmt.Sprintf("%d %s probes, closed loop, %d in flight", r.Targets, r.Kind, r.InFlight)
	}
	// The response size is known only if the test started its own target servers.
	// ConnectionsPerAttempt is set only in that case.
	hasBody := r.Kind == KindHTTP || r.Kind == KindHTTPS
	if r.Body > 0 && hasBody && r.ConnectionsPerAttempt != nil {
		how += fmt.Sprintf(", %d-byte responses", r.Body)
	}
	add("test", how, "")
	on := "unpinned"
	if r.Cores > 0 {
		on = fmt.Sprintf("pinned to CPUs %v", r.EngineCPUs)
	}
	add("measured", fmt.Sprintf("%.1fs after a warm-up of %gs, %s", r.Duration, r.WarmUp, on), strconv.Itoa(len(r.Runs)))
	add("probes per second", harness.Whole(r.ProbesPerSecond), spread("probes_per_second", harness.Whole))
	add("CPU per probe", tenth(r.CPU)+"µs", spread("cpu_us_per_probe", tenth))
	if r.CPUPods != nil {
		add("pod CPU per probe", fmt.Sprintf("%.1fµs, including %.1fµs for the command", *r.CPUPods, *r.CPUCommands), "")
	}
	add("memory, anonymous", fmt.Sprintf("%s (%s without probes)", mib(float64(r.Anon)), mib(float64(r.AnonEmpty))), spread("anon_bytes", mib))
	add("memory, resident", mib(float64(r.RSS)), "")
	if !r.ClosedLoop {
		add("lag", r.Lag.text(), "")
		add("missed", strconv.FormatInt(*r.Missed, 10), "")
		add("fullest slot / mean", fmt.Sprintf("%.2f", *r.SlotMaxOverMean), "")
	}
	add("latency", r.Latency.text(), "")
	add("failed", strconv.FormatInt(r.Failed, 10), "")
	if r.ConnectionsPerAttempt != nil {
		add("connections per attempt", fmt.Sprintf("%.3f, counted by the targets", *r.ConnectionsPerAttempt), "")
	}
	switch {
	case r.Saturated && !r.ClosedLoop:
		add("note", "the engine could not keep up with the schedule", "")
	case !r.Saturated && r.ClosedLoop:
		add("note", "the engine was not saturated; use more targets", "")
	}
	if r.Cores >= r.Machine.CPUs && r.ConnectionsPerAttempt != nil {
		add("note", harness.SharedCPUNote, "")
	}
	if r.Interrupted {
		add("note", "ended early", "")
	}
	return append(rows, r.Machine.Rows(r.Version)...)
}

func (l latencies) text() string {
	return fmt.Sprintf("p50 %.1fms, p99 %.1fms, max %.1fms", *l.P50, *l.P99, *l.Max)
}
