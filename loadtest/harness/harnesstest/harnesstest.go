// Package harnesstest has helpers and assertions for the Go tests of the load test packages.
package harnesstest

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/sys/proc"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// Await polls a condition, and fails t if it is still false after a minute.
func Await(t *testing.T, what string, cond func() bool) {
	t.Helper()
	end := time.Now().Add(time.Minute)
	for {
		if cond() {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", what)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// CheckKeys fails t unless the golden file lists exactly the JSON keys of the result. With -update,
// it rewrites the file.
func CheckKeys(t *testing.T, golden string, result any) {
	t.Helper()
	var value any
	b, err := json.Marshal(result)
	must(t, err)
	must(t, json.Unmarshal(b, &value))
	got := strings.Join(slices.Compact(slices.Sorted(slices.Values(keys("", value)))), "")
	if *update {
		must(t, os.WriteFile(golden, []byte(got), 0o644))
	}
	if want, err := os.ReadFile(golden); err != nil || got != string(want) {
		t.Errorf("%v; %s has\n%s\nthe result has\n%s", err, golden, want, got)
	}
}

// keys returns the path of each scalar in the decoded JSON value v, such as ".runs[].rss_bytes".
// Each path ends with a newline.
func keys(path string, v any) (all []string) {
	switch v := v.(type) {
	case map[string]any:
		for k, below := range v {
			all = append(all, keys(path+"."+k, below)...)
		}
	case []any:
		for _, below := range v {
			all = append(all, keys(path+"[]", below)...)
		}
	default:
		all = []string{path + "\n"}
	}
	return all
}

// CheckKilledParent checks that a load test cleans up even if its main process is killed. It starts
// the test binary with the given arguments. That process must run a load test in the temporary
// directory dir, and print a line when the measurement has begun.
// CheckKilledParent then kills the process, and fails t if child processes or files remain.
func CheckKilledParent(t *testing.T, dir string, args ...string) {
	t.Helper()
	cmd := exec.Command(os.Args[0], args...)
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	_, err = out.Read(make([]byte, 1))
	must(t, err)
	started := slices.Concat(Processes(t, cmd.Process.Pid, ""), Processes(t, 0, dir+"/muster-loadtest-"))
	must(t, cmd.Process.Kill())
	_ = cmd.Wait()
	if len(started) < 2 {
		t.Fatalf("%v: its processes are %v, want the measured process and its load", args, started)
	}
	alive := func(pid int) bool {
		s, err := proc.ReadStat(pid)
		return err == nil && !s.Dead()
	}
	Await(t, fmt.Sprintf("the children of %v have exited", args), func() bool { return !slices.ContainsFunc(started, alive) })
	if left, err := os.ReadDir(dir); err != nil || len(left) != 0 {
		t.Errorf("%v: left behind: %v, %v", args, left, err)
	}
}

// Processes returns the live processes whose command line contains text. Unless parent is 0, it
// returns only children of parent.
func Processes(t *testing.T, parent int, text string) (pids []int) {
	t.Helper()
	for _, s := range proc.Stats() {
		parentMatches := parent == 0 || s.PPID == parent
		if !s.Dead() && parentMatches && strings.Contains(strings.Join(proc.Cmdline(s.PID), " ")+" ", text) {
			pids = append(pids, s.PID)
		}
	}
	return pids
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
