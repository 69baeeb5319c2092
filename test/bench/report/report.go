// Package report has what the tables of the benchmarks share: the format of numbers, the versions
// of the compared programs, and the place of a table in a document.
package report

import (
	"bytes"
	"debug/buildinfo"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/musterhq/muster/loadtest/harness"
)

// Range formats the median, minimum and maximum, as in "87 (83–93)". It omits the range if the
// minimum and maximum are equal after formatting.
func Range(all []float64, format func(float64) string) string {
	value := func(f *float64) float64 { return *f }
	text := format(harness.Median(all, value))
	s := harness.SpreadOf(all, value)
	if lo, hi := format(s.Min), format(s.Max); lo != hi {
		return fmt.Sprintf("%s (%s–%s)", text, lo, hi)
	}
	return text
}

// Thousands rounds v and adds separators, as in 12,345.
func Thousands(v float64) string {
	text := fmt.Sprintf("%.0f", v)
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

// MusterVersion returns the version of a muster binary.
func MusterVersion(program string) (string, error) {
	out, err := exec.Command(program, "version", "--client").Output() //nolint:gosec // the user chose the program
	if err != nil {
		return "", fmt.Errorf("run %s version: %w", program, err)
	}
	return strings.TrimSpace(strings.TrimPrefix(string(out), "client")), nil
}

// BlackboxVersion parses the output of the exporter's --version flag. After "go install", only the
// build info has the version.
func BlackboxVersion(program string) (string, error) {
	if info, err := buildinfo.ReadFile(program); err == nil && info.Main.Sum != "" {
		return fmt.Sprintf("%s, built with %s", strings.TrimPrefix(info.Main.Version, "v"), info.GoVersion), nil
	}
	out, err := exec.Command(program, "--version").CombinedOutput() //nolint:gosec // the user chose the program
	if err != nil {
		return "", fmt.Errorf("run %s --version: %w", program, err)
	}
	version := strings.Fields(string(out)) // "blackbox_exporter, version 0.23.0 (branch: …, revision: …)"
	goVersion := "an unknown Go version"
	for line := range strings.Lines(string(out)) {
		if _, v, ok := strings.Cut(line, "go version:"); ok {
			goVersion = strings.TrimSpace(v)
		}
	}
	if len(version) < 3 || version[1] != "version" {
		return "", fmt.Errorf("%s is not blackbox_exporter: --version printed %q", program, out)
	}
	return fmt.Sprintf("%s, built with %s", version[2], goVersion), nil
}

// CheckPlace returns an error if Write would find no place for the table. Call it before a long
// measurement.
func CheckPlace(path, makeTarget string) error {
	_, err := withTable(path, makeTarget, "")
	return err
}

// Write replaces the text between the marker lines of a make target, such as "bench NAME=peers", in
// a Markdown file.
// It fails unless the file has exactly one pair of these lines.
func Write(path, makeTarget, table string) error {
	document, err := withTable(path, makeTarget, table)
	if err != nil {
		return err
	}
	return os.WriteFile(path, document, 0o644) //nolint:gosec // documentation is world-readable
}

// withTable reads a Markdown file and returns its content, with the table between the marker lines
// replaced.
func withTable(path, makeTarget, table string) ([]byte, error) {
	document, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if document, err = insert(document, makeTarget, table); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return document, nil
}

// markers returns the lines that enclose the table of a make target in a document.
func markers(makeTarget string) (begin, end string) {
	return "<!-- begin: written by make " + makeTarget + " -->", "<!-- end: written by make " + makeTarget + " -->"
}

// errNoMarkers means that a document does not have exactly one pair of marker lines.
var errNoMarkers = errors.New("no place for the table")

// insert replaces the content between the markers of a make target with the given text, and returns
// the new document.
func insert(document []byte, makeTarget, text string) ([]byte, error) {
	beginMarker, endMarker := markers(makeTarget)
	begin, end := bytes.Index(document, []byte(beginMarker+"\n")), bytes.Index(document, []byte(endMarker+"\n"))
	if bytes.Count(document, []byte(beginMarker)) != 1 || bytes.Count(document, []byte(endMarker)) != 1 || begin < 0 || end < begin {
		return nil, fmt.Errorf("%w: want one line %s and one %s after it", errNoMarkers, beginMarker, endMarker)
	}
	return slices.Concat(document[:begin+len(beginMarker)+1], []byte("\n"+strings.TrimSpace(text)+"\n\n"), document[end:]), nil
}
