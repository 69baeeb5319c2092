package datadir

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func TestMachineFindsDataDirectories(t *testing.T) {
	parent, elsewhere := t.TempDir(), t.TempDir()
	own := filepath.Join(parent, "agent")
	sibling, running, other := filepath.Join(parent, "coordinator"), filepath.Join(elsewhere, "store"), filepath.Join(parent, "other")
	for dir, kind := range map[string]Kind{own: Agent, sibling: Coordinator, running: Coordinator} {
		d, err := Lock(dir, kind, "")
		if err != nil {
			t.Fatal(err)
		}
		if err := d.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Mkdir(other, 0o755); err != nil {
		t.Fatal(err)
	}
	// Fake a server with a process that has the command line "sh coordinator" and keeps the lock
	// file open.
	if err := os.WriteFile(filepath.Join(elsewhere, "coordinator"), []byte("exec 9<store/lock; echo; read x"), 0o600); err != nil {
		t.Fatal(err)
	}
	server := exec.Command("sh", "coordinator")
	server.Dir = elsewhere
	in, err := server.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := server.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := out.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	m := Machine{Own: own}
	for _, when := range []string{"while they run", "after their end"} {
		got := m.Dirs()
		for _, dir := range []string{own, sibling, running, defaultRoot} {
			if !slices.Contains(got, dir) {
				t.Errorf("%s: %q lacks %s", when, got, dir)
			}
		}
		if slices.Contains(got, other) {
			t.Errorf("%s: %q has %s, which is no data directory", when, got, other)
		}
		if m.Stopped(running) != (when == "after their end") || !m.Stopped(sibling) || m.Stopped(own) || m.Stopped(other) {
			t.Errorf("%s: the running servers are %q", when, m.running)
		}
		in.Close()
		_ = server.Wait() // the script's "read" command fails when stdin is closed
		m.scanned = time.Time{}
	}
	if err := os.Remove(filepath.Join(running, markerFile)); err != nil {
		t.Fatal(err)
	}
	if got := m.Dirs(); slices.Contains(got, running) {
		t.Errorf("%q has %s, which is no longer a data directory", got, running)
	}
}
