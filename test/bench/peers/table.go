package peers

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/test/bench/report"
)

// busyThreshold is a percentage of the CPU core on which the prober runs. If other programs use at
// least this much, the report warns that the machine was busy.
const busyThreshold = 5

// These fractions decide when the comparison table shows a note:
//   - countTolerance: how much the attempt counts of a prober and its target may differ.
//   - rateTolerance: how far a prober may fall below the requested rate.
const countTolerance, rateTolerance = 0.02, 0.05

// ratios compares two lists of results item by item. For each index i, it returns figure(of[i]) /
// figure(to[i]).
func ratios(of, to []figures, figure func(*figures) float64) []float64 {
	all := make([]float64, min(len(of), len(to)))
	for i := range all {
		all[i] = figure(&of[i]) / figure(&to[i])
	}
	return all
}

func formatRangeOf(runs []figures, figure func(*figures) float64, format func(float64) string) string {
	all := make([]float64, len(runs))
	for i := range runs {
		all[i] = figure(&runs[i])
	}
	return report.Range(all, format)
}

// formatRatio formats a ratio, with one decimal if it is below 10, and with two if it is near 1.
func formatRatio(v float64) string {
	if v > 0.85 && v < 1.15 {
		return fmt.Sprintf("%.2f×", v)
	}
	if v >= 9.95 {
		return harness.Whole(v) + "×"
	}
	return fmt.Sprintf("%.1f×", v)
}

// markdown formats the comparison as a table with a caption. The caption describes the test setup
// and shows the given command line.
func (r *result) markdown(command string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "`%s`: %s.\n%s, %d processors, Linux %s, %s.\n",
		command, r.rounds(), r.Machine.CPU, r.Machine.CPUs, r.Machine.Kernel, r.Machine.Go)
	for _, name := range proberNames {
		if v := r.Versions[name]; v != "" {
			fmt.Fprintf(&b, "%s: %s.\n", name, v)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(r.Skipped)) {
		fmt.Fprintf(&b, "%s: not measured (%s).\n", name, r.Skipped[name])
	}
	all := r.figures()
	used := harness.Median(all, (*figures).others)
	peak := harness.SpreadOf(all, (*figures).others).Max
	fmt.Fprintf(&b, "Other programs used %.0f%% of the prober's CPU in the median window, and at most %.0f%%.", used, peak)
	if used >= busyThreshold {
		b.WriteString("\n**These figures are from a busy machine**: CPU times are too high, rates are too low, and ratios are approximate.")
	}
	b.WriteString("\n\n| load | prober | CPU per probe, µs | ÷ muster | probes per second | CPU, % | anonymous memory, MiB | ÷ muster |\n")
	b.WriteString("|---|---|---|---|---|---|---|---|\n")
	for _, l := range r.Loads {
		kind := strings.NewReplacer("CHECK-", "checks: ", "GRPC", "gRPC", "NAMES", "HTTP with host names").Replace(strings.ToUpper(l.Load.Kind))
		what := fmt.Sprintf("%s, %s at %gs", kind, report.Thousands(float64(l.Load.Targets)), l.Load.Period.Seconds())
		for _, name := range l.names() {
			runs, muster := l.ByProber[name], l.ByProber[musterName]
			cpu, memory := "1", "1"
			if name != musterName {
				cpu, memory = report.Range(ratios(runs, muster, (*figures).perProbe), formatRatio),
					report.Range(ratios(runs, muster, (*figures).anonMiB), formatRatio)
			}
			rate := formatRangeOf(runs, (*figures).rate, report.Thousands)
			if harness.Median(runs, (*figures).rate) < (1-rateTolerance)*l.Load.wantRate() {
				rate += " of " + report.Thousands(l.Load.wantRate())
			}
			if failed := failedPercent(runs); failed > 0 {
				rate += fmt.Sprintf(", %.2g %% failed", failed)
			}
			fmt.Fprintf(&b, "| %s | %s | %s | %s | %s | %s | %s | %s |\n",
				what, name, formatRangeOf(runs, (*figures).perProbe, report.Thousands), cpu, rate,
				formatRangeOf(runs, (*figures).busy, harness.Whole), formatRangeOf(runs, (*figures).anonMiB, harness.Whole), memory)
			what = ""
		}
	}
	if notes := r.notes(); len(notes) > 0 {
		b.WriteString("\n" + strings.Join(notes, "\n") + "\n")
	}
	return b.String()
}

func (r *result) rounds() string {
	if r.Rounds == 1 {
		return fmt.Sprintf("one round, windows of %v", r.Duration)
	}
	return fmt.Sprintf("medians of %d rounds, with minimum and maximum, windows of %v", r.Rounds, r.Duration)
}

// figures returns the measurements of every prober under every workload.
func (r *result) figures() (all []figures) {
	for _, l := range r.Loads {
		for _, name := range l.names() {
			all = append(all, l.ByProber[name]...)
		}
	}
	return all
}

// failedPercent returns the percentage of attempts that the prober reported as failed.
func failedPercent(runs []figures) float64 {
	failed, all := int64(0), int64(0)
	for _, f := range runs {
		failed += f.Failed
		all += f.Reported
	}
	return float64(failed) / float64(max(all, 1)) * 100
}

// notes returns the notes that are printed below the table. They show how late muster's attempts
// started. They also report if a prober and its target counted different numbers of attempts.
func (r *result) notes() (notes []string) {
	for _, l := range r.Loads {
		missed := int64(0)
		lag := formatRangeOf(l.ByProber[musterName], func(f *figures) float64 { return f.LagP99 },
			func(v float64) string { return fmt.Sprintf("%.1f", v) })
		for _, f := range l.ByProber[musterName] {
			missed += f.Missed
		}
		if !l.Load.ofChecks() {
			notes = append(notes, fmt.Sprintf("- %s: muster missed %s, lag p99 %s ms.", l.Load, report.Thousands(float64(missed)), lag))
		}
		for _, name := range l.names() {
			notes = append(notes, l.serverNotes(name)...)
			seen := harness.Median(l.ByProber[name], func(f *figures) float64 { return float64(f.Connections) / float64(max(f.Reported, 1)) })
			if seen < 1-countTolerance || seen > 1+countTolerance {
				if name == kubeletName {
					name = "the kubelet"
				}
				notes = append(notes, fmt.Sprintf("- %s: the target saw %.2f connections per attempt that %s reported.", l.Load, seen, name))
			}
		}
	}
	return notes
}

// serverNotes returns what the name server or the timed target has recorded about a prober, in all
// rounds together.
func (l *loadFigures) serverNotes(name string) []string {
	var all figures
	for _, f := range l.ByProber[name] {
		all.Connections += f.Connections
		all.Queries += f.Queries
		all.RSS = max(all.RSS, f.RSS)
		all.Gaps = gaps{max(all.Gaps.longest, f.Gaps.longest), all.Gaps.missed + f.Gaps.missed}
	}
	switch {
	case l.Load.Kind == checkNames:
		return []string{fmt.Sprintf("- %s: %.1f DNS queries per attempt of %s.", l.Load, float64(all.Queries)/float64(all.Connections), name)}
	case l.Load.testsSchedule():
		return []string{fmt.Sprintf("- %s: %s made %s attempts and missed %s, longest gap %.2f s, at most %d MiB resident.",
			l.Load, name, report.Thousands(float64(all.Connections)), report.Thousands(float64(all.Gaps.missed)),
			all.Gaps.longest.Seconds(), all.RSS>>20)}
	}
	return nil
}
