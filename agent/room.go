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

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// checkInterval is how often the data directory is checked, recheckInterval how often while no pod can start.
	checkInterval, recheckInterval = 30 * time.Second, 5 * time.Second
	// minFree and minInodes are what a pod's start needs of the data directory, with some more for its first logs. Once there was less,
	// pods start again only with twice as much, so that the state does not change with every file.
	minFree, minInodes = 16 << 20, 256
)

// diskCheck knows whether the data directory has what a pod's start needs.
type diskCheck struct {
	dir       string
	log       *slog.Logger
	requested chan struct{} // holds one: a pod did not start
	changed   chan struct{} // holds one

	mu      sync.Mutex
	problem string
}

func newDiskCheck(dir string, changed chan struct{}, log *slog.Logger) *diskCheck {
	r := &diskCheck{dir: dir, log: log, requested: make(chan struct{}, 1), changed: changed}
	r.check()
	return r
}

// Problem says why no pod can start; empty when pods can.
func (r *diskCheck) Problem() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.problem
}

// request asks for a check now. It does not block.
func (r *diskCheck) request() { wake.Notify(r.requested) }

// Run checks the directory now and then, until ctx ends.
func (r *diskCheck) Run(ctx context.Context) error {
	for {
		pause := checkInterval
		if r.Problem() != "" {
			pause = recheckInterval
		}
		select {
		case <-ctx.Done():
			return nil
		case <-r.requested:
		case <-time.After(pause):
		}
		r.check()
		if !wake.Sleep(ctx, time.Second) { // pods that fail one after the other need one check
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
	} else {
		r.log.Info("pods can start on this node again")
	}
	wake.Notify(r.changed)
}

// checkDataDir checks that a small file can be written and synced in a data directory, and that there is room for more.
func checkDataDir(dir string, recovering bool) error {
	f, err := os.CreateTemp(dir, ".room-")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	defer f.Close()
	if !datadir.Is(dir) { // an unmounted disk leaves an empty directory, and saving state creates a deleted one again
		return fmt.Errorf("%s has lost its content: %w", dir, fs.ErrNotExist)
	}
	if _, err := f.Write(make([]byte, 4096)); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return err
	}
	var has unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &has); err != nil {
		return err
	}
	return checkSpace(&has, recovering)
}

// checkSpace checks what a file system has left. Some count no inodes.
func checkSpace(has *unix.Statfs_t, recovering bool) error {
	times := uint64(1)
	if recovering {
		times = 2
	}
	if free := has.Bavail * uint64(has.Bsize); free < times*minFree {
		return fmt.Errorf("%d MiB are free: %w", free>>20, syscall.ENOSPC)
	}
	if has.Files > 0 && has.Ffree < times*minInodes {
		return fmt.Errorf("%d inodes are free: %w", has.Ffree, syscall.ENOSPC)
	}
	return nil
}

// describeProblem is why pods can't start, in words that do not change from one check to the next.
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
