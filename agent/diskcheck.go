package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// checkInterval is the time between two checks of the data directory. recheckInterval replaces it while the directory has a problem.
	checkInterval, recheckInterval = 30 * time.Second, 5 * time.Second
	// minFree is the number of free bytes that a pod needs to start and write its first logs. minInodes is the number of
	// free inodes for that. After a shortage, twice these amounts must be free before pods can start again. This keeps
	// the node from switching back and forth between full and usable.
	minFree, minInodes = 16 << 20, 256
)

// diskCheck monitors whether the data directory is writable and has enough space to start a pod.
type diskCheck struct {
	dir       string
	log       *slog.Logger
	event     func(warning bool, reason, message string)
	requested chan struct{} // triggers an early check
	changed   chan struct{} // notified when the result of Problem changes

	mu      sync.Mutex
	problem string
}

func newDiskCheck(dir string, changed chan struct{}, event func(warning bool, reason, message string), log *slog.Logger) *diskCheck {
	r := &diskCheck{dir: dir, log: log, event: event, requested: make(chan struct{}, 1), changed: changed}
	r.check()
	return r
}

// Problem returns the reason why no pod can start, or "" if the directory is usable.
func (r *diskCheck) Problem() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.problem
}

// space returns the size and the free space of the file system. After an error, all values are 0. The method check reports such errors.
func (r *diskCheck) space() datadir.Space {
	space, _ := datadir.SpaceOf(r.dir)
	return space
}

// request triggers a check without blocking. It is called when a pod fails to start.
func (r *diskCheck) request() { wake.Notify(r.requested) }

// Run checks the directory periodically and on request, until ctx ends.
func (r *diskCheck) Run(ctx context.Context) error {
	for {
		pause := checkInterval
		if r.Problem() != "" {
			pause = recheckInterval
		}
		if !wake.WaitAtMost(ctx, r.requested, pause) {
			return nil
		}
		r.check()
		if !wake.Sleep(ctx, time.Second) { // check at most once per second, even if many pods fail to start
			return nil
		}
	}
}

func (r *diskCheck) check() {
	was := r.Problem()
	err := checkDataDir(r.dir, was != "")
	why := describeProblem(err)
	if why == was {
		return
	}
	r.mu.Lock()
	r.problem = why
	r.mu.Unlock()
	if why != "" {
		r.log.Error("no pod can start on this node", "reason", why, "path", r.dir, "err", err)
		r.event(true, "NodeHasDiskPressure", "The node can't start pods, and running pods may lose writes and log lines: "+why)
	} else {
		r.log.Info("pods can start on this node again")
		r.event(false, "NodeHasNoDiskPressure", "The node can start pods again")
	}
	wake.Notify(r.changed)
}

// checkDataDir verifies that a small file can be written and synced in dir, and that enough space is left.
func checkDataDir(dir string, recovering bool) error {
	f, err := os.CreateTemp(dir, ".room-")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	defer f.Close()
	// The disk may have been unmounted, or dir may have been deleted and recreated.
	if !datadir.Is(dir) {
		return fmt.Errorf("%s is no longer the agent's data directory: %w", dir, fs.ErrNotExist)
	}
	if _, err := f.Write(make([]byte, 4096)); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return err
	}
	space, err := datadir.SpaceOf(dir)
	if err != nil {
		return err
	}
	return checkSpace(space, recovering)
}

// checkSpace fails with ENOSPC if too few bytes or inodes are free. It skips the inode check if the file system does not count inodes.
func checkSpace(s datadir.Space, recovering bool) error {
	times := uint64(1)
	if recovering {
		times = 2
	}
	if free := uint64(s.FreeBytes); free < times*minFree {
		return fmt.Errorf("%d MiB are free: %w", free>>20, syscall.ENOSPC)
	}
	if s.Inodes > 0 && s.FreeInodes < times*minInodes {
		return fmt.Errorf("%d inodes are free: %w", s.FreeInodes, syscall.ENOSPC)
	}
	return nil
}

// describeProblem turns an error into a fixed message. The message is part of the node info that the agent
// sends to the coordinator, so it must not change with every check.
func describeProblem(err error) string {
	switch {
	case err == nil:
		return ""
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return "no space left on its data directory"
	case errors.Is(err, syscall.EROFS):
		return "its data directory is read-only"
	case errors.Is(err, fs.ErrNotExist):
		return "its data directory is missing"
	}
	return "its data directory can't be written"
}
