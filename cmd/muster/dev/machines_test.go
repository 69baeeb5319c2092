package dev

import (
	"io"
	"os/exec"
	"testing"
	"time"
)

func TestRestartExitedSkipsKilledAgents(t *testing.T) {
	program, err := exec.LookPath("true")
	if err != nil {
		t.Skip(err)
	}
	m, err := NewMachines(Config{Program: program, Dir: t.TempDir(), Nodes: 2}, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	m.drained.Go(func() {
		for range m.cluster.exited {
		}
	})
	for _, node := range []string{"node-1", "node-2"} {
		if err := m.Boot(node); err != nil {
			t.Fatal(err)
		}
	}
	for _, p := range m.cluster.children {
		<-p.done
	}
	if err := m.Kill(t.Context(), "node-2", nil); err == nil { // the agent has already exited
		t.Error("Kill succeeded for a node without processes")
	}
	restart := func(after time.Duration) int {
		for node, a := range m.agents {
			a.startedAt = a.startedAt.Add(-after)
			m.agents[node] = a
		}
		if err := m.RestartExited(); err != nil {
			t.Fatal(err)
		}
		return len(m.cluster.children)
	}
	if n := restart(0); n != 2 && time.Since(m.agents["node-1"].startedAt) < restartAfter {
		t.Errorf("%d agents immediately after the kill, want 2", n)
	}
	if n := restart(restartAfter); n != 3 {
		t.Errorf("%d agents later, want 3", n)
	}
	if err := m.Stop(t.Context()); err != nil {
		t.Error(err)
	}
}
