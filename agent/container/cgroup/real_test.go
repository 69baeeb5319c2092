package cgroup

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// realManager returns a manager for this machine's cgroups. The cgroups that it creates are removed
// when the test ends.
func realManager(t *testing.T) *Manager {
	t.Helper()
	return manager(t, "")
}

// realManagerV1 is like realManager, but ignores cgroup v2. It skips the test if the machine has no
// v1 hierarchy.
func realManagerV1(t *testing.T) *Manager {
	t.Helper()
	text, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(text), " - cgroup ") {
		t.Skip("this machine has only cgroup v2")
	}
	var kept strings.Builder
	for line := range strings.Lines(string(text)) {
		if !strings.Contains(line, " - cgroup2 ") {
			kept.WriteString(line)
		}
	}
	path := filepath.Join(t.TempDir(), "mountinfo")
	if err := os.WriteFile(path, []byte(kept.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	return manager(t, path)
}

func manager(t *testing.T, mountinfo string) *Manager {
	t.Helper()
	skip := testenv.Unprivileged
	if os.Geteuid() == 0 {
		skip = testenv.Unavailable
	}
	m, err := New(Config{Mountinfo: mountinfo, DataDir: t.TempDir(), Parent: fmt.Sprintf("/muster-cgroup-test-%d", os.Getpid())})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if _, err := m.Sweep(func(string) bool { return false }, 10*time.Second); err != nil {
			t.Errorf("sweep: %v", err)
		}
		m.Close()
		for _, dir := range m.root.uniqueDirs() {
			if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
				t.Errorf("%s is left: %v", dir, err)
			}
		}
	})
	for _, c := range controllers {
		if err := m.Available(c); err != nil {
			skip(t, "needs all cgroup controllers: "+err.Error())
		}
	}
	return m
}

// makePodAndContainer creates the groups of a pod and of one container.
func makePodAndContainer(t *testing.T, m *Manager, limits Limits) (pod, container Group) {
	t.Helper()
	pod, err := m.MakePod(PodName("uid", 7), Limits{})
	if err != nil {
		t.Fatal(err)
	}
	container, err = pod.MakeChild("main", limits)
	if err != nil {
		t.Fatal(err)
	}
	return pod, container
}

// start starts a shell script inside a group.
func start(t *testing.T, g Group, script string) (cmd *exec.Cmd, output io.Reader) {
	t.Helper()
	const join = `for f; do echo 0 > "$f" || exit; done; echo; `
	cmd = exec.Command("sh", append([]string{"-c", join + script, "sh"}, g.ProcsFiles()...)...)
	output, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if cmd.ProcessState == nil {
			cmd.Process.Kill()
			cmd.Wait()
		}
	})
	if _, err := io.ReadFull(output, make([]byte, 1)); err != nil {
		t.Fatalf("join the group: %v", err)
	}
	return cmd, output
}

// until waits until ok() returns true. It fails the test after 10 s.
func until(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(10 * time.Second); !ok(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("not within 10 s: %s", what)
		}
	}
}

func TestAProcessStartsInsideEveryHierarchy(t *testing.T) {
	m := realManager(t)
	_, container := makePodAndContainer(t, m, Limits{})
	cmd, output := start(t, container, "cat /proc/self/cgroup")
	text, err := io.ReadAll(output)
	if err := errors.Join(err, cmd.Wait()); err != nil {
		t.Fatal(err)
	}
	want := 0
	for range container.uniqueDirs() {
		want++
	}
	if got := strings.Count(string(text), "/uid-7/main\n"); got < want {
		t.Errorf("it is in the container's group of %d hierarchies, want %d:\n%s", got, want, text)
	}
	if cpu, _, err := m.Pod("uid-7").Usage(); err != nil || cpu <= 0 {
		t.Errorf("the pod's usage is %+v, %v; want it to include the container's CPU time", cpu, err)
	}
}

func TestAProcessOverItsMemoryIsKilledAndCounted(t *testing.T) {
	_, container := makePodAndContainer(t, realManager(t), Limits{MemoryBytes: 32 << 20})
	// /dev/zero has no newline, so tail buffers its input until it is killed. Run only one process,
	// because a second process could be OOM-killed too.
	cmd, _ := start(t, container, "exec tail /dev/zero")
	timer := time.AfterFunc(10*time.Second, func() { container.Kill(time.Second) })
	defer timer.Stop()
	cmd.Wait()
	if n, err := oomKills(container); err != nil || n != 1 {
		t.Errorf("OOM kills %d, %v; want 1", n, err)
	}
}

func TestTheWorkingSetLeavesOutTheFileCache(t *testing.T) {
	_, container := makePodAndContainer(t, realManager(t), Limits{MemoryBytes: 128 << 20})
	path := filepath.Join(t.TempDir(), "file")
	cmd, output := start(t, container, fmt.Sprintf("head -c 40000000 /dev/zero > %s; sync %[1]s; echo; exec sleep 60", path))
	io.ReadFull(output, make([]byte, 1))
	defer cmd.Process.Kill()
	_, memory, err := container.Usage()
	if err != nil || memory < 4096 || memory > 20<<20 {
		t.Errorf("a sleep that wrote 40 MB uses %d bytes, %v; want less than 20 MiB", memory, err)
	}
}

func TestAQuotaThrottles(t *testing.T) {
	_, container := makePodAndContainer(t, realManager(t), Limits{MilliCPU: 100})
	begin := time.Now()
	start(t, container, "while :; do :; done")
	until(t, "six throttled periods", func() bool {
		periods, err := readInt(container.Dirs[CPU], "cpu.stat", "nr_throttled")
		if err != nil {
			t.Fatal(err)
		}
		return periods >= 6
	})
	cpu, _, err := container.Usage()
	took := time.Since(begin)
	t.Logf("CPU %v in %v", cpu, took)
	// The kernel enforces the CPU quota per 100 ms period, and not precisely. Allow some extra CPU
	// time for that.
	if most := took/10 + 100*time.Millisecond; err != nil || cpu > most {
		t.Errorf("used %v in %v, %v; want at most %v", cpu, took, err, most)
	}
}

func TestPIDLimitFailsFork(t *testing.T) {
	_, container := makePodAndContainer(t, realManager(t), Limits{PIDs: 4})
	_, output := start(t, container, "exec 2>&1; for i in 1 2 3 4 5 6; do sleep 60 > /dev/null 2>&1 & done")
	text, err := io.ReadAll(output)
	if err != nil || !strings.Contains(strings.ToLower(string(text)), "fork") {
		t.Errorf("six children under a limit of four: %q, %v; want a refused fork", text, err)
	}
	if n, err := readInt(container.Dirs[PIDs], "pids.current", ""); err != nil || n > 4 {
		t.Errorf("%d processes, %v; want at most 4", n, err)
	}
}

func TestKillReachesDaemons(t *testing.T) {
	for _, how := range []string{"all", "without version 2", "without a freezer", "frozen processes"} {
		t.Run(how, func(t *testing.T) {
			of := realManager
			if how == "without a freezer" || how == "without version 2" {
				of = realManagerV1
			}
			pod, container := makePodAndContainer(t, of(t), Limits{})
			if how == "without a freezer" {
				delete(pod.Dirs, Freezer)
			}
			cmd, output := start(t, container,
				"for i in 1 2 3 4 5; do (setsid sh -c '(trap \"\" TERM; setsid sleep 600) & sleep 600' &) & done; wait; echo; sleep 600")
			io.ReadFull(output, make([]byte, 1))
			until(t, "the tree has grown", func() bool {
				pids, err := pod.Processes()
				return err == nil && len(pids) >= 12
			})
			if how == "frozen processes" {
				pod.freeze(time.Now().Add(time.Second))
			}
			begin := time.Now()
			if err := pod.Kill(10 * time.Second); err != nil {
				t.Fatal(err)
			}
			t.Logf("killed in %v", time.Since(begin))
			cmd.Wait()
			if pids, err := pod.Processes(); err != nil || len(pids) > 0 {
				t.Errorf("%v are left, %v", pids, err)
			}
		})
	}
}

func TestKillStopsForkingProcesses(t *testing.T) {
	for _, unified := range []bool{true, false} {
		t.Run(fmt.Sprintf("version 2 %v", unified), func(t *testing.T) {
			of := realManager
			if !unified {
				of = realManagerV1
			}
			pod, container := makePodAndContainer(t, of(t), Limits{PIDs: 100})
			cmd, _ := start(t, container, `for i in $(seq 20); do (while :; do sleep 0.001; done) & done; wait`)
			until(t, "the process has forked", func() bool {
				pids, err := pod.Processes()
				return err == nil && len(pids) > 20
			})
			begin := time.Now()
			if err := pod.Kill(10 * time.Second); err != nil {
				t.Fatal(err)
			}
			t.Logf("killed in %v", time.Since(begin))
			cmd.Wait()
		})
	}
}

func TestRemoveIsBoundedAndLeavesNothing(t *testing.T) {
	m := realManager(t)
	pod, container := makePodAndContainer(t, m, Limits{})
	cmd, _ := start(t, container, "exec sleep 600")
	begin := time.Now()
	if err := pod.Remove(100 * time.Millisecond); !errors.Is(err, ErrBusy) || time.Since(begin) > 5*time.Second {
		t.Errorf("with a process in it: %v after %v, want ErrBusy after 100 ms", err, time.Since(begin))
	}
	if err := pod.Kill(10 * time.Second); err != nil {
		t.Fatal(err)
	}
	cmd.Wait()
	for range 2 {
		if err := pod.Remove(10 * time.Second); err != nil {
			t.Fatal(err)
		}
	}
	for _, dir := range append(pod.uniqueDirs(), container.uniqueDirs()...) {
		if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s is left: %v", dir, err)
		}
	}
	if err := pod.Kill(0); err != nil {
		t.Errorf("kill of a group that is gone: %v", err)
	}
}

func TestSweepRemovesOnlyUnwantedGroups(t *testing.T) {
	m := realManager(t)
	other := realManager(t)
	kept, _ := makePodAndContainer(t, m, Limits{})
	if _, err := other.MakePod("theirs-1", Limits{}); err != nil {
		t.Fatal(err)
	}
	lost, err := m.MakePod("lost-3", Limits{})
	if err != nil {
		t.Fatal(err)
	}
	children, err := lost.MakeChild("main", Limits{})
	if err != nil {
		t.Fatal(err)
	}
	cmd, _ := start(t, children, "setsid sleep 600")
	// Simulate a crash that left a pod's cgroup in only one of the cgroup hierarchies.
	half := m.Pod("half-4").uniqueDirs()[0]
	if err := os.Mkdir(half, 0o755); err != nil {
		t.Fatal(err)
	}
	removed, err := m.Sweep(func(name string) bool { return name == "uid-7" }, 10*time.Second)
	if err != nil || strings.Join(removed, " ") != "half-4 lost-3" {
		t.Errorf("swept %v, %v; want half-4 and lost-3", removed, err)
	}
	cmd.Wait()
	if names, err := m.List(); err != nil || strings.Join(names, " ") != "uid-7" {
		t.Errorf("remaining pods: %v, %v; want uid-7", names, err)
	}
	if names, err := other.List(); err != nil || strings.Join(names, " ") != "theirs-1" {
		t.Errorf("another agent has %v, %v; want theirs-1", names, err)
	}
	m.Close()
	if _, err := os.Stat(kept.uniqueDirs()[0]); err != nil {
		t.Errorf("Close removed a pod's cgroup: %v", err)
	}
}

func TestMakePodIsIdempotentAndLimitsCanChange(t *testing.T) {
	m := realManager(t)
	for range 2 {
		pod, err := m.MakePod("uid-7", Limits{MilliCPU: 5, MemoryBytes: 64 << 20})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := pod.MakeChild("main", Limits{MilliCPU: 5, MemoryBytes: 32 << 20}); err != nil {
			t.Fatal(err)
		}
	}
	pod := m.Pod("uid-7")
	if err := pod.Limit(Limits{MilliCPU: 2000, MemoryBytes: 256 << 20, PIDs: 7}); err != nil {
		t.Errorf("raise the limits: %v", err)
	}
	if err := pod.Limit(Limits{MilliCPU: 1000, MemoryBytes: 128 << 20, PIDs: 5}); err != nil {
		t.Errorf("lower the limits: %v", err)
	}
	if pod.Dirs[Memory] != pod.Unified {
		for path, want := range map[string]string{filepath.Join(pod.Dirs[Memory], "memory.limit_in_bytes"): "134217728",
			filepath.Join(pod.Dirs[CPU], "cpu.cfs_quota_us"): "100000", filepath.Join(pod.Dirs[CPU], "cpu.shares"): "1024"} {
			if text, err := os.ReadFile(path); err != nil || strings.TrimSpace(string(text)) != want {
				t.Errorf("%s has %q, %v; want %s", path, text, err, want)
			}
		}
	}
}

// BenchmarkPod measures creating, reading and removing the cgroups of a pod with one container.
func BenchmarkPod(b *testing.B) {
	m, err := New(Config{DataDir: b.TempDir(), Parent: fmt.Sprintf("/muster-cgroup-test-%d", os.Getpid())})
	if err != nil {
		b.Fatal(err)
	}
	defer m.Close()
	if err := m.Available(Memory); err != nil {
		b.Skip(err)
	}
	for b.Loop() {
		pod, err := m.MakePod("uid-7", Limits{PIDs: 100})
		if err != nil {
			b.Fatal(err)
		}
		c, err := pod.MakeChild("main", Limits{MilliCPU: 100, MemoryBytes: 32 << 20})
		if err != nil {
			b.Fatal(err)
		}
		if _, _, err := c.Usage(); err != nil {
			b.Fatal(err)
		}
		if err := pod.Remove(10 * time.Second); err != nil {
			b.Fatal(err)
		}
	}
}
