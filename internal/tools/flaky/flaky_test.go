// Package flaky tests the scripts behind "make test", "make ci" and "make soak".
package flaky

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/fstest"
)

// run returns the output and the exit status of a script. It fails the test if the script leaves a
// process behind.
func run(t *testing.T, script string, args ...string) (string, int) {
	t.Helper()
	if _, err := os.Stat(script); err != nil { // this call also makes Go's test cache depend on the script
		t.Fatal(err)
	}
	cmd := exec.Command(script, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		t.Fatal(err)
	}
	if syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) == nil {
		t.Error("the script has left a process behind")
	}
	return string(out), cmd.ProcessState.ExitCode()
}

func TestSummaryNamesEveryKindOfFailure(t *testing.T) {
	module := fstest.MapFS{"go.mod": {Data: []byte("module m")}}
	for name, body := range map[string]string{
		"build":     `undefined()`,
		"exit":      `syscall.Exit(3)`,
		"goroutine": `go func() { panic(1) }(); select {}`,
		"panic":     `t.Run("a", func(*testing.T) { panic(1) })`,
		"pass":      ``,
		"subtests":  `t.Run("a", (*testing.T).Fail); t.Run("b", (*testing.T).SkipNow); t.Run("c", (*testing.T).Fail)`,
	} {
		source := `package p; import ("syscall"; "testing"); var _ syscall.Errno; func TestX(t *testing.T) {` + body + `}`
		module[name+"/x_test.go"] = &fstest.MapFile{Data: []byte(source)}
	}
	dir := t.TempDir()
	if err := os.CopyFS(dir, module); err != nil {
		t.Fatal(err)
	}
	const want = `
FAILED m/build [build failed]
FAILED m/exit [crashed or exited]
FAILED m/goroutine TestX [panic]
FAILED m/panic TestX/a
FAILED m/subtests TestX/a
FAILED m/subtests TestX/c
`
	if out, status := run(t, "./summary.sh", "go", "test", "-C", dir, "-vet=off", "./..."); status != 1 || !strings.HasSuffix(out, want) {
		t.Errorf("status %d, output:\n%s\nwant status 1, and at the end:%s", status, out, want)
	}
}

// The output is that of Go 1.26. A real timeout could come before the test has started.
func TestSummaryNamesTestsThatTimeOutAndKeepsTheStatus(t *testing.T) {
	const output = "panic: test timed out after 1s\n\trunning tests:\n\t\tTestA (1s)\n\t\tTestA/b (1s)\n\t\tTestC (1s)\n\n" +
		"goroutine 7 [running]:\ntesting.(*M).startAlarm.func1()\n\ngoroutine 8 [chan receive]:\nm.TestWaiting(0x1)\nFAIL\tm\t1.005s\n"
	const want = output + "\nFAILED m TestA/b [timed out]\nFAILED m TestC [timed out]\n"
	if out, status := run(t, "./summary.sh", "sh", "-c", `printf %s "$0"; exit 7`, output); status != 7 || out != want {
		t.Errorf("status %d, output:\n%s\nwant status 7 and:\n%s", status, out, want)
	}
	if out, status := run(t, "./summary.sh", "echo", "ok"); status != 0 || out != "ok\n" {
		t.Errorf("without a failure: status %d, output %q", status, out)
	}
}

func TestRepeatCountsFailuresAndEndsItsBusyLoops(t *testing.T) {
	for name, tc := range map[string]struct {
		command      string // $# is the number of the run, from 1 to 4
		status, logs int
		counts       string
	}{
		"all pass":  {"true", 0, 4, ""},
		"some fail": {"[ $# = 4 ] && exit; [ $# = 2 ] && echo FAILED m TestA; echo FAILED m TestB; false", 1, 4, "3 m TestB 1 m TestA"},
		"no test":   {"[ $# != 3 ]", 1, 4, "1 [outside the tests]"},
		// A background job ignores SIGINT, and so do its children. The test may be one of them.
		"interrupted": {"[ $# != 3 ] || kill -TERM $PPID", 130, 3, ""},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			out, status := run(t, "./repeat.sh", "2", dir, "sh", "-c", `set -- "$0"/*/*.log; `+tc.command, dir)
			logs, _ := filepath.Glob(dir + "/*/*.log")
			if len(logs) != tc.logs {
				t.Fatalf("logs %v, want %d; output:\n%s", logs, tc.logs, out)
			}
			_, counts, _ := strings.Cut(out, filepath.Dir(logs[0]))
			if status != tc.status || !slices.Equal(strings.Fields(counts), strings.Fields(tc.counts)) {
				t.Errorf("status %d, output:\n%s\nwant status %d and %q", status, out, tc.status, tc.counts)
			}
		})
	}
}

func TestEachGoesOnAfterAFailureAndEndsWithATable(t *testing.T) {
	dir := t.TempDir()
	program := filepath.Join(dir, "suite")
	if err := os.WriteFile(program, []byte("#!/bin/sh\necho output of $1\n[ $1 != bad ]\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	out, status := run(t, "../each.sh", dir, program, "bad", "good")
	table := regexp.MustCompile(`(?s)output of bad.*\nbad +FAILED +\d+\ngood +passed +\d+\n$`)
	if status != 1 || !table.MatchString(out) {
		t.Errorf("status %d, output:\n%s", status, out)
	}
	if out, status := run(t, "../each.sh", dir, program, "good"); status != 0 {
		t.Errorf("without a failure: status %d, output:\n%s", status, out)
	}
}

func TestAnUnknownNameListsTheKnownOnes(t *testing.T) {
	for script, known := range map[string]string{"../ci.sh": "race-untimed", "../soak.sh": "guest-arm64", "../bench.sh": "failover"} {
		out, status := run(t, script, "nonsense")
		if status != 2 || !strings.Contains(out, "=nonsense is unknown") || !strings.Contains(out, "\n"+known+" ") {
			t.Errorf("%s: status %d, output:\n%s", script, status, out)
		}
	}
}

func TestAMistypedSelectionStartsNothing(t *testing.T) {
	const root = "../../.."
	if _, err := os.Stat(root + "/Makefile"); err != nil { // this call also makes Go's test cache depend on the file
		t.Fatal(err)
	}
	for args, valid := range map[string]bool{
		"ci": true, "ci STAGE=lint": true, "soak SUITE=mutants MUTANTS=push": true, "bench NAME=go": true,
		"ci lint": false, "ci SUITE=lint": false, "soak list": false, "soak suite=mutants": false, "bench STAGE=go": false,
	} {
		dryRun := exec.Command("make", append([]string{"-n", "-C", root}, strings.Fields(args)...)...)
		out, err := dryRun.CombinedOutput()
		starts := strings.Contains(string(out), "internal/tools/")
		if starts != valid || (err == nil) != valid {
			t.Errorf("make %s: %v\n%s", args, err, out)
		}
	}
}

func TestTheDocsListEverySuite(t *testing.T) {
	page, err := os.ReadFile("../../../docs/design/testing.md")
	if err != nil {
		t.Fatal(err)
	}
	out, _ := run(t, "../soak.sh", "list")
	for line := range strings.Lines(out) {
		suite, _, _ := strings.Cut(line, " ")
		if !regexp.MustCompile("(?m)^\\| [^|]*`" + suite + "`").Match(page) {
			t.Errorf("the table in docs/design/testing.md lacks the suite %s", suite)
		}
	}
}
