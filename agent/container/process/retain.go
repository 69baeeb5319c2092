package process

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/dirtree"
)

const (
	// retainedSuffix is appended to the name of a pod's directory while the pod has no sandbox. The rename also makes the guard read
	// the pods again, because it changes the modification time of their parent directory.
	retainedSuffix = ".retained"
	// lastLogPrefix begins the name of a directory that has the log of an instance from an earlier sandbox.
	lastLogPrefix = "last_"
)

func (r *Runtime) retainedDir(ref container.PodRef) string { return r.podDir(ref) + retainedSuffix }

func lastLogDir(podDir, name, instance string) string {
	return filepath.Join(podDir, lastLogPrefix+name+"_"+instance)
}

// parsePodDir is the inverse of Runtime.podDir.
func parsePodDir(dir string) (container.PodRef, bool) {
	name := filepath.Base(dir)
	dash := strings.LastIndexByte(name, '-')
	epoch, err := strconv.ParseInt(name[dash+1:], 10, 64)
	ref := container.PodRef{UID: name[:max(dash, 0)], Epoch: epoch}
	return ref, err == nil && checkRef(ref) == nil
}

// retain deletes everything in a pod's directory except the volumes and each container's last log. It then renames the directory. No
// process of the pod may be left. retain creates no files, so it works on a full disk. After a crash it can run again.
func (r *Runtime) retain(dir string) error {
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
		if err != nil { // a lost log must not keep the pod from stopping
			r.cfg.Log.Warn("cannot keep the last log", "pod_uid", ref.UID, "container", c.Name, "err", err)
		}
	}
	err = removeEntries(dir, func(name string) bool { return name == supervisor.VolumesDir || strings.HasPrefix(name, lastLogPrefix) })
	if err != nil || os.Remove(dir) == nil { // Remove succeeds only if there is nothing to retain
		return err
	}
	if err := os.Rename(dir, r.retainedDir(ref)); err != nil {
		return err
	}
	r.setRetained(ref, true)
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

// takeRetained turns the pod's retained directory, if there is one, into the directory of its new sandbox. If inherit is true, it
// takes the directory of the pod's latest epoch.
func (r *Runtime) takeRetained(p *pod, inherit bool) error {
	var from container.PodRef
	for _, ref := range r.retainedPods() {
		if ref == p.ref || inherit && ref.UID == p.ref.UID && ref.Epoch >= from.Epoch && ref.Epoch < p.ref.Epoch {
			from = ref
		}
	}
	if from.UID == "" {
		return nil
	}
	err := os.Rename(r.retainedDir(from), p.dir)
	if err == nil || !exists(r.retainedDir(from)) { // after a manual deletion, the next attempt starts with empty volumes
		r.setRetained(from, false)
	}
	return err
}

func (r *Runtime) setRetained(ref container.PodRef, retained bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.retained[ref] = retained; !retained {
		delete(r.retained, ref)
	}
}

func (r *Runtime) retainedPods() []container.PodRef {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Keys(r.retained))
}
