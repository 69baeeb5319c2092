package process_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
)

// podProcesses returns the live processes and the zombies of a pod.
func podProcesses(t *testing.T, uid string) (living, zombies []string) {
	t.Helper()
	dirs, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		t.Fatal(err)
	}
	for _, d := range dirs {
		env, _ := os.ReadFile(d + "/environ")
		if bytes.Contains(env, []byte("MUSTER_POD_UID="+uid)) {
			cmd, _ := os.ReadFile(d + "/cmdline")
			living = append(living, string(bytes.ReplaceAll(cmd, []byte{0}, []byte{' '})))
			continue
		}
		// A zombie has no environment, so check the environment of its parent.
		stat, _ := os.ReadFile(d + "/stat")
		_, rest, _ := strings.Cut(string(stat), ") ")
		if f := strings.Fields(rest); len(f) > 1 && f[0] == "Z" {
			if env, _ := os.ReadFile("/proc/" + f[1] + "/environ"); bytes.Contains(env, []byte("MUSTER_POD_UID="+uid)) {
				zombies = append(zombies, string(stat))
			}
		}
	}
	return living, zombies
}

func TestExecsOfEveryKindLeaveNoZombieAndNoOrphan(t *testing.T) {
	execs, workers := 500, 16
	if os.Getenv("MUSTER_ROUNDS") == "20" {
		execs = 10_000
	}
	b := newFixture(t)
	main := b.sh("exec sleep 1000000", func(c *container.ContainerConfig) {
		c.Env = append(c.Env, "MUSTER_POD_UID="+b.ref.UID)
	})
	living := func() int {
		n, _ := podProcesses(t, b.ref.UID)
		return len(n)
	}
	// Wait until the shell has replaced itself with sleep. During execve, podProcesses would miss
	// the process, because its environment variables cannot be read.
	b.until("the container's own program runs", func() bool {
		n, _ := podProcesses(t, b.ref.UID)
		return slices.Contains(n, "sleep 1000000 ")
	})
	before := living()
	ctx := t.Context()
	kinds := []struct {
		argv    []string
		timeout time.Duration
		code    int32
		err     error
	}{
		{argv: []string{"true"}},
		{argv: []string{"false"}, code: 1},
		{argv: []string{"true"}},
		{argv: []string{"sh", "-c", "exit 3"}, code: 3},
		{argv: []string{"sh", "-c", "kill -9 $$"}, code: 137},
		{argv: []string{"true"}},
		{argv: []string{"sh", "-c", "sleep 1 & sleep 1 & exit 0"}},  // the children keep stdout and stderr open
		{argv: []string{"sh", "-c", "(setsid sleep 1 &) & exit 0"}}, // a daemon
		{argv: []string{"sh", "-c", "setsid sh -c 'sleep 100' & sleep 100"}, timeout: 30 * time.Millisecond, err: container.ErrTimeout},
		{argv: []string{"no-such-command"}, err: container.ErrCannotStart},
	}
	var wg sync.WaitGroup
	start := time.Now()
	for w := range workers {
		wg.Go(func() {
			for i := w; i < execs; i += workers {
				k := kinds[i%len(kinds)]
				timeout := k.timeout
				if timeout == 0 {
					timeout = 30 * time.Second
				}
				res, err := b.Exec(ctx, main.ID, container.ExecConfig{Argv: k.argv, Timeout: timeout})
				if !errors.Is(err, k.err) || err == nil && res.ExitCode != k.code {
					t.Errorf("%q: %+v, %v; want exit code %d, %v", k.argv, res, err, k.code, k.err)
					return
				}
			}
		})
	}
	wg.Wait()
	t.Logf("%d execs took %v", execs, time.Since(start).Round(time.Millisecond))
	defer func() {
		if t.Failed() {
			left, zombies := podProcesses(t, b.ref.UID)
			t.Logf("left: %q %q", left, zombies)
		}
	}()
	after, cancel := context.WithTimeout(ctx, time.Minute) // the fixture's context may have expired during 10,000 execs
	defer cancel()
	poll(t, after, "all background processes to exit", func() bool {
		_, zombies := podProcesses(t, b.ref.UID)
		return len(zombies) == 0 && living() == before
	})
	if _, err := b.Exec(ctx, main.ID, container.ExecConfig{Argv: []string{"true"}, Timeout: time.Minute}); err != nil {
		t.Errorf("after all execs: %v", err)
	}
	if err := b.RemovePod(ctx, b.ref); err != nil {
		t.Fatal(err)
	}
	if all, zombies := podProcesses(t, b.ref.UID); len(all)+len(zombies) > 0 {
		t.Errorf("leftovers after the pod's removal: %q %q", all, zombies)
	}
}
