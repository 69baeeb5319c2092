package cgroup

import (
	"os"
	"strings"
	"testing"
)

func TestCapacityIsTheLowestLimitAroundTheAgentAndItsPods(t *testing.T) {
	text, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		t.Skip(err)
	}
	_, own, _ := strings.Cut(string(text), "0::")
	for _, path := range []string{"/", DefaultParent, strings.TrimSpace(own)} {
		tr := newTree(t, "cpu memory pids")
		m, _, _ := tr.pod()
		machineMemory, machinePIDs := m.Capacity()
		if machineMemory < 64<<20 || machineMemory > 1<<50 || machinePIDs < 300 || machinePIDs > 1<<22 {
			t.Fatalf("without limits: %d bytes and %d pids", machineMemory, machinePIDs)
		}
		dir := tr.createGroup(path, "cpu memory pids")
		tr.file(dir, "memory.max", "33554432\n")
		tr.file(dir, "pids.max", "200\n")
		// The pods' own limit must not count, or each restart of the agent would lower the
		// capacity.
		if err := m.LimitPods(Limits{MemoryBytes: 16 << 20, PIDs: 100}); err != nil {
			t.Fatal(err)
		}
		if memory, pids := m.Capacity(); memory != 32<<20 || pids != 200 {
			t.Errorf("with limits on %s: %d bytes and %d pids, want 32 MiB and 200", path, memory, pids)
		}
		if got := tr.text(m.root.Unified, "memory.max") + " " + tr.text(m.root.Unified, "pids.max"); got != "16777216 100" {
			t.Errorf("all pods have the limits %s", got)
		}
	}
}

func TestVersion2KillsWholeGroupsAndCountsHits(t *testing.T) {
	tr := newTree(t, "cpu memory pids")
	_, pod, container := tr.pod()
	if err := container.SetOOMGroup(); err != nil {
		t.Errorf("on a kernel without the file: %v", err)
	}
	tr.file(container.Unified, "memory.oom.group", "0")
	if err := container.SetOOMGroup(); err != nil || tr.text(container.Unified, "memory.oom.group") != "1" {
		t.Errorf("memory.oom.group is %s, %v; want 1", tr.text(container.Unified, "memory.oom.group"), err)
	}
	tr.file(pod.Unified, "pids.events", "max 5\n")
	if kills, forks, unknown := container.OOMKills(), pod.RefusedForks(), container.RefusedForks(); kills != 3 || forks != 5 || unknown != 0 {
		t.Errorf("got %d, %d and %d; want 3, 5 and 0", kills, forks, unknown)
	}
}
