package crosscheck

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/containerd/cgroups/v3/cgroup1"
	stats1 "github.com/containerd/cgroups/v3/cgroup1/stats"
	"github.com/containerd/cgroups/v3/cgroup2"
	"github.com/opencontainers/cgroups"

	"github.com/musterhq/muster/agent/container/cgroup"
)

var limits = cgroup.Limits{MilliCPU: 1500, CPURequest: 250, MemoryBytes: 64 << 20, PIDs: 77}

// version1 writes a mountinfo file that omits cgroup v2, and returns its path. This forces package
// cgroup to use v1 for CPU accounting.
func version1(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		t.Fatal(err)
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
	return path
}

// manager returns a manager whose cgroups are removed when the test ends.
func manager(t *testing.T) (m *cgroup.Manager, parent string) {
	t.Helper()
	parent = fmt.Sprintf("/muster-crosscheck-%d", os.Getpid())
	m, err := cgroup.New(cgroup.Config{DataDir: t.TempDir(), Parent: parent, Mountinfo: version1(t)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if _, err := m.Sweep(func(string) bool { return false }, 10*time.Second); err != nil {
			t.Errorf("sweep: %v", err)
		}
		m.Close()
	})
	return m, parent
}

// below returns the path of a cgroup directory relative to its hierarchy's mount point.
func below(t *testing.T, dir, parent string) string {
	t.Helper()
	at := strings.Index(dir, parent+"/")
	if at < 0 {
		t.Fatalf("%s is not below %s", dir, parent)
	}
	return dir[at:]
}

func TestVersion1UsageMatchesContainerd(t *testing.T) {
	m, parent := manager(t)
	for _, c := range []string{cgroup.CPU, cgroup.CPUAcct, cgroup.Memory, cgroup.PIDs} {
		if err := m.Available(c); err != nil {
			if os.Getenv("CI") == "true" && os.Geteuid() == 0 {
				t.Fatal(err)
			}
			t.Skip(err)
		}
	}
	pod, err := m.MakePod(cgroup.PodName("uid", 1), cgroup.Limits{})
	if err != nil {
		t.Fatal(err)
	}
	group, err := pod.MakeChild("main", limits)
	if err != nil {
		t.Fatal(err)
	}
	theirs, err := cgroup1.Load(cgroup1.StaticPath(below(t, group.Dirs[cgroup.Memory], parent)))
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("sh", "-c", "read go; i=0; while [ $i -lt 200000 ]; do i=$((i+1)); done; read end")
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer in.Close()
	if err := theirs.Add(cgroup1.Process{Pid: cmd.Process.Pid}); err != nil {
		t.Fatal(err)
	}
	if pids, err := group.Processes(); err != nil || len(pids) != 1 || pids[0] != cmd.Process.Pid {
		t.Errorf("containerd added PID %d; Processes = %v, %v", cmd.Process.Pid, pids, err)
	}
	if _, err := fmt.Fprintln(in, "go"); err != nil {
		t.Fatal(err)
	}
	// Retry until the usage is stable, so that both libraries read the same values.
	var cpu time.Duration
	var workingSet int64
	var they *stats1.Metrics
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(50 * time.Millisecond) {
		cpuBefore, workingSetBefore, err := group.Usage()
		if err != nil {
			t.Fatal(err)
		}
		if they, err = theirs.Stat(cgroup1.IgnoreNotExist); err != nil {
			t.Fatal(err)
		}
		if cpu, workingSet, err = group.Usage(); err != nil {
			t.Fatal(err)
		}
		if cpu == cpuBefore && cpu > 10*time.Millisecond && workingSet == workingSetBefore {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("the usage keeps changing: %v, %d bytes", cpu, workingSet)
		}
	}
	same(t, "CPU time in ns", uint64(cpu), they.CPU.Usage.Total)
	same(t, "working set", uint64(workingSet), they.Memory.Usage.Usage-they.Memory.TotalInactiveFile)
	same(t, "memory limit", uint64(limits.MemoryBytes), they.Memory.Usage.Limit)
	same(t, "limit of processes", uint64(limits.PIDs), they.Pids.Limit)
}

func same(t *testing.T, what string, ours, theirs uint64) {
	t.Helper()
	if ours != theirs {
		t.Errorf("%s: got %d, containerd reports %d", what, ours, theirs)
	}
}

// This test simulates cgroup v2 with regular files. It compares what muster and containerd's
// cgroups library read and write.
func TestVersion2FilesMatchContainerd(t *testing.T) {
	// The library that writes the limits refuses regular files, except in its mode for tests.
	cgroups.TestMode = true
	t.Cleanup(func() { cgroups.TestMode = false })
	dir := t.TempDir()
	mount := filepath.Join(dir, "cgroup")
	mountinfo := filepath.Join(dir, "mountinfo")
	write := func(path, text string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	write(mountinfo, "41 31 0:38 / "+mount+" rw,relatime shared:7 - cgroup2 cgroup2 rw\n")
	createGroup := func(path string) string {
		t.Helper()
		at := filepath.Join(mount, path)
		if err := os.MkdirAll(at, 0o755); err != nil {
			t.Fatal(err)
		}
		for name, text := range map[string]string{
			"cgroup.controllers": "cpu memory pids", "cgroup.subtree_control": "cpu memory pids",
			"cgroup.procs": "", "cgroup.kill": "", "cgroup.type": "domain",
			"cpu.weight": "100", "cpu.max": "max 100000", "memory.max": "max", "memory.swap.max": "max", "pids.max": "max",
			"cpu.stat":       "usage_usec 1234567\nuser_usec 1000000\nsystem_usec 234567\nnr_periods 9\nnr_throttled 3\nthrottled_usec 250000\n",
			"memory.current": "10485760\n", "memory.stat": "anon 4096\nfile 8192\ninactive_file 4194304\n",
			"memory.events": "low 0\nhigh 0\nmax 7\noom 4\noom_kill 3\noom_group_kill 1\n", "pids.current": "12\n",
			"memory.swap.current": "0\n", "memory.peak": "0\n", "memory.swap.peak": "0\n", "io.stat": "",
		} {
			write(filepath.Join(at, name), text)
		}
		return at
	}
	createGroup("")
	createGroup("/muster")
	createGroup("/muster/8984b5214e72de0e") // the manager names its cgroup after a hash of the DataDir below
	m, err := cgroup.New(cgroup.Config{DataDir: "/var/lib/of a test", Mountinfo: mountinfo})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	pod := m.Pod("uid-1")
	createGroup(strings.TrimPrefix(pod.Unified, mount))
	group := pod.Child("main")
	createGroup(strings.TrimPrefix(group.Unified, mount))
	if err := group.Limit(limits); err != nil {
		t.Fatal(err)
	}
	theirs, err := cgroup2.Load(strings.TrimPrefix(group.Unified, mount), cgroup2.WithMountpoint(mount))
	if err != nil {
		t.Fatal(err)
	}
	they, err := theirs.Stat()
	if err != nil {
		t.Fatal(err)
	}
	cpu, workingSet, err := group.Usage()
	if err != nil {
		t.Fatal(err)
	}
	same(t, "CPU time in µs", uint64(cpu/time.Microsecond), they.CPU.UsageUsec)
	same(t, "working set", uint64(workingSet), they.Memory.Usage-they.Memory.InactiveFile)
	same(t, "memory limit", uint64(limits.MemoryBytes), they.Memory.UsageLimit)
	same(t, "limit of processes", uint64(limits.PIDs), they.Pids.Limit)
	events, err := os.ReadFile(group.OOMFile())
	if want := fmt.Sprintln("oom_kill", they.MemoryEvents.OomKill); err != nil || !strings.Contains(string(events), want) {
		t.Errorf("the OOM file has %q, %v; want %q", events, err, want)
	}

	// Apply the same limits with containerd's cgroup library. It must write the same values to the
	// cgroup files as muster did.
	wrote := map[string]string{}
	files := []string{"cpu.weight", "cpu.max", "memory.max", "memory.swap.max", "pids.max"}
	for _, name := range files {
		b, err := os.ReadFile(filepath.Join(group.Unified, name))
		if err != nil {
			t.Fatal(err)
		}
		wrote[name] = strings.TrimSpace(string(b))
		write(filepath.Join(group.Unified, name), "")
	}
	weight := uint64(cgroup.Weight(cgroup.Shares(limits.CPURequest)))
	memory := limits.MemoryBytes
	swap := int64(0)
	quota := int64(150000)
	period := uint64(100000)
	if err := theirs.Update(&cgroup2.Resources{
		CPU: &cgroup2.CPU{Weight: &weight, Max: cgroup2.NewCPUMax(&quota, &period)}, Memory: &cgroup2.Memory{Max: &memory, Swap: &swap},
		Pids: &cgroup2.Pids{Max: limits.PIDs},
	}); err != nil {
		t.Fatal(err)
	}
	for _, name := range files {
		b, err := os.ReadFile(filepath.Join(group.Unified, name))
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.TrimSpace(string(b)); got != wrote[name] {
			t.Errorf("%s: muster wrote %q, containerd wrote %q", name, wrote[name], got)
		}
	}
}
