package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/sys/proc"
)

// defaultRoot is the parent of the data directories in a standard installation. See
// docs/reference/operations.md.
const defaultRoot = "/var/lib/muster"

// scanInterval is how long Machine.Dirs caches its result.
const scanInterval = 10 * time.Second

// Machine finds the data directories of all servers on this machine. It is safe for concurrent use.
type Machine struct {
	// Own is the caller's data directory, an absolute path.
	Own string

	mu      sync.Mutex
	scanned time.Time
	known   []string
	running []string
}

// Dirs returns these directories:
//   - the caller's data directory (m.Own), and the other data directories with the same parent
//   - /var/lib/muster, and the data directories in it
//   - the data directories of running servers
//
// The result also includes the directories that earlier calls found, until their muster.json is
// gone. Some paths may not exist.
func (m *Machine) Dirs() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.scanned) < scanInterval {
		return m.known
	}
	m.scanned = time.Now()
	m.running = append(lockedDirs(), m.Own)
	found := append(slices.DeleteFunc(slices.Clone(m.known), func(dir string) bool { return !Is(dir) }), defaultRoot)
	for _, parent := range []string{filepath.Dir(m.Own), defaultRoot} {
		marks, _ := filepath.Glob(filepath.Join(parent, "*", markerFile))
		for _, mark := range marks {
			found = append(found, filepath.Dir(mark))
		}
	}
	found = append(found, m.running...)
	slices.Sort(found)
	m.known = slices.Compact(found)
	return m.known
}

// Stopped reports whether dir is a data directory whose server was not running when Dirs last
// scanned the machine.
func (m *Machine) Stopped(dir string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return Is(dir) && !slices.Contains(m.running, dir)
}

// lockedDirs returns the data directories of running agents and coordinators. It finds them by
// looking for open lock files in /proc. It skips processes in other PID namespaces, so that a
// container cannot pretend to be a muster server.
func lockedDirs() (dirs []string) {
	own, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		return nil
	}
	for _, pid := range proc.PIDs() {
		argv := proc.Cmdline(pid)
		if len(argv) < 2 {
			continue
		}
		if kind := Kind(argv[1]); kind != Coordinator && kind != Agent {
			continue
		}
		p := fmt.Sprint("/proc/", pid)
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

// Is reports whether dir is a data directory.
func Is(dir string) bool {
	_, err := os.Lstat(filepath.Join(dir, markerFile))
	return err == nil
}
