package cgroup

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/opencontainers/cgroups"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/sys/proc"
)

func TestSharesWeightAndQuotaMatchKubernetes(t *testing.T) {
	for _, c := range []struct{ milli, shares, weight, quota int64 }{
		{0, 2, 1, 1000},
		{1, 2, 1, 1000},
		{2, 2, 1, 1000},
		{9, 9, 1, 1000},
		{10, 10, 1, 1000},
		{11, 11, 1, 1100},
		{100, 102, 4, 10_000},
		{500, 512, 20, 50_000},
		{1000, 1024, 39, 100_000},
		{2500, 2560, 98, 250_000},
		{256_000, 262_144, 10_000, 25_600_000},
		{1_000_000, 262_144, 10_000, 100_000_000},
	} {
		if got := Shares(c.milli); got != c.shares {
			t.Errorf("Shares(%d) = %d, want %d", c.milli, got, c.shares)
		}
		if got := Weight(c.shares); got != c.weight {
			t.Errorf("Weight(%d) = %d, want %d", c.shares, got, c.weight)
		}
		if got := quota(c.milli); got != c.quota {
			t.Errorf("quota(%d) = %d, want %d", c.milli, got, c.quota)
		}
	}
}

func TestSharesWeightAndQuotaStayInTheKernelsBounds(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		milli := rapid.Int64Range(0, math.MaxInt64).Draw(t, "milliCPU")
		shares := Shares(milli)
		if w, q := Weight(shares), quota(milli); shares < 2 || shares > 262144 || w < 1 || w > 10000 || q < 1000 {
			t.Errorf("%d gives shares %d, weight %d, quota %d", milli, shares, w, q)
		}
	})
}

// tree simulates a cgroup v2 mount with regular files. The kernel does not create the control files
// here, so a test must call createGroup before it uses a group.
type tree struct {
	t     *testing.T
	mount string
	cfg   Config
}

const dataDir = "/var/lib/of a test"

func newTree(t *testing.T, offered string) tree {
	t.Helper()
	// Without this mode, the library refuses files that are not on a cgroup file system.
	cgroups.TestMode = true
	t.Cleanup(func() { cgroups.TestMode = false })
	dir := t.TempDir()
	tr := tree{t, filepath.Join(dir, "sys fs"), Config{DataDir: dataDir, Mountinfo: filepath.Join(dir, "mountinfo")}}
	tr.file(dir, "mountinfo", "23 1 0:1 / / rw - ext4 /dev/x rw\nnonsense\n"+
		fmt.Sprintf("41 31 0:38 / %s rw,relatime shared:7 - cgroup2 cgroup2 rw\n", strings.ReplaceAll(tr.mount, " ", `\040`)))
	tr.createGroup("", offered)
	return tr
}

func (tr tree) file(dir, name, text string) {
	tr.t.Helper()
	if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
		tr.t.Fatal(err)
	}
}

// createGroup creates a group's directory with the files that the kernel would provide.
func (tr tree) createGroup(path, offered string) string {
	tr.t.Helper()
	dir := filepath.Join(tr.mount, path)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		tr.t.Fatal(err)
	}
	for name, text := range map[string]string{
		"cgroup.controllers": offered, "cgroup.subtree_control": "", "cgroup.procs": "", "cgroup.kill": "",
		"cpu.weight": "100", "cpu.max": "max 100000", "memory.max": "max", "memory.swap.max": "max", "pids.max": "max",
		"cpu.stat":       "usage_usec 1234567\nuser_usec 1000000\nsystem_usec 234567\nnr_periods 9\nnr_throttled 3\nthrottled_usec 250000\n",
		"memory.current": "10485760\n", "memory.stat": "anon 4096\ninactive_file_not 1\nfile 8192\ninactive_file 4194304\n",
		"memory.events": "low 0\nhigh 0\nmax 7\noom 4\noom_kill 3\noom_group_kill 1\n", "pids.current": "12\n",
	} {
		tr.file(dir, name, text)
	}
	return dir
}

func (tr tree) text(dir, name string) string {
	tr.t.Helper()
	text, err := os.ReadFile(filepath.Join(dir, name))
	if err != nil {
		tr.t.Fatal(err)
	}
	return strings.TrimSpace(string(text))
}

// root is the cgroup for dataDir. The name must never change, or an upgraded agent would not find
// its groups.
const root = DefaultParent + "/8984b5214e72de0e"

func (tr tree) pod() (m *Manager, pod, container Group) {
	tr.t.Helper()
	const offered = "cpuset cpu io memory hugetlb pids"
	tr.createGroup("/muster", offered)
	tr.createGroup(root, offered)
	tr.createGroup(root+"/u1-7", offered)
	tr.createGroup(root+"/u1-7/main", offered)
	m, err := New(tr.cfg)
	if err != nil {
		tr.t.Fatal(err)
	}
	pod, err = m.MakePod(PodName("u1", 7), Limits{PIDs: 100})
	if err != nil {
		tr.t.Fatal(err)
	}
	container, err = pod.MakeChild("main", Limits{MilliCPU: 250, CPURequest: 100, MemoryBytes: 64 << 20, PIDs: 50})
	if err != nil {
		tr.t.Fatal(err)
	}
	return m, pod, container
}

func TestVersion2WritesItsLimits(t *testing.T) {
	tr := newTree(t, "cpuset cpu io memory hugetlb pids")
	m, pod, container := tr.pod()
	for _, c := range m.Controllers() {
		if c.Version != 2 || c.Reason != "" {
			t.Errorf("%+v, want version 2", c)
		}
	}
	if got, want := pod.ProcsFiles(), []string{filepath.Join(tr.mount, root, "u1-7/cgroup.procs")}; !cmp.Equal(got, want) {
		t.Errorf("ProcsFiles %+v, want %+v", got, want)
	}
	for _, dir := range []string{tr.mount, filepath.Dir(filepath.Dir(pod.Unified)), filepath.Dir(pod.Unified), pod.Unified} {
		if got := tr.text(dir, "cgroup.subtree_control"); !slices.Contains([]string{"+cpu", "+memory", "+pids"}, got) {
			t.Errorf("%s enables %q for its children", dir, got)
		}
	}
	if got := tr.text(container.Unified, "cgroup.subtree_control"); got != "" {
		t.Errorf("a container's cgroup enables %q for its children, so no process can join it", got)
	}
	files := func() map[string]string {
		got := map[string]string{}
		for _, name := range []string{"cpu.weight", "cpu.max", "memory.max", "memory.swap.max", "pids.max"} {
			got[name] = tr.text(container.Unified, name)
		}
		return got
	}
	if diff := cmp.Diff(map[string]string{"cpu.weight": "4", "cpu.max": "25000 100000", "memory.max": "67108864",
		"memory.swap.max": "0", "pids.max": "50"}, files()); diff != "" {
		t.Errorf("limits -want +got:\n%s", diff)
	}
	if err := container.Limit(Limits{}); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(map[string]string{"cpu.weight": "1", "cpu.max": "max 100000", "memory.max": "max",
		"memory.swap.max": "max", "pids.max": "max"}, files()); diff != "" {
		t.Errorf("without limits -want +got:\n%s", diff)
	}
	if err := container.Limit(Limits{MilliCPU: 500}); err != nil || tr.text(container.Unified, "cpu.weight") != "20" {
		t.Errorf("a limit without a request has weight %s, %v; want 20", tr.text(container.Unified, "cpu.weight"), err)
	}
}

// A kernel without swap accounting has no memory.memsw files. With cgroup v1,
// opencontainers/cgroups v0.1.2 fails there if it is given a swap limit (setMemoryAndSwap in
// fs/memory.go). With cgroup v2, it ignores the missing file.
func TestVersion1LimitsSwapOnlyIfTheKernelAccountsForIt(t *testing.T) {
	const swapFile = "memory.memsw.limit_in_bytes"
	for _, hasSwapFile := range []bool{true, false} {
		tr := newTree(t, "")
		dir := t.TempDir()
		tr.file(dir, "memory.limit_in_bytes", "9223372036854771712")
		if hasSwapFile {
			tr.file(dir, swapFile, "9223372036854771712")
		}
		g := Group{Dirs: map[string]string{Memory: dir}}
		if err := g.Limit(Limits{MemoryBytes: 64 << 20}); err != nil {
			t.Fatal(err)
		}
		if got := tr.text(dir, "memory.limit_in_bytes"); got != "67108864" {
			t.Errorf("the memory limit is %s, want 67108864", got)
		}
		// In its test mode, the library creates a missing file instead of failing.
		want := ""
		if hasSwapFile {
			want = "67108864"
		}
		if got, _ := os.ReadFile(filepath.Join(dir, swapFile)); string(got) != want {
			t.Errorf("with swap accounting %v, %s has %q, want %q", hasSwapFile, swapFile, got, want)
		}
	}
}

func TestVersion2LimitsMemoryWithoutSwapAccounting(t *testing.T) {
	tr := newTree(t, "cpu memory pids")
	_, _, container := tr.pod()
	// In its test mode, the library creates a missing file. A link into a missing directory gives
	// the error of a real kernel instead.
	swapFile := filepath.Join(container.Unified, "memory.swap.max")
	if err := errors.Join(os.Remove(swapFile), os.Symlink("missing/file", swapFile)); err != nil {
		t.Fatal(err)
	}
	for bytes, want := range map[int64]string{32 << 20: "33554432", 0: "max"} {
		if err := container.Limit(Limits{MemoryBytes: bytes}); err != nil {
			t.Fatal(err)
		}
		if got := tr.text(container.Unified, "memory.max"); got != want {
			t.Errorf("memory.max has %s, want %s", got, want)
		}
	}
}

func TestVersion2UsageMatchesKubelet(t *testing.T) {
	_, _, container := newTree(t, "cpuset cpu io memory hugetlb pids").pod()
	if cpu, memory, err := container.Usage(); err != nil || cpu != 1234567000 || memory != 10485760-4194304 {
		t.Errorf("usage %v, %d bytes, %v", cpu, memory, err)
	}
	if kills, err := oomKills(container); err != nil || kills != 3 {
		t.Errorf("OOM kills %d, %v; want 3", kills, err)
	}
}

func TestMalformedUsageFileIsAnError(t *testing.T) {
	tr := newTree(t, "cpuset cpu io memory hugetlb pids")
	_, _, container := tr.pod()
	for name, text := range map[string]string{"cpu.stat": "user_usec 1\n", "memory.current": "many", "memory.stat": ""} {
		before := tr.text(container.Unified, name)
		tr.file(container.Unified, name, text)
		if cpu, _, err := container.Usage(); err == nil || !strings.Contains(err.Error(), name) || cpu != -1 {
			t.Errorf("%s of %q gives %+v, %v", name, text, cpu, err)
		}
		tr.file(container.Unified, name, before)
	}
}

func TestErrorNamesMissingController(t *testing.T) {
	tr := newTree(t, "hugetlb pids")
	for _, path := range []string{"/muster", root, root + "/u1-7"} {
		tr.createGroup(path, "")
	}
	m, err := New(tr.cfg)
	if err != nil {
		t.Fatal(err)
	}
	for c, want := range map[string]string{CPU: "does not offer the controller cpu", Memory: "does not offer the controller memory",
		PIDs: "", CPUAcct: "", Freezer: ""} {
		got := m.Available(c)
		if (got == nil) != (want == "") || got != nil && (!errors.Is(got, ErrUnavailable) || !strings.Contains(got.Error(), want)) {
			t.Errorf("%s: %v, want %q", c, got, want)
		}
	}
	for limits, want := range map[Limits]string{
		{MilliCPU: 1}: "a CPU limit needs the cgroup controller cpu", {MemoryBytes: 1}: "a memory limit needs the cgroup controller memory",
		{PIDs: -1}: "a limit of processes of -1 is negative",
	} {
		if _, err := m.MakePod("u1-7", limits); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", limits, err, want)
		}
	}
	g, err := m.MakePod("u1-7", Limits{PIDs: 3, CPURequest: 100})
	if err != nil {
		t.Fatal(err)
	}
	if cpu, memory, err := g.Usage(); err != nil || memory != -1 || cpu < 0 {
		t.Errorf("usage %v, %d bytes, %v; want only CPU time", cpu, memory, err)
	}
	if file := g.OOMFile(); file != "" {
		t.Errorf("OOMFile %q, want none", file)
	}
}

func TestMakePodFailsWithoutCgroups(t *testing.T) {
	m, err := New(Config{DataDir: dataDir, Mountinfo: os.DevNull})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := m.MakePod("u1-7", Limits{}); !errors.Is(err, ErrUnavailable) ||
		!strings.Contains(err.Error(), "no freezer cgroups are mounted") {
		t.Errorf("MakePod: %v", err)
	}
	if names, err := m.List(); err != nil || len(names) != 0 {
		t.Errorf("List: %v, %v", names, err)
	}
}

func TestHierarchiesParsesMountinfo(t *testing.T) {
	const info = `32 31 0:29 / /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct
33 31 0:29 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory
34 31 0:29 / /var/jail/memory rw - cgroup cgroup rw,memory
37 31 0:37 / /sys/fs/cgroup/systemd rw shared:4 master:1 - cgroup cgroup rw,xattr,name=systemd
38 31 0:30 / /sys/fs/cgroup/pids rw - cgroup cgroup rw,pids
39 31 0:31 / /sys/fs/cgroup/pids/new rw - cgroup cgroup rw,pids
41 31 0:38 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw
`
	dir := t.TempDir()
	tree{t: t}.file(dir, "mountinfo", info)
	mounts, err := proc.ReadMounts(filepath.Join(dir, "mountinfo"))
	if err != nil {
		t.Fatal(err)
	}
	v1, v2 := hierarchies(mounts)
	if diff := cmp.Diff(map[string]string{"cpu": "/sys/fs/cgroup/cpu,cpuacct", "cpuacct": "/sys/fs/cgroup/cpu,cpuacct",
		"memory": "/sys/fs/cgroup/memory", "pids": "/sys/fs/cgroup/pids/new"}, v1); diff != "" || v2 != "/sys/fs/cgroup/unified" {
		t.Errorf("version 2 at %q, version 1 -want +got:\n%s", v2, diff)
	}
	both := Group{Dirs: map[string]string{CPU: "/a", CPUAcct: "/a", Memory: "/b"}, Unified: "/c"}
	if diff := cmp.Diff([]string{"/a/cgroup.procs", "/b/cgroup.procs", "/c/cgroup.procs"}, both.ProcsFiles()); diff != "" {
		t.Errorf("ProcsFiles of a hybrid -want +got:\n%s", diff)
	}
}

func TestDataDirectoriesHaveDistinctRoots(t *testing.T) {
	seen := map[string]string{}
	for _, dir := range []string{"/var/lib/muster/a", "/var/lib/muster/b", "/var/lib/muster/a/b"} {
		tr := newTree(t, "")
		tr.cfg.DataDir = dir
		m, err := New(tr.cfg)
		if err != nil {
			t.Fatal(err)
		}
		own, _ := filepath.Rel(tr.mount, m.root.Unified)
		if other := seen[own]; other != "" {
			t.Errorf("%s and %s share %s", dir, other, own)
		}
		seen[own] = dir
		tr.cfg.DataDir = dir + "/"
		if again, err := New(tr.cfg); err != nil || again.root.Unified != m.root.Unified {
			t.Errorf("%s/ and %s have different roots, %v", dir, dir, err)
		}
	}
}

func TestInvalidNamesAreRejected(t *testing.T) {
	_, pod, _ := newTree(t, "cpuset cpu io memory hugetlb pids").pod()
	for _, name := range []string{"", ".", "..", "a/b", "a\nb", strings.Repeat("x", 256)} {
		if _, err := pod.MakeChild(name, Limits{}); err == nil || !strings.Contains(err.Error(), "invalid name") {
			t.Errorf("%q: %v", name, err)
		}
	}
	for _, cfg := range []Config{
		{DataDir: "rel"}, {}, {DataDir: "/d", Parent: "rel"}, {DataDir: "/d", Parent: "/a/../.."}, {DataDir: "/d", Parent: "/"},
	} {
		if _, err := New(cfg); err == nil {
			t.Errorf("%+v was accepted", cfg)
		}
	}
}

func TestAvailableReportsMissingMount(t *testing.T) {
	tr := newTree(t, "cpu")
	if err := os.RemoveAll(tr.mount); err != nil {
		t.Fatal(err)
	}
	m, err := New(tr.cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := m.Available(CPU); !errors.Is(err, ErrUnavailable) || !strings.Contains(err.Error(), "no such file") {
		t.Errorf("a mount that is hidden: %v", err)
	}
}

func oomKills(g Group) (int64, error) {
	return readInt(filepath.Dir(g.OOMFile()), filepath.Base(g.OOMFile()), "oom_kill")
}
