package cluster

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/test/bench/failover"
	"github.com/musterhq/muster/test/bench/simhost"
)

// benchBinary returns the path of the program in test/bench, which is next to the muster binary.
func benchBinary(t *testing.T) string { return filepath.Join(filepath.Dir(Binary(t)), "bench") }

// benchFailover returns a "bench failover" command and its temporary directory.
func benchFailover(t *testing.T, flags ...string) (cmd *exec.Cmd, dir string) {
	t.Helper()
	if _, err := os.Stat(benchBinary(t)); err != nil {
		t.Fatalf(`%v: run "go build -o bin/bench ./test/bench"`, err)
	}
	dir, err := os.MkdirTemp("/var/tmp", "muster-test-") // not in /tmp, because pods can't see the host's /tmp
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o711); err != nil {
		t.Fatal(err)
	}
	cmd = exec.Command(benchBinary(t), append([]string{"failover", "--muster", Binary(t), "-o", "json"}, flags...)...)
	cmd.Env = append(os.Environ(), "TMPDIR="+dir)
	return cmd, dir
}

// forEachLossKind runs a test for each kind of fault. It skips those that need simulated hosts, if
// these are not supported.
func forEachLossKind(t *testing.T, test func(t *testing.T, kind string), kinds ...string) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			if err := simhost.CheckSupport(); err != nil && kind != failover.LossKill {
				t.Skip(err)
			}
			test(t, kind)
		})
	}
}

// leftoverProcesses returns the command lines of two kinds of process: processes whose arguments
// contain dir, and the init processes of simulated hosts.
func leftoverProcesses(t *testing.T, dir string) (left []string) {
	t.Helper()
	all, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range all {
		if b, err := os.ReadFile(p); err == nil &&
			(bytes.Contains(b, []byte(dir)) || bytes.HasPrefix(b, []byte(benchBinary(t)+"\x00host\x00"))) {
			left = append(left, strings.ReplaceAll(string(b), "\x00", " "))
		}
	}
	return left
}

func TestFailoverBenchmarkMeasuresMovesAndCleansUp(t *testing.T) {
	t.Parallel()
	forEachLossKind(t, measuresAndLeavesNothing, failover.LossKill, failover.LossCut, failover.LossPower)
}

func measuresAndLeavesNothing(t *testing.T, kind string) {
	cmd, dir := benchFailover(t, "--rounds", "1", "--kinds", kind)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %s", err, &stderr)
	}
	var r failover.Result
	if err := json.Unmarshal(out, &r); err != nil {
		t.Fatal(err)
	}
	if len(r.Losses) != 1 || len(r.Losses[0].Moves) == 0 || r.Doubled != 0 || r.Interrupted {
		t.Fatalf("implausible: %s", out)
	}
	for _, m := range r.Losses[0].Moves {
		// A fenced pod moves only after its 5 s lease expires. The last renewal was up to 1 s
		// before the failure.
		if m.To == r.Losses[0].Node || m.Bound <= 0 || m.Started < m.Bound || m.Ready < m.Bound ||
			m.Class == failover.ClassFenced && m.Bound < 3500 {
			t.Errorf("implausible move: %+v", m)
		}
	}
	if kind == failover.LossPower && len(r.Clients) != 4 {
		t.Errorf("want the outages of a new and an open connection for both classes: %s", out)
	}
	for _, o := range r.Losses[0].Outages {
		// No node is Lost within half a second.
		if o.Duration < 500 || o.AfterReady > pick(t, 15000.0, 3000.0) {
			t.Errorf("implausible outage: %+v", o)
		}
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
	if left := leftoverProcesses(t, dir); len(left) != 0 {
		t.Errorf("still run: %v", left)
	}
}

// The test is not parallel, because leftoverProcesses would find the simulated hosts of the other
// load test.
func TestKilledFailoverBenchmarkCleansUp(t *testing.T) {
	forEachLossKind(t, killedLeavesNothing, failover.LossKill, failover.LossCut)
}

func killedLeavesNothing(t *testing.T, kind string) {
	cmd, dir := benchFailover(t, "--kinds", kind)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	limit := time.Now().Add(30 * time.Second)
	pods := func() bool {
		found, _ := filepath.Glob(filepath.Join(dir, "muster-loadtest-*", "writers", "*"))
		return len(found) > 0
	}
	for !pods() && time.Now().Before(limit) {
		time.Sleep(20 * time.Millisecond)
	}
	ran := pods()
	if err := cmd.Process.Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait()
	if !ran {
		t.Fatal("no pod has run")
	}
	for limit = time.Now().Add(20 * time.Second); ; time.Sleep(20 * time.Millisecond) {
		files, err := os.ReadDir(dir)
		if err != nil {
			t.Fatal(err)
		}
		left := leftoverProcesses(t, dir)
		if len(files) == 0 && len(left) == 0 {
			return
		}
		if time.Now().After(limit) {
			t.Fatalf("left behind: %v, %v", files, left)
		}
	}
}

func TestNoLeaseOfASimulatedFleetExpiresInATakeover(t *testing.T) {
	if os.Getenv("MUSTER_ROUNDS") == "" {
		t.Skip(`takes 4 minutes: run "make soak"`)
	}
	for _, faults := range []string{"--throttle 10s", "--silent-leader --lost-percent 10"} {
		flags := "loadtest fleet --coordinators 3 --agents 500 --pods 5 --duration 3s " + faults
		out, err := exec.Command(Binary(t), strings.Fields(flags)...).CombinedOutput()
		t.Logf("%s", out)
		// A busy machine makes the run invalid. That is no violation if it is the only row
		// "failed".
		onlyStarved := bytes.HasPrefix(out, []byte("This run is invalid")) && bytes.Count(out, []byte("\nfailed ")) == 1 &&
			bytes.Contains(out, []byte("\ntakeover "))
		if onlyStarved {
			continue
		}
		if err != nil || !strings.Contains(string(out), "takeover") {
			t.Errorf("%s: want a takeover without a violation: %v", faults, err)
		}
	}
}
