// Package testenv skips the tests that a plain "go test ./..." can't run, and says which command
// runs them.
package testenv

import (
	"flag"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// Slow skips a test that takes long, unless -run or -bench has selected it. So "go test -run ."
// runs all tests. With -short, it always skips.
func Slow(t testing.TB, why string) {
	t.Helper()
	isSelected := flag.Lookup("test.run").Value.String() != "" || flag.Lookup("test.bench").Value.String() != ""
	if testing.Short() || !isSelected {
		name, _, _ := strings.Cut(t.Name(), "/")
		t.Skipf(`%s: "go test -run %s" and "make ci" run it`, why, name)
	}
}

// Unprivileged skips a test that the current user may not run. It never fails, because CI repeats
// some tests without root.
func Unprivileged(t testing.TB, why any) {
	t.Helper()
	t.Skipf(`%v: "make ci" runs it as root`, why)
}

// Unavailable skips a test that needs a program or a feature that this machine lacks. With CI=true,
// it fails the test.
func Unavailable(t testing.TB, why any) {
	t.Helper()
	if os.Getenv("CI") == "true" {
		t.Fatalf(`%v: "make ci STAGE=tools" installs the programs that the tests need`, why)
	}
	t.Skipf(`%v: "CI=true make ci" installs the programs that the tests need, and runs it as root`, why)
}

// Program returns the path of an installed program. If the program is missing, it calls
// Unavailable.
func Program(t testing.TB, name string) string {
	t.Helper()
	for _, path := range []string{name, "/usr/sbin/" + name} {
		if found, err := exec.LookPath(path); err == nil {
			return found
		}
	}
	Unavailable(t, name+" is not installed")
	return ""
}
