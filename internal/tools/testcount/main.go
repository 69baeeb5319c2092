// Testcount reads the output of "go test -json", and prints what "make test" shows: a line for each
// package with tests, the output of the failures, and at last the numbers of passed, failed and
// skipped tests. Subtests are not counted. A package that fails without a failed test, as after a
// build error, counts as one failure. The exit status is 1 after a failure.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
)

// event is one line of the input. "go doc test2json" describes it.
type event struct{ Action, Package, Test, Output string }

type summary struct {
	out io.Writer
	// pending has the output of each running package, without that of its passed and skipped tests.
	pending         map[string][]event
	passed, skipped int
	failed          []string
}

func main() {
	ok, err := summarize(os.Stdin, os.Stdout)
	if err != nil {
		fmt.Fprintln(os.Stderr, "testcount:", err)
	}
	if !ok {
		os.Exit(1)
	}
}

func summarize(in io.Reader, out io.Writer) (ok bool, _ error) {
	s := &summary{out: out, pending: map[string][]event{}}
	decoder := json.NewDecoder(in)
	for {
		var e event
		err := decoder.Decode(&e)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return false, err
		}
		s.add(e)
	}
	fmt.Fprintln(out)
	for _, name := range s.failed {
		fmt.Fprintln(out, "FAILED", name)
	}
	fmt.Fprintf(out, "%d passed, %d failed, %d skipped\n", s.passed, len(s.failed), s.skipped)
	return len(s.failed) == 0, nil
}

func (s *summary) add(e event) {
	switch e.Action {
	case "build-output":
		fmt.Fprint(s.out, e.Output)
	case "output":
		s.pending[e.Package] = append(s.pending[e.Package], e)
	case "pass", "skip", "fail":
		if e.Test == "" {
			s.endPackage(e)
		} else if e.Action != "fail" {
			s.dropTest(e)
		}
	}
}

// dropTest counts a passed or skipped test, and discards its output.
func (s *summary) dropTest(e event) {
	s.pending[e.Package] = slices.DeleteFunc(s.pending[e.Package], func(line event) bool { return line.Test == e.Test })
	switch {
	case strings.Contains(e.Test, "/"):
	case e.Action == "pass":
		s.passed++
	default:
		s.skipped++
	}
}

// endPackage prints the result of a package. One without tests has the action "skip".
func (s *summary) endPackage(e event) {
	lines := s.pending[e.Package]
	delete(s.pending, e.Package)
	switch e.Action {
	case "pass":
		fmt.Fprint(s.out, lines[len(lines)-1].Output)
	case "fail":
		s.printFailure(e.Package, lines)
	}
}

// printFailure counts each test that still has output as failed. That includes the tests that a
// panic or a timeout has interrupted.
func (s *summary) printFailure(pkg string, lines []event) {
	var names []string
	for _, line := range lines {
		isProgress := strings.HasPrefix(line.Output, "=== ")
		if isProgress {
			continue
		}
		fmt.Fprint(s.out, line.Output)
		test, _, _ := strings.Cut(line.Test, "/")
		name := pkg + " " + test
		if test != "" && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		names = []string{pkg}
	}
	s.failed = append(s.failed, names...)
}
