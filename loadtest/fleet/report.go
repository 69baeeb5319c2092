package fleet

import (
	_ "embed"
	"fmt"
	"io"
	"strconv"

	"github.com/dustin/go-humanize/english"

	"github.com/musterhq/muster/loadtest/harness"
)

//go:embed report.html
var page string

// Report writes the result as a self-contained HTML page with plots.
func (r *Result) Report(w io.Writer) error { return harness.WritePage(w, page, r) }

const unknownText = "unknown"

// Table returns the summary as rows of cells. The first row is the header.
func (r *Result) Table() [][]string {
	spread := func(key string) string {
		if len(r.Runs) < 2 || r.Spread[key] == nil {
			return ""
		}
		return fmt.Sprintf("%.1f to %.1f", r.Spread[key].Min, r.Spread[key].Max)
	}
	on := "unpinned"
	switch {
	case r.External != nil:
		on = fmt.Sprintf("at %s, muster %s", r.External.Server, r.External.Version)
	case r.Cores > 0:
		on = fmt.Sprintf("pinned to CPUs %v", r.CoordinatorCPUs)
	}
	cpu, memory := unknownText, unknownText
	if r.CPU != nil {
		cpu = fmt.Sprintf("%.2fµs, %.2f CPUs in total", *r.CPU, *r.Busy)
	}
	if r.RSS != nil {
		memory = fmt.Sprintf("%.1f MiB resident", float64(*r.RSS)/(1<<20))
	}
	if r.Anon != nil {
		memory += fmt.Sprintf(", %.1f MiB anonymous", float64(*r.Anon)/(1<<20))
	}
	rows := [][]string{
		{"FIGURE", "VALUE", "RUNS"},
		{"test", fmt.Sprintf("%d agents × %d pods × %d probes, period %gs", r.Agents, r.Pods, r.Probes, r.Period), ""},
		{"measured", fmt.Sprintf("%.1fs after a warm-up of %gs, coordinator %s", r.Duration, r.WarmUp, on), strconv.Itoa(len(r.Runs))},
		{"results per second", fmt.Sprintf("%.0f of %.0f offered", r.ResultsPerSecond, r.Offered), spread("results_per_second")},
		{"CPU per result", cpu, spread("cpu_us_per_result")},
		{"watch latency", r.ChangeToWatcher.text(), ""},
		{"memory", memory, ""},
	}
	if len(r.AtRest) > 1 {
		rows = append(rows, []string{"CPUs at rest", r.atRestText(), ""})
	}
	if r.External != nil && r.External.Unmeasured != "" {
		rows = append(rows, []string{"note", "the coordinator's CPU and memory usage are unknown: " + r.External.Unmeasured, ""})
	}
	if r.External != nil {
		rows = append(rows, []string{"note", "usage includes the external coordinator's other work; the machine below ran the agents", ""})
	}
	if r.Cores >= r.Machine.CPUs {
		rows = append(rows, []string{"note", harness.SharedCPUNote, ""})
	}
	if r.Saturated {
		rows = append(rows, []string{"note", "the coordinator did not ingest all offered results", ""})
	}
	if r.Interrupted {
		rows = append(rows, []string{"note", "ended early: the figures cover only the completed phases", ""})
	}
	if r.Resilience != nil {
		rows = append(rows, r.resilienceRows()...)
	}
	rows = append(rows, r.simulationRows()...)
	return append(rows, r.Machine.Rows(r.Version)...)
}

// atRestText lists the CPU usage of the coordinators, as in "leader 0.110, followers 0.160 and
// 0.158".
func (r *Result) atRestText() string {
	leader := unknownText
	var followers []string
	for _, c := range r.AtRest {
		if busy := fmt.Sprintf("%.3f", c.Busy); c.Leader {
			leader = busy
		} else {
			followers = append(followers, busy)
		}
	}
	return fmt.Sprintf("leader %s, followers %s", leader, english.WordSeries(followers, "and"))
}

func (l *WatcherLatency) text() string {
	if l == nil {
		return "not measured"
	}
	return fmt.Sprintf("p50 %.1fms, p99 %.1fms (%d changes)", l.P50, l.P99, l.Changes)
}

// resilienceRows returns the table rows for r.Resilience, the part of the result that
// Config.IngestOnly omits.
func (r *Result) resilienceRows() [][]string {
	suffix := ""
	if r.External != nil {
		suffix = ", including other clients"
	}
	extra := [][]string{{"store writes", fmt.Sprintf("%.2f/s in the steady state%s", r.Writes, suffix), ""}}
	add := func(name, format string, args ...any) {
		extra = append(extra, []string{name, fmt.Sprintf(format, args...), ""})
	}
	add("renewals", "at most %.0fms apart in the steady state", r.RenewalGap)
	if c := r.Churn; c != nil {
		busy := "CPU usage " + unknownText
		if c.CPUCores != nil {
			busy = fmt.Sprintf("%.2f CPUs", *c.CPUCores)
		}
		add("churn", "%d of %d pods replaced, %d connections cut, settled after %.0fms", c.Replaced, c.Offered, c.Cuts, c.Settled)
		add("  cost", "%s, %.0f writes/s, watch latency %s", busy, c.Writes, c.ChangeToWatcher.text())
		if c.RolloutTime != nil {
			add("rollout", "%d pods of a Deployment replaced in %.0fms", c.RolloutPods, *c.RolloutTime)
		}
		if c.MoveTime != nil {
			add("nodes lost", "%d; their %d pods were reassigned after %.0fms", c.Lost, c.MovedPods, *c.MoveTime)
		}
	}
	if s := r.Restart; s != nil {
		fault := "killed"
		if r.SilentLeader {
			fault = "silent, with open connections"
		}
		add("takeover", "1 of %d coordinators %s, lease TTL %gs", r.Coordinators, fault, r.LeaseTTL)
		add("  agents", "leases renewed after %.0fms (%d late), new sessions after %.0fms", s.LastAck, s.LateAcks, s.LastSync)
		add("  API", "serving after %.0fms, verdicts %s", s.ServingAfter, correctText(s.CorrectAfter))
		add("  watcher", "all probes after %.0fms, %s; %d flipped, %d late and %d missing verdicts",
			s.LastVerdict, upToDateText(s.UpToDate), s.Flips, s.LateVerdicts, s.Missing)
		add("  since serving", "leases renewed after %.0fms, watcher %s", s.SinceServing.LastAck, upToDateText(s.SinceServing.UpToDate))
	}
	if r.External != nil {
		add("skipped", "connection cuts, rollout, node loss and restart, because the coordinator is external")
	}
	for _, p := range r.Phases {
		add("phase "+p.Name, "%s", p.text())
	}
	add("healthy nodes", "%s", r.Harm.text())
	for _, f := range r.Failures {
		add("failed", "%s", f)
	}
	if len(r.Failures) == 0 && !r.Interrupted {
		passed := "all phases"
		if late := r.lateText(); late != "" {
			passed += ", but " + late
		}
		add("passed", "%s", passed)
	}
	return extra
}

// simulationRows returns the rows that say which parts of an agent are real.
func (r *Result) simulationRows() [][]string {
	simulated := "pods, probe results, guards, witnesses, and gossip with the coordinators"
	missing := "gossip between agents, votes on checks, usage reports and the pod network"
	if r.External != nil {
		simulated = "pods and probe results"
		missing = "guards, gossip, votes on checks, usage reports and the pod network"
	}
	return [][]string{
		{"agents", "real: certificates, sessions, leases and the search for a leader", ""},
		{"  simulated", simulated, ""},
		{"  left out", missing, ""},
	}
}

func correctText(after *float64) string {
	if after == nil {
		return "never all correct"
	}
	return fmt.Sprintf("correct after %.0fms", *after)
}

func upToDateText(after *float64) string {
	if after == nil {
		return "never up to date"
	}
	return fmt.Sprintf("up to date after %.0fms", *after)
}

func (h *Harm) text() string {
	return fmt.Sprintf("%d expired leases, %d verdicts other than Ready, %d moved pods", h.ExpiredLeases, h.NodeFlips, h.MovedPods)
}

func (p *Phase) text() string {
	text := fmt.Sprintf("%.1fs; CPU time of the leader %.2fs, of the simulator %.2fs; lag %.0fms",
		p.Seconds, p.LeaderCPU, p.SimulatorCPU, p.Lag)
	if p.Elections+p.ExpiredLeases+p.NodeFlips+p.MovedPods > 0 {
		text += fmt.Sprintf("; %d unplanned elections, %s", p.Elections, p.Harm.text())
	}
	return text
}
