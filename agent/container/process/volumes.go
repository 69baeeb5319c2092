package process

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/sys/dirtree"
	"github.com/musterhq/muster/internal/sys/proc"
)

// mountsInMemory reports whether the supervisor has mounted a tmpfs on the volume, in the pod's
// mount namespace.
func (p *pod) mountsInMemory(volume string) bool {
	path := filepath.Join(supervisor.VolumesDir, volume)
	return slices.ContainsFunc(p.rec.Memory, func(m supervisor.MemoryDir) bool { return m.Path == path })
}

// DiskUsage implements container.Runtime.
func (r *Runtime) DiskUsage(ctx context.Context, ref container.PodRef) (container.DiskUsage, error) {
	dir := r.dirs.retainedDir(ref)
	processes := []proc.Stat(nil)
	if p := r.lookup(ref.UID); p != nil && p.ref == ref && p.isReady() && p.err == nil {
		dir = p.dir
		if p.sup.Alive() {
			processes = r.procs.snapshot().tree(p.sup.PID)
		}
	}
	used, err := dirtree.DiskUsage(ctx, dir, deletedFiles(processes))
	if errors.Is(err, fs.ErrNotExist) {
		err = container.ErrNotFound
	}
	if err != nil {
		return container.DiskUsage{}, fmt.Errorf("measure the disk usage of pod %s: %w", ref.UID, err)
	}
	u := container.DiskUsage{
		Bytes: used.Bytes, Inodes: used.Inodes, Volumes: map[string]int64{}, Instances: map[container.ContainerID]int64{},
	}
	for path, bytes := range used.Subtrees {
		switch parent, name, _ := strings.Cut(path, "/"); parent {
		case supervisor.VolumesDir:
			u.Volumes[name] = bytes
		case supervisor.ContainersDir:
			name, instance, _ := strings.Cut(name, "_")
			u.Instances[containerID(ref.UID, name, instance)] = bytes
		}
	}
	return u, nil
}

// deletedFiles returns paths in /proc of the deleted files that the processes have open or mapped.
func deletedFiles(processes []proc.Stat) (paths []string) {
	for _, s := range processes {
		links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", s.PID)) // Glob fails only for a bad pattern
		mapped, _ := filepath.Glob(fmt.Sprintf("/proc/%d/map_files/*", s.PID))
		for _, link := range append(links, mapped...) {
			if target, _ := os.Readlink(link); strings.HasSuffix(target, " (deleted)") {
				paths = append(paths, link)
			}
		}
	}
	return paths
}
