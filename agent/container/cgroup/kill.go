package cgroup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/cgroups"
	"golang.org/x/sys/unix"
)

// Processes returns the sorted PIDs of the live processes in the group and its descendants.
// Processes outside this PID namespace appear as 0.
func (g Group) Processes() ([]int, error) {
	var all []int
	for _, dir := range g.uniqueDirs() {
		pids, err := cgroups.GetAllPids(dir)
		if err != nil && !isGone(err) {
			return nil, fmt.Errorf("read processes of cgroup: %w", err)
		}
		all = append(all, pids...)
	}
	slices.Sort(all)
	return slices.Compact(all), nil
}

// Kill kills all processes in the group and its descendants, including those that fork during the
// call. It fails with ErrBusy if any remain after the timeout.
func (g Group) Kill(timeout time.Duration) error {
	end := time.Now().Add(timeout)
	for round := 0; ; round++ {
		left, err := g.Processes()
		if err != nil || len(left) == 0 {
			return err
		}
		if round > 0 && time.Now().After(end) {
			return fmt.Errorf("kill cgroup: %d processes are %w after %v", len(left), ErrBusy, timeout)
		}
		if err := g.killOnce(round, left, end); err != nil {
			return fmt.Errorf("kill cgroup: %w", err)
		}
		time.Sleep(min(time.Millisecond<<min(round, 5), max(time.Until(end), 0)))
	}
}

// killOnce sends SIGKILL to all processes of the cgroup. Kill calls it repeatedly. The first four
// calls use the v2 file cgroup.kill. In later calls, or if that file is missing, killOnce freezes
// the cgroup and kills each process individually.
// Freezing prevents forks and PID reuse.
func (g Group) killOnce(round int, left []int, end time.Time) error {
	if slices.Contains(left, os.Getpid()) {
		return errors.New("the agent itself is in the cgroup")
	}
	if g.Unified != "" && round < 4 {
		// cgroup.kill requires Linux 5.14.
		if err := write(g.Unified, "cgroup.kill", "1"); err == nil {
			return nil
		} else if !isGone(err) {
			return err
		}
	}
	thaw := g.freeze(end)
	pids, err := g.Processes()
	for _, pid := range pids {
		if pid > 0 && pid != os.Getpid() {
			if killed := unix.Kill(pid, unix.SIGKILL); killed != nil && !errors.Is(killed, unix.ESRCH) {
				err = errors.Join(err, fmt.Errorf("process %d: %w", pid, killed))
			}
		}
	}
	return errors.Join(err, thaw())
}

// freeze suspends the group's processes until the returned function is called. It waits at most 100
// ms for the processes to stop, because a process in an uninterruptible system call cannot be
// frozen.
func (g Group) freeze(end time.Time) (thaw func() error) {
	dir := g.Dirs[Freezer]
	file := "freezer.state"
	on := "FROZEN"
	off := "THAWED"
	frozen := func() bool {
		text, err := os.ReadFile(filepath.Join(dir, file))
		return err != nil || strings.TrimSpace(string(text)) == on
	}
	if dir == g.Unified {
		file = "cgroup.freeze"
		on = "1"
		off = "0"
		frozen = func() bool {
			n, err := readInt(dir, "cgroup.events", "frozen")
			return err != nil || n == 1
		}
	}
	if dir == "" || write(dir, file, on) != nil {
		return func() error { return nil }
	}
	for range 100 {
		if frozen() || time.Now().After(end) {
			break
		}
		time.Sleep(time.Millisecond)
	}
	return func() error {
		if err := write(dir, file, off); !isGone(err) {
			return err
		}
		return nil
	}
}

// Remove removes the group and its descendants. It retries while they are in use, and fails with
// ErrBusy after the timeout. It returns nil if the group does not exist.
func (g Group) Remove(timeout time.Duration) error {
	end := time.Now().Add(timeout)
	for wait := time.Millisecond; ; wait = min(2*wait, 50*time.Millisecond) {
		busy := ""
		for _, dir := range g.uniqueDirs() {
			if err := remove(dir); errors.Is(err, unix.EBUSY) {
				busy = dir
			} else if err != nil {
				return fmt.Errorf("remove cgroup %s: %w", dir, err)
			}
		}
		if busy == "" {
			return nil
		}
		if !time.Now().Before(end) {
			return fmt.Errorf("remove cgroup: %s is %w after %v", busy, ErrBusy, timeout)
		}
		time.Sleep(min(wait, max(time.Until(end), 0)))
	}
}

func remove(dir string) error {
	// Fast path: a group without children can be removed directly.
	if unix.Rmdir(dir) == nil {
		return nil
	}
	children, err := childNames(dir)
	for _, name := range children {
		err = errors.Join(err, remove(filepath.Join(dir, name)))
	}
	if err != nil {
		return err
	}
	if err := unix.Rmdir(dir); !isGone(err) {
		return err
	}
	return nil
}
