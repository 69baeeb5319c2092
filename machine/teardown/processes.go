package teardown

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/dns/daemon"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/wake"
)

// Process is an entry of /proc.
type Process struct {
	ID
	Parent int
	argv   []string
}

// ID identifies a process even if its PID is reused.
type ID struct {
	PID int
	// start is the start time in clock ticks.
	start uint64
}

// IsSupervisor reports whether the process is a pod's supervisor.
func (p Process) IsSupervisor() bool {
	return slices.Contains(p.argv[min(1, len(p.argv)):min(3, len(p.argv))], "pod")
}

// role is the type of a process on a node. Processes are killed in ascending order of role. So the
// agent and its helper processes (the node's guard and the pods' supervisors) die first, and can't
// react to the death of a container.
type role int

const (
	roleNone role = iota
	roleServer
	roleDNS // the DNS server must die before the guard, because the guard reserves its address
	roleGuard
	rolePod // supervisors and container init processes
	roleContainer
)

// listProcesses returns all processes except zombies.
func listProcesses() (all []Process) {
	for _, s := range proc.Stats() {
		if !s.Dead() {
			all = append(all, Process{ID: ID{s.PID, s.StartTime}, Parent: s.PPID, argv: proc.Cmdline(s.PID)})
		}
	}
	return all
}

// dirSet selects servers by their data directories.
type dirSet struct {
	contains func(dataDir string) bool
	// roots lists the paths under which the matching agents and coordinators keep all their files.
	roots []string
}

// singleDir returns a dirSet that matches only the data directory dir.
func singleDir(dir string) dirSet {
	dirs := pathSpellings(dir)
	return dirSet{func(d string) bool { return slices.Contains(dirs, d) }, dirs}
}

// subdirsOf selects the servers whose data directory is directly below dir. This works even if the
// data directory has been deleted.
func subdirsOf(dir string) dirSet {
	dirs := pathSpellings(dir)
	return dirSet{func(d string) bool { return slices.Contains(dirs, filepath.Dir(d)) }, dirs}
}

// role classifies the process by its command line. It returns roleNone if the process is not a
// muster command, or if its data directory is not in the given set.
func (p Process) role(c dirSet) role {
	for i, a := range p.argv {
		if i+1 >= len(p.argv) {
			break
		}
		next := c.contains(filepath.Clean(p.argv[i+1]))
		isPodCommand := a == "pod" || a == "hold" || a == "init" || a == "exec"
		isServerCommand := a == "agent" || a == "coordinator"
		switch {
		case i >= 1 && i <= 2 && next && a == "guard":
			return roleGuard
		case i == 1 && next && a == daemon.Subcommand:
			return roleDNS
		case i >= 1 && i <= 2 && next && isPodCommand:
			return rolePod
		case i == 1 && isServerCommand:
			for j, flag := range p.argv[2:] {
				value, ok := strings.CutPrefix(flag, "--data-dir=")
				if !ok && flag == "--data-dir" && j+3 < len(p.argv) {
					value = p.argv[j+3]
					ok = true
				}
				if ok && c.contains(filepath.Clean(value)) {
					return roleServer
				}
			}
		}
	}
	return roleNone
}

// inPod reports whether the process is part of a pod on one of the servers in c. It checks the
// process's environment variables. Checking the parent is not enough: without PID namespaces, a
// process can detach from its parent, the pod's supervisor.
func (p Process) inPod(c dirSet) bool {
	env, _ := proc.ReadFile(fmt.Sprintf("/proc/%d/environ", p.PID)) // empty if the process has exited or belongs to another user
	for v := range strings.SplitSeq(env, "\x00") {
		// If the container runs from an image, MUSTER_POD_DIR is a path inside the container.
		// MUSTER_SANDBOX then has the host path.
		name, path, _ := strings.Cut(v, "=")
		namesPodDir := name == "MUSTER_POD_DIR" || name == "MUSTER_SANDBOX"
		if namesPodDir && slices.ContainsFunc(c.roots, func(d string) bool { return strings.HasPrefix(path, d+"/") }) {
			return true
		}
	}
	return false
}

// hasLockOpen reports whether the process has opened the lock file of the given data directory.
// Callers use it to verify a PID from a PID file, which may have been written in another PID
// namespace.
func (p Process) hasLockOpen(dir string) bool {
	lock, err := os.Stat(filepath.Join(dir, "lock"))
	if err != nil {
		return false
	}
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", p.PID)) // Glob fails only for an invalid pattern
	return slices.ContainsFunc(files, func(f string) bool {
		open, err := os.Stat(f)
		return err == nil && os.SameFile(lock, open)
	})
}

// pathSpellings returns the different ways to write the path dir: cleaned, absolute, and with
// symlinks resolved.
func pathSpellings(dir string) []string {
	dirs := []string{filepath.Clean(dir)}
	if abs, err := filepath.Abs(dir); err == nil {
		dirs = append(dirs, abs)
	}
	if real, err := filepath.EvalSymlinks(dir); err == nil {
		if real, err = filepath.Abs(real); err == nil {
			dirs = append(dirs, real)
		}
	}
	slices.Sort(dirs)
	return slices.Compact(dirs)
}

// Find returns the processes of the server with this data directory, in the right order for [Kill].
func Find(dataDir string) ([]Process, error) { return findProcesses(singleDir(dataDir), dataDir) }

// FindBelow is like Find, for all servers directly below dir. dataDirs lists the data
// directories of these servers that still exist on disk.
func FindBelow(dir string, dataDirs []string) ([]Process, error) {
	return findProcesses(subdirsOf(dir), dataDirs...)
}

// findProcesses returns the processes of the servers that c selects, including their guards,
// supervisors, containers and all descendants. The result is in the right order for killing them.
// It never includes the calling process.
//
// The parameter holders lists data directories. A process that has locked one of these directories
// also counts as a server.
func findProcesses(c dirSet, holders ...string) ([]Process, error) {
	all := listProcesses()
	// A correct list includes at least this process. So an empty list means that /proc could not be
	// read.
	if len(all) == 0 {
		return nil, errors.New("cannot list the processes in /proc")
	}
	holding := map[int]string{}
	for _, dir := range holders {
		pid, err := datadir.Holder(dir)
		if err != nil && !errors.Is(err, datadir.ErrInUse) {
			return nil, err
		}
		holding[pid] = dir
	}
	roles := map[int]role{}
	parents := map[int]int{}
	for _, p := range all {
		r := p.role(c)
		switch {
		case r != roleNone:
		case holding[p.PID] != "" && p.hasLockOpen(holding[p.PID]):
			r = roleServer
		case p.inPod(c):
			r = roleContainer
		}
		roles[p.PID], parents[p.PID] = r, p.Parent
	}
	var found []Process
	for _, p := range all {
		for up := p.Parent; up > 1 && roles[p.PID] == roleNone; up = parents[up] {
			if roles[up] != roleNone {
				roles[p.PID] = roleContainer
			}
		}
		if roles[p.PID] != roleNone && p.PID != os.Getpid() {
			found = append(found, p)
		}
	}
	slices.SortStableFunc(found, func(a, b Process) int { return int(roles[a.PID] - roles[b.PID]) })
	return found, nil
}

// Signal sends s to the process. It does nothing if the process has exited, even if its PID has
// been reused.
func (p Process) Signal(s unix.Signal) error {
	fd, err := unix.PidfdOpen(p.PID, 0)
	if err != nil {
		return ignoreExited(err)
	}
	defer unix.Close(fd)
	if now, err := proc.ReadStat(p.PID); err != nil || now.Dead() || now.StartTime != p.start {
		return nil
	}
	return ignoreExited(unix.PidfdSendSignal(fd, s, nil, 0))
}

func ignoreExited(err error) error {
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	return err
}

const killTimeout = 10 * time.Second

// Kill calls find and sends SIGKILL to the processes that it returns. It repeats this until find
// returns none, for at most killTimeout. It returns the number of killed processes.
func Kill(ctx context.Context, find func() ([]Process, error)) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	seen := map[ID]bool{}
	for {
		found, err := find()
		if err != nil || len(found) == 0 {
			awaitExit(ctx, seen)
			return len(seen), err
		}
		var left []string
		for _, p := range found {
			seen[p.ID] = true
			left = append(left, strconv.Itoa(p.PID))
			if err := p.Signal(unix.SIGKILL); err != nil {
				return len(seen), fmt.Errorf("kill process %d: %w", p.PID, err)
			}
		}
		if !wake.Sleep(ctx, 5*time.Millisecond) {
			return len(seen), fmt.Errorf("processes %s did not exit: %w", strings.Join(left, ", "), ctx.Err())
		}
	}
}

// awaitExit waits up to 2 s until all threads of the killed processes have exited. This is needed
// because a dying process disappears from the results of Find too early. It loses its command line,
// and can even become a zombie, while its last thread still holds its locks and ports.
func awaitExit(ctx context.Context, killed map[ID]bool) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	exited := func(id ID) bool {
		s, err := proc.ReadStat(id.PID)
		if err != nil || s.StartTime != id.start {
			return true
		}
		return s.Dead()
	}
	for id := range killed {
		for {
			if exited(id) || !wake.Sleep(ctx, 5*time.Millisecond) {
				break
			}
		}
	}
}
