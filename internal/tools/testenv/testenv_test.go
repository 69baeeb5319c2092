package testenv

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

const childVariable = "TESTENV_CHILD"

// The test runs itself in a child process, with other flags and variables.
func TestASkipNamesItsCommandAndCIRefusesAMissingProgram(t *testing.T) {
	if os.Getenv(childVariable) != "" {
		Slow(t, "waits")
		Program(t, "no-such-program")
		return
	}
	for _, tc := range []struct{ flags, ci, outcome, command string }{
		{"", "true", "SKIP", "go test -run " + t.Name()},
		{"-test.run=. -test.short", "true", "SKIP", "go test -run " + t.Name()},
		{"-test.run=.", "", "SKIP", "CI=true make ci"},
		{"-test.run=.", "true", "FAIL", "make ci STAGE=tools"},
	} {
		child := exec.CommandContext(t.Context(), os.Args[0], strings.Fields("-test.v "+tc.flags)...)
		child.Env = []string{childVariable + "=1", "CI=" + tc.ci}
		out, _ := child.CombinedOutput()
		if !strings.Contains(string(out), "--- "+tc.outcome) || !strings.Contains(string(out), tc.command) {
			t.Errorf("%+v: got\n%s", tc, out)
		}
	}
}
