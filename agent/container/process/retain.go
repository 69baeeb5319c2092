package process

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/sys/dirtree"
)

const (
	// retainedSuffix is appended to the name of a pod's directory while the pod has no sandbox, but
	// its volumes or logs are kept.
	// The rename also changes the modification time of the parent directory. The node's guard
	// process (see agent/guard) polls that time, and reads the list of pods again after a change.
	retainedSuffix = ".retained"
	// lastLogPrefix is the prefix of the directories that contain the log of a container instance
	// from an earlier sandbox.
	lastLogPrefix = "last_"
)

// podDirs names and removes the directories of pods, and keeps a pod's data between two sandboxes.
// It is safe for concurrent use.
type podDirs struct {
	root string
	log  *slog.Logger

	mu sync.Mutex
	// retained contains the pods that have volumes or logs, but no sandbox.
	retained map[container.PodRef]bool
}

func (d *podDirs) podDir(ref container.PodRef) string {
	return filepath.Join(d.root, ref.UID+"-"+strconv.FormatInt(ref.Epoch, 10))
}

func (d *podDirs) retainedDir(ref container.PodRef) string { return d.podDir(ref) + retainedSuffix }

func lastLogDir(podDir, name, instance string) string {
	return filepath.Join(podDir, lastLogPrefix+name+"_"+instance)
}

// parsePodDir is the inverse of podDirs.podDir.
func parsePodDir(dir string) (container.PodRef, bool) {
	name := filepath.Base(dir)
	dash := strings.LastIndexByte(name, '-')
	epoch, err := strconv.ParseInt(name[dash+1:], 10, 64)
	ref := container.PodRef{UID: name[:max(dash, 0)], Epoch: epoch}
	return ref, err == nil && checkRef(ref) == nil
}

var errLocked = errors.New("a supervisor has locked")

// removePodDir removes a pod's directory, but retains its volumes and last logs. It fails with
// errLocked if the pod's supervisor is running.
//
// The pod's supervisor process may be starting at the same time. To make that process exit,
// removePodDir first locks the directory and deletes supervisor.PodFile. A supervisor cannot start
// without that file.
func (d *podDirs) removePodDir(dir string) error {
	lock, err := unix.Open(filepath.Join(dir, supervisor.LockFile), unix.O_RDWR|unix.O_CREAT|unix.O_CLOEXEC, 0o600)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return &os.PathError{Op: "open", Path: filepath.Join(dir, supervisor.LockFile), Err: err}
	}
	defer unix.Close(lock)
	if err := unix.Flock(lock, unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return fmt.Errorf("%w %s", errLocked, dir)
	}
	if err := os.Remove(filepath.Join(dir, supervisor.PodFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return d.retain(dir)
}

// retain deletes everything in a pod's directory except the volumes and each container's last log.
// It then renames the directory. All processes of the pod must have exited before the call. retain
// creates no files, so it works on a full disk. It is safe to call it again after a crash.
func (d *podDirs) retain(dir string) error {
	ref, ok := parsePodDir(dir)
	if !ok {
		return dirtree.RemoveAll(dir)
	}
	newest, err := supervisor.ReadContainerRecords(dir)
	if err != nil {
		return err
	}
	for _, c := range newest {
		from := filepath.Join(dir, supervisor.InstanceDir(c.Name, c.Instance))
		err := errors.Join(
			removeEntries(dir, func(name string) bool { return !strings.HasPrefix(name, lastLogPrefix+c.Name+"_") }),
			removeEntries(from, func(name string) bool {
				return name == supervisor.StateFile || name == supervisor.LogFile || name == supervisor.OldLogFile
			}),
			os.Rename(from, lastLogDir(dir, c.Name, c.Instance)))
		// Only log the error. The pod must stop even if its last log is lost.
		if err != nil {
			d.log.Warn("cannot keep the last log", "pod_uid", ref.UID, "container", c.Name, "err", err)
		}
	}
	err = removeEntries(dir, func(name string) bool { return name == supervisor.VolumesDir || strings.HasPrefix(name, lastLogPrefix) })
	// os.Remove succeeds only if the directory is empty. In that case there is nothing to retain.
	if err != nil || os.Remove(dir) == nil {
		return err
	}
	if err := os.Rename(dir, d.retainedDir(ref)); err != nil {
		return err
	}
	d.setRetained(ref, true)
	return nil
}

// removeEntries removes the entries of dir for which keep returns false.
func removeEntries(dir string, keep func(name string) bool) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if !keep(e.Name()) {
			err = errors.Join(err, dirtree.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

// takeRetained reuses the volumes and logs that were kept from the pod's previous sandbox, if there
// are any. It renames their directory to p.dir. Normally that sandbox must have the same epoch as
// p, which means the same placement of the pod on this node. If inherit is true, takeRetained also
// accepts earlier epochs, and chooses the latest one.
func (d *podDirs) takeRetained(p *pod, inherit bool) error {
	var from container.PodRef
	for _, ref := range d.retainedPods() {
		isEarlierEpoch := ref.UID == p.ref.UID && ref.Epoch < p.ref.Epoch
		inheritable := inherit && isEarlierEpoch && ref.Epoch >= from.Epoch
		if ref == p.ref || inheritable {
			from = ref
		}
	}
	if from.UID == "" {
		return nil
	}
	err := os.Rename(d.retainedDir(from), p.dir)
	// The rename fails if an admin has deleted the retained directory. Forget the directory in that
	// case too, so that the next attempt starts with empty volumes.
	if err == nil || !exists(d.retainedDir(from)) {
		d.setRetained(from, false)
	}
	return err
}

func (d *podDirs) setRetained(ref container.PodRef, retained bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.retained[ref] = retained
	if !retained {
		delete(d.retained, ref)
	}
}

func (d *podDirs) retainedPods() []container.PodRef {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Keys(d.retained))
}
