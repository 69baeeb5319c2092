package datadir

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

// defaultRoot is where docs/operations.md has the data of all servers.
const defaultRoot = "/var/lib/muster"

// scanInterval limits how often the machine's processes are searched for servers.
const scanInterval = 10 * time.Second

// Machine knows where the servers of this machine keep their data. It may be used from any goroutine.
type Machine struct {
	// Own is the caller's data directory, an absolute path.
	Own string

	mu      sync.Mutex
	scanned time.Time
	known   []string
}

// Dirs returns the caller's data directory, /var/lib/muster, the data directories in both's surroundings, and those of servers that run,
// or ran when it looked before. Not all of them need to exist.
func (m *Machine) Dirs() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.scanned) < scanInterval {
		return m.known
	}
	m.scanned = time.Now()
	found := append(slices.Clone(m.known), m.Own, defaultRoot)
	for _, parent := range []string{filepath.Dir(m.Own), defaultRoot} {
		marks, _ := filepath.Glob(filepath.Join(parent, "*", markerFile))
		for _, mark := range marks {
			found = append(found, filepath.Dir(mark))
		}
	}
	found = append(found, lockedDirs()...)
	slices.Sort(found)
	m.known = slices.Compact(found)
	return m.known
}

// lockedDirs finds the data directories that running servers hold, by their locks. A process of a container is no server, whatever its
// command line says: it has a PID namespace of its own.
func lockedDirs() (dirs []string) {
	own, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		return nil
	}
	processes, _ := filepath.Glob("/proc/[0-9]*")
	for _, p := range processes {
		argv, err := os.ReadFile(filepath.Join(p, "cmdline"))
		if err != nil {
			continue
		}
		_, argv, _ = bytes.Cut(argv, []byte{0})
		command, _, _ := bytes.Cut(argv, []byte{0})
		if c := Kind(command); c != Coordinator && c != Agent {
			continue
		}
		if namespace, err := os.Readlink(filepath.Join(p, "ns/pid")); err != nil || namespace != own {
			continue
		}
		files, _ := filepath.Glob(filepath.Join(p, "fd", "*"))
		for _, f := range files {
			if path, err := os.Readlink(f); err == nil && filepath.Base(path) == "lock" && Is(filepath.Dir(path)) {
				dirs = append(dirs, filepath.Dir(path))
			}
		}
	}
	return dirs
}

// Is reports whether a directory has a server's data.
func Is(dir string) bool {
	_, err := os.Lstat(filepath.Join(dir, markerFile))
	return err == nil
}
