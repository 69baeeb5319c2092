package loadtest

import (
	"fmt"
	"strconv"
)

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
	// The response size is known only if the test started its own target servers. ConnectionsPerAttempt is set only in that case.
	if r.Body > 0 && (r.Kind == KindHTTP || r.Kind == KindHTTPS) && r.ConnectionsPerAttempt != nil {
		how += fmt.Sprintf(", %d-byte responses", r.Body)
	}
	add("test", how, "")
	on := "unpinned"
	if r.Cores > 0 {
		on = fmt.Sprintf("pinned to CPUs %v", r.EngineCPUs)
	}
	add("measured", fmt.Sprintf("%.1fs after a warm-up of %gs, %s", r.Duration, r.WarmUp, on), strconv.Itoa(len(r.Runs)))
	add("probes per second", whole(r.ProbesPerSecond), spread("probes_per_second", whole))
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
		add("note", sharedCPUNote, "")
	}
	if r.Interrupted {
		add("note", "ended early", "")
	}
	return append(rows, machineRows(&r.Machine, r.Version)...)
}

// sharedCPUNote is shown if the measured process is pinned to all CPUs.
const sharedCPUNote = "the measured process shared its CPUs with the rest of the test; use fewer --cores"

// machineRows returns the table rows for the machine and the muster version.
func machineRows(m *Machine, version string) [][]string {
	return [][]string{
		{"machine", fmt.Sprintf("%s, %d CPUs, Linux %s, %s, load %.1f to %.1f", m.CPU, m.CPUs, m.Kernel, m.Go, m.LoadBefore, m.LoadAfter), ""},
		{"muster", version, ""},
	}
}

func (l latencies) text() string {
	return fmt.Sprintf("p50 %.1fms, p99 %.1fms, max %.1fms", *l.P50, *l.P99, *l.Max)
}
