package main

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/machine/devcluster"
)

func TestRestartExitedSkipsKilledAndNewAgents(t *testing.T) {
	var log strings.Builder
	m, err := newMachines(devcluster.Config{Program: "true", Dir: t.TempDir(), Nodes: 3}, nil, &log)
	if err != nil {
		t.Fatal(err)
	}
	// No agent runs. node-1 has crashed, node-2 is killed, and node-3 is too new for a restart.
	m.started = map[string]time.Time{"node-1": {}, "node-2": {}, "node-3": time.Now().Add(time.Hour)}
	if err := m.Kill(t.Context(), "node-2", nil); err == nil {
		t.Error("Kill succeeded for a node without processes")
	}
	if err := errors.Join(m.RestartExited(), m.Stop(t.Context())); err != nil {
		t.Fatal(err)
	}
	if log.String() != "node-1 has exited; restarting it\n" || m.started["node-1"].IsZero() {
		t.Errorf("the log is %q, and the starts are %v; want a restart of node-1", &log, m.started)
	}
}
