package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// checkInterval is the time between two checks of the data directory. Most checks write
	// nothing; see depth.
	checkInterval = 5 * time.Second
	// writeInterval is the time between two checks that write to the disk. Together with
	// hangTimeout and the minute for which the alert MusterNodeDiskPressure is pending, it must
	// stay well below 5 minutes.
	writeInterval = 2 * time.Minute
	// createInterval is the time between two checks that create a file on a node without pods. With
	// pods, writeInterval applies.
	createInterval = 30 * time.Minute
	// hangTimeout is how long a check may take before the disk counts as hanging. A pod's start
	// times out after the same time.
	hangTimeout = 30 * time.Second
	// minFree is the number of free bytes that a pod needs to start and write its first logs.
	// minInodes is the number of free inodes for that. After a shortage, twice these amounts must
	// be free before pods can start again. This keeps the node from switching back and forth
	// between full and usable.
	minFree, minInodes = 16 << 20, 256
)

// diskCheckFile is the file in the data directory that the checks overwrite.
const diskCheckFile = "disk-check"

// errHangs means that a check has not ended within hangTimeout.
var errHangs = errors.New("the disk does not respond")

// depth is how much a check does. Each depth includes the lower ones. The costs are those of an
// ext4 file system with a journal.
type depth int

const (
	// depthOpen opens diskCheckFile for writing, and reads the free space. It finds a missing,
	// read-only or full disk, and writes nothing.
	depthOpen depth = iota
	// depthWrite overwrites and syncs diskCheckFile, which costs 20 KiB. It finds a failing or
	// hanging device. It also finds an ext4 file system that has stopped after an error, which
	// statfs(2) and access(2) still show as writable.
	depthWrite
	// depthCreate also creates and deletes a file, which costs 50 KiB in all. It finds an exhausted
	// quota and wrong permissions.
	depthCreate
)

// diskCheck monitors whether the data directory is writable and has enough space to start a pod.
type diskCheck struct {
	dir       string
	log       *slog.Logger
	event     func(warning bool, reason, message string)
	requested chan struct{} // triggers an early check
	changed   chan struct{} // notified when the result of Problem changes
	// test is checkDataDir, except in tests.
	test func(dir string, d depth, recovering bool) error

	mu      sync.Mutex
	problem string
}

func newDiskCheck(dir string, changed chan struct{}, event func(warning bool, reason, message string), log *slog.Logger) *diskCheck {
	r := &diskCheck{dir: dir, log: log, event: event, requested: make(chan struct{}, 1), changed: changed, test: checkDataDir}
	r.check(depthCreate)
	return r
}

// Problem returns the reason why no pod can start, or "" if the directory is usable.
func (r *diskCheck) Problem() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.problem
}

// space returns the size and the free space of the file system. After an error, all values are 0.
// The method check reports such errors.
func (r *diskCheck) space() datadir.Space {
	space, _ := datadir.SpaceOf(r.dir)
	return space
}

// request triggers a check without blocking. It is called when a pod fails to start.
func (r *diskCheck) request() { wake.Notify(r.requested) }

// run checks the directory periodically and on request, until ctx ends. firstPod is
// runner.Runner.FirstPod, and must not block.
func (r *diskCheck) run(ctx context.Context, firstPod func() <-chan struct{}) error {
	written, created := time.Now(), time.Now()
	for {
		requested := false
		select {
		case <-ctx.Done():
			return nil
		case <-r.requested:
			requested = true
		case <-time.After(checkInterval):
		}
		now := time.Now()
		writeDue := now.Sub(written) >= writeInterval
		createDue := firstPod() == nil || now.Sub(created) >= createInterval
		switch {
		case requested, r.Problem() != "", writeDue && createDue:
			written, created = now, now
			r.check(depthCreate)
		case writeDue:
			written = now
			r.check(depthWrite)
		default:
			r.check(depthOpen)
		}
		if requested && !wake.Sleep(ctx, time.Second) { // check at most once per second, even if many pods fail to start
			return nil
		}
	}
}

// check tests the directory and reports the result. A system call on a hanging disk can't be
// cancelled, so a timer reports that case.
func (r *diskCheck) check(d depth) {
	hangReported := make(chan struct{})
	hang := time.AfterFunc(hangTimeout, func() {
		r.report(errHangs)
		close(hangReported)
	})
	err := r.test(r.dir, d, r.Problem() != "")
	if hang.Stop() {
		r.report(err)
		return
	}
	// Only a check that ends in time may clear the problem. Otherwise a very slow disk would be
	// reported as usable after each check.
	<-hangReported
}

// report publishes the result of a check if it differs from the previous one. It logs last, because
// the log may be on the same disk.
func (r *diskCheck) report(err error) {
	why := describeProblem(err)
	if why == r.Problem() {
		return
	}
	r.mu.Lock()
	r.problem = why
	r.mu.Unlock()
	wake.Notify(r.changed)
	if why != "" {
		r.event(true, "NodeHasDiskPressure", "The node can't start pods, and running pods may lose writes and log lines: "+why)
		r.log.Error("no pod can start on this node", "reason", why, "path", r.dir, "err", err)
	} else {
		r.event(false, "NodeHasNoDiskPressure", "The node can start pods again")
		r.log.Info("pods can start on this node again")
	}
}

// checkDataDir verifies that dir is writable, as far as the depth shows it, and that enough space
// is left.
func checkDataDir(dir string, d depth, recovering bool) error {
	// The disk may have been unmounted, or dir may have been deleted and recreated.
	if !datadir.Is(dir) {
		_, err := os.Stat(dir)
		return fmt.Errorf("%s is no longer the agent's data directory: %w", dir, cmp.Or(err, fs.ErrNotExist))
	}
	f, err := os.OpenFile(filepath.Join(dir, diskCheckFile), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	if d >= depthCreate {
		if err := createAndDelete(dir); err != nil {
			return err
		}
	}
	if d >= depthWrite {
		if _, err := f.Write(make([]byte, 4096)); err != nil {
			return err
		}
		if err := f.Sync(); err != nil {
			return err
		}
	}
	space, err := datadir.SpaceOf(dir)
	if err != nil {
		return err
	}
	return checkSpace(space, recovering)
}

// createAndDelete writes a temporary file in dir. It needs no sync, because the write already
// reserves the space and the quota.
func createAndDelete(dir string) error {
	f, err := os.CreateTemp(dir, ".room-")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = f.Write(make([]byte, 4096))
	return errors.Join(err, f.Close())
}

// checkSpace fails with ENOSPC if too few bytes or inodes are free. It skips the inode check if the
// file system does not count inodes.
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

// describeProblem turns an error into a fixed message. The message is part of the node info that
// the agent sends to the coordinator, so it must not change with every check.
func describeProblem(err error) string {
	switch {
	case err == nil:
		return ""
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return "no space left on its data directory"
	case errors.Is(err, syscall.EROFS):
		return "its data directory is read-only"
	case errors.Is(err, errHangs):
		return "its data directory does not respond"
	case errors.Is(err, fs.ErrNotExist):
		return "its data directory is missing"
	}
	return "its data directory can't be written"
}
