package process

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/dirtree"
)

// VolumeUsage implements container.Runtime. Files more than 256 directories deep are not counted.
func (r *Runtime) VolumeUsage(ctx context.Context, ref container.PodRef, volume string, limit int64) (int64, error) {
	p := r.lookup(ref.UID)
	if p == nil || p.ref != ref || !validVolume(volume) || !p.isReady() {
		return 0, fmt.Errorf("volume %s of pod %s: %w", volume, ref.UID, container.ErrNotFound)
	}
	if p.mountsInMemory(volume) || isMountPoint(r.volumeDir(p, volume)) {
		return 0, fmt.Errorf("volume %s in memory: %w", volume, container.ErrUnsupported)
	}
	n, err := diskUsage(ctx, r.volumeDir(p, volume), limit)
	if err != nil {
		return 0, fmt.Errorf("measure volume %s of pod %s: %w", volume, ref.UID, err)
	}
	return n, nil
}

// mountsInMemory reports whether the supervisor has mounted a tmpfs on the volume, in the pod's mount namespace.
func (p *pod) mountsInMemory(volume string) bool {
	path := filepath.Join(supervisor.VolumesDir, volume)
	return slices.ContainsFunc(p.rec.Memory, func(m supervisor.MemoryDir) bool { return m.Path == path })
}

// StorageUsage implements container.Runtime. Files more than 256 directories deep are not counted.
func (r *Runtime) StorageUsage(ctx context.Context, id container.ContainerID, limit int64) (int64, error) {
	p, name, instance, err := r.resolve(id)
	if err != nil {
		return 0, err
	}
	n, err := diskUsage(ctx, filepath.Join(p.dir, supervisor.InstanceDir(name, instance)), limit)
	if err != nil {
		return 0, fmt.Errorf("measure storage of container %s: %w", name, err)
	}
	return n, nil
}

func diskUsage(ctx context.Context, dir string, limit int64) (int64, error) {
	root, err := os.OpenRoot(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, container.ErrNotFound
	}
	if err != nil {
		return 0, err
	}
	defer root.Close()
	return dirtree.DiskUsage(ctx, root, limit)
}
