package main

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
)

// A sample is a value that was measured in one round. Row names the table row to which it belongs.
type sample struct {
	Row   string
	Value float64
}

type cell struct{ row, runtime string }

type table struct {
	rows   []string
	values map[cell][]float64
}

func (t *table) add(runtime string, samples []sample) {
	if t.values == nil {
		t.values = map[cell][]float64{}
	}
	for _, s := range samples {
		if !slices.Contains(t.rows, s.Row) {
			t.rows = append(t.rows, s.Row)
		}
		c := cell{s.Row, runtime}
		t.values[c] = append(t.values[c], s.Value)
	}
}

func (t *table) markdown() string {
	var b strings.Builder
	b.WriteString("| | muster | containerd with runc | containerd ÷ muster |\n|---|---|---|---|\n")
	for _, row := range t.rows {
		ours, ourText := summarize(t.values[cell{row, "muster"}])
		theirs, theirText := summarize(t.values[cell{row, "containerd"}])
		ratio := ""
		if ours > 0 && theirs > 0 {
			ratio = number(theirs / ours)
		}
		fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", row, ourText, theirText, ratio)
	}
	return b.String()
}

func summarize(values []float64) (median float64, text string) {
	n := len(values)
	if n == 0 {
		return 0, ""
	}
	slices.Sort(values)
	median = (values[(n-1)/2] + values[n/2]) / 2
	return median, fmt.Sprintf("%s (%s–%s)", number(median), number(values[0]), number(values[n-1]))
}

func number(v float64) string {
	switch {
	case v >= 100:
		return fmt.Sprintf("%.0f", v)
	case v >= 10:
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.2f", v)
}

// describeSetup describes the machine and the software versions, as a caption for the results. It
// fails if containerd or runc is missing.
func describeSetup(ctx context.Context, rounds int, dir string) (string, error) {
	machine, err := output(ctx, "sh", "-ec", `
		containerd=$(containerd --version)
		runc=$(runc --version)
		if [ -f /sys/fs/cgroup/cgroup.procs ]; then cgroups=v2; else cgroups='v1 and v2'; fi
		echo "containerd $(echo $containerd | cut -d ' ' -f 3), runc $(echo $runc | cut -d ' ' -f 3)."
		echo "$(lscpu | sed -n 's/^Model name: *//p'), $(nproc) processors, Linux $(uname -r), cgroup $cgroups, $(findmnt -no FSTYPE -T "$0")."
		echo "Load average at the start: $(cut -d ' ' -f 1 /proc/loadavg)."`, dir)
	if err != nil {
		return "", fmt.Errorf("read versions (apt-get install containerd runc): %w", err)
	}
	return fmt.Sprintf("Medians of %d rounds, with minimum and maximum. muster built with %s, %s\n", rounds, runtime.Version(), machine), nil
}

func replaceTable(path, text string) error {
	const begin, end = "<!-- begin: written by make bench NAME=images -->\n", "<!-- end: written by make bench NAME=images -->\n"
	document, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	before, rest, _ := strings.Cut(string(document), begin)
	_, after, ok := strings.Cut(rest, end)
	if !ok {
		return fmt.Errorf("%s: want the lines %q and %q", path, begin, end)
	}
	return os.WriteFile(path, []byte(before+begin+"\n"+text+"\n"+end+after), 0o644)
}
