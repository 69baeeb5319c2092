package costs

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/test/bench/report"
)

// figures are the costs of some processes in one window. A benchmark leaves the fields that it does
// not measure at zero.
type figures struct {
	elapsed time.Duration
	// cpu is the user and system time.
	cpu time.Duration
	// wakeUps counts how often a thread has blocked, and so had to wake up again.
	wakeUps int64
	// anonBytes is the peak of the resident memory that is not backed by files. For several
	// processes, it is the sum of their peaks.
	anonBytes int64
	// amount is the only figure of a row whose setting names the unit.
	amount float64
	traffic
	diskWrites
}

// sum returns the costs of several processes in the same window.
func sum(parts []figures) (all figures) {
	for _, f := range parts {
		all.elapsed = f.elapsed
		all.cpu += f.cpu
		all.wakeUps += f.wakeUps
		all.anonBytes += f.anonBytes
	}
	return all
}

func (f *figures) perSecond(n int64) float64  { return float64(n) / f.elapsed.Seconds() }
func (f *figures) perDay(n int64) float64     { return f.perSecond(n) * (24 * time.Hour).Seconds() }
func (f *figures) perAttempt(n int64) float64 { return float64(n) / float64(max(f.responses, 1)) }

func (f *figures) cpuMillisPerSecond() float64  { return f.perSecond(f.cpu.Microseconds()) / 1000 }
func (f *figures) cpuMicrosPerAttempt() float64 { return f.perAttempt(f.cpu.Microseconds()) }
func (f *figures) wakeUpsPerSecond() float64    { return f.perSecond(f.wakeUps) }
func (f *figures) wakeUpsPerAttempt() float64   { return f.perAttempt(f.wakeUps) }
func (f *figures) queriesPerAttempt() float64   { return f.perAttempt(f.queries) }
func (f *figures) anonMiB() float64             { return float64(f.anonBytes) / (1 << 20) }
func (f *figures) diskMBPerDay() float64        { return f.perDay(f.diskBytes) / 1e6 }
func (f *figures) flushesPerDay() float64       { return f.perDay(f.flushes) }

func oneDecimal(v float64) string  { return fmt.Sprintf("%.1f", v) }
func twoDecimals(v float64) string { return fmt.Sprintf("%.2f", v) }

// rowKey identifies a row. The setting is the work, and the subject is the program that does it.
type rowKey struct{ setting, subject string }

// column is one figure of each row.
type column struct {
	title  string
	value  func(*figures) float64
	format func(float64) string
	// ratiosTo lists subjects. For each of them, a further column divides the figure by that
	// subject's in the same setting and run.
	ratiosTo []string
}

// table has the figures of all runs.
type table struct {
	caption []string
	// headings are the titles of the columns with the setting and the subject.
	headings rowKey
	columns  []column
	// subjects has the order of the rows within a setting.
	subjects []string
	// settings are in the order of their first measurement.
	settings []string
	// runs has the figures of each row, in the order of the runs.
	runs map[rowKey][]figures
	// problems has the reasons why runs are invalid.
	problems []string
}

// caption returns the lines that say how to repeat a measurement, and where it ran.
func caption(makeTarget string, cfg *Config, m harness.Machine) []string {
	command := "make " + makeTarget
	args := cfg.Args
	if cfg.Baseline != "" {
		args = append([]string{"--baseline FILE"}, args...)
	}
	if len(args) > 0 {
		command += " ARGS='" + strings.Join(args, " ") + "'"
	}
	runs := "one run"
	if cfg.Runs > 1 {
		runs = fmt.Sprintf("medians of %d runs, with minimum and maximum", cfg.Runs)
	}
	return []string{
		fmt.Sprintf("`%s`: %s, windows of %v.", command, runs, cfg.Duration),
		fmt.Sprintf("%s, %d processors, Linux %s.", m.CPU, m.CPUs, m.Kernel),
	}
}

func (t *table) add(r rowKey, f figures) {
	if t.runs == nil {
		t.runs = map[rowKey][]figures{}
	}
	if !slices.Contains(t.settings, r.setting) {
		t.settings = append(t.settings, r.setting)
	}
	t.runs[r] = append(t.runs[r], f)
}

// describe formats the figures of one run as a line of progress.
func (t *table) describe(f *figures) string {
	var parts []string
	for _, c := range t.columns {
		parts = append(parts, c.title+" "+c.format(c.value(f)))
	}
	return strings.Join(parts, "; ")
}

func (t *table) markdown() string {
	lines := append(slices.Clone(t.caption), "")
	header := t.header()
	lines = append(lines, markdownRow(header), strings.Repeat("|---", len(header))+"|")
	for _, setting := range t.settings {
		label := setting
		for _, subject := range t.subjects {
			if r := (rowKey{setting, subject}); len(t.runs[r]) > 0 {
				lines = append(lines, markdownRow(append([]string{label, subject}, t.cells(r)...)))
				label = ""
			}
		}
	}
	if len(t.problems) > 0 {
		lines = append(lines, "", "**These figures are invalid:**", "")
	}
	for _, problem := range t.problems {
		lines = append(lines, "- "+problem)
	}
	return strings.Join(lines, "\n") + "\n"
}

func markdownRow(cells []string) string { return "| " + strings.Join(cells, " | ") + " |" }

// references returns the subjects to which a column has ratios. It omits those that were not
// measured, such as a missing baseline.
func (t *table) references(c column) []string {
	return slices.DeleteFunc(slices.Clone(c.ratiosTo), func(subject string) bool { return len(t.runs[rowKey{t.settings[0], subject}]) == 0 })
}

func (t *table) header() []string {
	titles := []string{t.headings.setting, t.headings.subject}
	for _, c := range t.columns {
		titles = append(titles, c.title)
		for _, subject := range t.references(c) {
			titles = append(titles, "÷ "+subject)
		}
	}
	return titles
}

func (t *table) cells(r rowKey) (cells []string) {
	for _, c := range t.columns {
		cells = append(cells, report.Range(t.values(r, c), c.format))
		for _, subject := range t.references(c) {
			cells = append(cells, formatRatios(t.values(r, c), t.values(rowKey{r.setting, subject}, c)))
		}
	}
	return cells
}

// values returns a figure of each run.
func (t *table) values(r rowKey, c column) (all []float64) {
	for _, f := range t.runs[r] {
		all = append(all, c.value(&f))
	}
	return all
}

// formatRatios divides the values run by run, and formats the median with its range. It returns ""
// if a divisor is zero.
func formatRatios(values, divisors []float64) string {
	if slices.Contains(divisors, 0) {
		return ""
	}
	ratios := make([]float64, len(values))
	for run := range ratios {
		ratios[run] = values[run] / divisors[run]
	}
	return report.Range(ratios, twoDecimals)
}
