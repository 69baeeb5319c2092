package attempt

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
)

func command(timeout time.Duration, argv ...string) *Request {
	return &Request{Probe: &spec.Probe{Timeout: timeout, Handler: spec.Handler{Exec: &spec.ExecAction{Command: argv}}}}
}

func TestALocalCommandIsJudgedLikeOneInAContainer(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "healthy"), []byte("#!/bin/sh\necho $WHO in $(pwd)\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	l := Local{Env: []string{"PATH=/nowhere", "WHO=me", "PATH=" + dir + ":/usr/bin:/bin"}, Dir: dir}
	for name, tc := range map[string]struct {
		argv   []string
		want   spec.Outcome
		output string
	}{
		"3.2.2 exit 0":          {[]string{"sh", "-c", "echo err >&2; echo out"}, spec.OutcomeSuccess, "out\nerr\n"},
		"3.2.2 exit 3":          {[]string{"sh", "-c", "echo bad; exit 3"}, spec.OutcomeFailure, "bad\n"},
		"3.2.2 death by signal": {[]string{"sh", "-c", "kill -9 $$"}, spec.OutcomeFailure, ""},
		"3.2.4 missing binary": {
			[]string{"no-such-program"}, spec.OutcomeErrored, "no-such-program: cannot start: executable file not found in $PATH",
		},
		"3.2.4 missing file": {
			[]string{"/no/such"}, spec.OutcomeErrored, "/no/such: cannot start: fork/exec /no/such: no such file or directory",
		},
		"3.2.3 output is truncated": {
			[]string{"sh", "-c", "head -c 20000 /dev/zero | tr '\\0' x"}, spec.OutcomeSuccess, strings.Repeat("x", MaxOutput),
		},
		"3.2.5 a child holds the pipe":      {[]string{"sh", "-c", "sleep 30 & echo bad; exit 1"}, spec.OutcomeFailure, "bad\n"},
		"custom environment and PATH":       {[]string{"healthy"}, spec.OutcomeSuccess, "me in " + dir + "\n"},
		"relative to the working directory": {[]string{"./healthy"}, spec.OutcomeSuccess, "me in " + dir + "\n"},
		"empty stdin":                       {[]string{"cat"}, spec.OutcomeSuccess, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			// The attempt times out if Exec wrongly waits for the background "sleep 30".
			got := New(l).Attempt(t.Context(), command(20*time.Second, tc.argv...))
			if got.Outcome != tc.want || got.Output != tc.output {
				t.Errorf("got %v %.200q, want %v %.200q", got.Outcome, got.Output, tc.want, tc.output)
			}
		})
	}
}

func TestLocalTimeoutKillsProcessGroup(t *testing.T) {
	file := filepath.Join(t.TempDir(), "pid")
	var child string
	for timeout := 300 * time.Millisecond; child == ""; timeout *= 2 { // retry if the shell was killed before it started its child
		start := time.Now()
		got := New(Local{Env: os.Environ(), Dir: "/"}).Attempt(t.Context(), command(timeout, "sh", "-c", "sleep 60 & echo $! >"+file+"; wait"))
		if got.Outcome != spec.OutcomeFailure || !strings.HasSuffix(got.Output, "timed out after "+timeout.String()) {
			t.Fatalf("got %v %q", got.Outcome, got.Output)
		}
		if took := time.Since(start); took < timeout || took > timeout+5*time.Second {
			t.Errorf("after %v, want %v", took, timeout)
		}
		pid, _ := os.ReadFile(file) // the file may not exist yet
		child = strings.TrimSpace(string(pid))
		if child == "" && timeout > 10*time.Second {
			t.Fatal("the command started no child")
		}
	}
	for end := time.Now().Add(10 * time.Second); isAlive(child); <-time.After(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the command's child is still running")
		}
	}
}

// isAlive reports whether a process exists and is not a zombie.
func isAlive(pid string) bool {
	stat, err := os.ReadFile("/proc/" + pid + "/stat")
	if err != nil {
		return false
	}
	state := strings.TrimSpace(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	return !strings.HasPrefix(state, "Z") && !strings.HasPrefix(state, "X")
}

func TestLocalExecLimitsOutput(t *testing.T) {
	cmd := container.ExecConfig{Argv: []string{"echo", "0123456789"}, OutputLimit: 4}
	if res, err := (Local{Env: os.Environ(), Dir: "/"}).Exec(t.Context(), "", cmd); err != nil || string(res.Stdout) != "0123" {
		t.Errorf("got %q, %v, want 0123", res.Stdout, err)
	}
}
