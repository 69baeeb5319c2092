package cluster

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/loadtest/checks"
)

// checksLoadtest is a running "muster loadtest checks". dir is its temporary directory.
type checksLoadtest struct {
	*exec.Cmd
	dir            string
	stdout, stderr bytes.Buffer
}

func startChecksLoadtest(t *testing.T, flags string) *checksLoadtest {
	t.Helper()
	dir, err := os.MkdirTemp("", "muster-test-") // the paths of t.TempDir are too long for Unix sockets
	if err != nil {
		t.Fatal(err)
	}
	l := &checksLoadtest{Cmd: exec.Command(Binary(t), strings.Fields("loadtest checks -o json "+flags)...), dir: dir}
	l.Env = append(os.Environ(), "TMPDIR="+dir)
	l.Stdout = &l.stdout
	l.Stderr = &l.stderr
	if err := l.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = l.Process.Kill() // it has usually exited
		_ = l.Wait()
		l.waitUntil(t, "its files and processes are gone", func() bool {
			files, _ := os.ReadDir(dir)
			return len(files) == 0 && !strings.Contains(strings.Join(leftoverProcesses(t, dir), " "), dir)
		})
		os.RemoveAll(dir)
	})
	return l
}

func (*checksLoadtest) waitUntil(t *testing.T, what string, cond func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !cond(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func (l *checksLoadtest) result(t *testing.T) (r checks.Result) {
	t.Helper()
	exit := l.Wait()
	if err := json.Unmarshal(l.stdout.Bytes(), &r); err != nil {
		t.Fatalf("%v, %v: %s", err, exit, &l.stderr)
	}
	// On a busy machine, attempts may time out.
	starvedAttempts := r.Invalid && r.UnexpectedFailures > 0
	if exit != nil && !starvedAttempts {
		t.Fatalf("%v: %s", exit, &l.stderr)
	}
	if r.Summary == "" {
		t.Errorf("no summary: %s", &l.stdout)
	}
	return r
}

func TestChecksLoadtestMeasuresItsOwnCluster(t *testing.T) {
	onlyInSoak(t)
	t.Parallel()
	for name, flag := range map[string]string{"real": "", "simulated": "--simulated"} {
		t.Run(name, func(t *testing.T) {
			l := startChecksLoadtest(t, "--targets 25 --failures 5 --period 2s --duration 4s "+flag)
			r := l.result(t)
			// 37.5 attempts per second are due. A vote fails with the third failure, which is two
			// retries of 2 s after the first.
			if r.Agents != 3 || r.Idle.Attempts != 0 || r.Loaded.Attempts < 15 || r.Loaded.Attempts > 75 || r.Loaded.Agents <= 0 ||
				r.Loaded.Coordinator <= 0 || r.Loaded.RSS < 1<<20 || r.Down["p1"] < 3000 || r.Down["p100"] < r.Down["p1"] {
				t.Errorf("implausible: %s", &l.stdout)
			}
		})
	}
}

func TestKilledChecksLoadtestRemovesItsCluster(t *testing.T) {
	t.Parallel()
	l := startChecksLoadtest(t, "--simulated --duration 1h")
	l.waitUntil(t, "a simulated agent runs", func() bool {
		found, _ := filepath.Glob(filepath.Join(l.dir, "*", "simulated", "*"))
		return len(found) > 0
	}) // the cleanup kills the test, and checks what is left
}

func TestChecksLoadtestLeavesNothingInARunningCluster(t *testing.T) {
	t.Parallel()
	c := Start(t, 0)
	c.StartAgent("prober", "--check-allow", "127.0.0.0/8")
	c.Muster("delete", "checks", "-n", "loadtest", "-l", "muster.dev/loadtest") // the documented command is valid
	var list struct {
		Items []struct {
			Metadata struct{ Annotations map[string]string }
			Spec     struct{ Alert *bool }
		}
	}
	count := func() int {
		list.Items = nil
		if err := c.JSON(&list, "get", "checks", "-A"); err != nil {
			t.Fatal(err)
		}
		return len(list.Items)
	}
	config := "--config " + filepath.Join(c.Dir, "coordinator", "client.yaml")
	out, err := c.Try(strings.Fields("loadtest checks --simulated " + config)...)
	if err == nil || !strings.Contains(out+err.Error(), "real checks") {
		t.Errorf("simulated agents in a running cluster: %v, %s", err, out)
	}
	c.Eventually(time.Minute, "the node is Ready", func() bool { return len(c.ReadyNodes()) == 1 })
	r := startChecksLoadtest(t, "--targets 20 --period 2s --duration 2s "+config).result(t)
	if r.Agents != 1 || r.Loaded.Attempts == 0 || len(r.Down) == 0 || count() != 0 {
		t.Errorf("%d checks are left after %+v", count(), r)
	}
	l := startChecksLoadtest(t, "--targets 20 --period 2s --duration 2s "+config)
	l.waitUntil(t, "the checks exist", func() bool { return count() == 2 })
	for _, check := range list.Items {
		if check.Spec.Alert == nil || *check.Spec.Alert || check.Metadata.Annotations["muster.dev/pause-until"] == "" {
			t.Errorf("the check could cause an alert: %+v", check)
		}
	}
	if err := l.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	if err := l.Wait(); l.ProcessState.ExitCode() != 1 || count() != 0 {
		t.Errorf("after Ctrl-C: %v, %d checks are left: %s", err, count(), &l.stderr)
	}
}

func TestThirtyThousandTargetsCostTheCoordinatorLittle(t *testing.T) {
	if os.Getenv("MUSTER_ROUNDS") == "" {
		t.Skip(`takes 4 minutes: run "make soak"`)
	}
	l := startChecksLoadtest(t, "--simulated --agents 100 --targets 30000 --period 30s --duration 90s")
	r := l.result(t)
	t.Log(&l.stdout)
	if r.Loaded.Attempts < 2900 || r.Loaded.Coordinator-r.Idle.Coordinator > 0.25 ||
		r.Loaded.RSS-r.Idle.RSS > 300<<20 || r.Loaded.Writes > 2 {
		t.Error("want 3,000 attempts per second for at most 0.25 cores and 300 MiB, and no writes except for frames of latencies")
	}
}
