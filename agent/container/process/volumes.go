package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
)

// maxDepth limits the directory depth for disk usage, because each level needs an open file descriptor.
const maxDepth = 256

// VolumeUsage implements container.Runtime. Files more than 256 directories deep are not counted.
func (r *Runtime) VolumeUsage(ctx context.Context, ref container.PodRef, volume string, limit int64) (int64, error) {
	p := r.lookup(ref.UID)
	if p == nil || p.ref != ref || !validVolume(volume) {
		return 0, fmt.Errorf("volume %s of pod %s: %w", volume, ref.UID, container.ErrNotFound)
	}
	if slices.ContainsFunc(p.rec.Memory, func(m supervisor.MemoryDir) bool { return m.Path == filepath.Join(volumesDir, volume) }) {
		return 0, fmt.Errorf("volume %s in memory: %w", volume, container.ErrUnsupported)
	}
	n, err := diskUsage(ctx, r.volumeDir(p, volume), limit)
	if err != nil {
		return 0, fmt.Errorf("measure volume %s of pod %s: %w", volume, ref.UID, err)
	}
	return n, nil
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
	u := diskCounter{ctx: ctx, limit: limit, linked: map[inode]bool{}}
	if err := u.directory(root, 0); err != nil && !errors.Is(err, errOverLimit) {
		return 0, err
	}
	return u.bytes, nil
}

// diskCounter sums the disk usage of a directory tree. It tolerates concurrent changes and does not follow symlinks.
type diskCounter struct {
	ctx    context.Context
	bytes  int64
	limit  int64
	linked map[inode]bool // hard-linked files that were already counted
}

type inode struct{ device, number uint64 }

var errOverLimit = errors.New("limit exceeded")

// readDirBatch is the number of directory entries to read at a time.
const readDirBatch = 256

func (u *diskCounter) directory(root *os.Root, depth int) error {
	dir, err := root.Open(".")
	if err != nil {
		return nil //nolint:nilerr // skip deleted and unreadable directories
	}
	defer dir.Close()
	if info, err := dir.Stat(); err == nil {
		if err := u.add(info); err != nil {
			return err
		}
	}
	for {
		entries, err := dir.ReadDir(readDirBatch)
		for _, e := range entries {
			info, err := root.Lstat(e.Name())
			if err != nil {
				continue // deleted since ReadDir
			}
			if !info.IsDir() {
				err = u.add(info)
			} else if depth < maxDepth {
				err = u.subdirectory(root, e.Name(), depth)
			}
			if err != nil {
				return err
			}
		}
		if errors.Is(err, io.EOF) || err == nil && len(entries) == 0 {
			return u.ctx.Err()
		}
		if err != nil {
			return nil //nolint:nilerr // skip deleted and unreadable directories
		}
	}
}

func (u *diskCounter) subdirectory(root *os.Root, name string, depth int) error {
	sub, err := root.OpenRoot(name)
	if err != nil {
		return nil //nolint:nilerr // skip deleted and unreadable directories
	}
	defer sub.Close()
	return u.directory(sub, depth+1)
}

func (u *diskCounter) add(info fs.FileInfo) error {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return nil
	}
	if st.Nlink > 1 && !info.IsDir() {
		id := inode{st.Dev, st.Ino}
		if u.linked[id] {
			return nil
		}
		u.linked[id] = true
	}
	if u.bytes += st.Blocks * 512; u.bytes > u.limit {
		return errOverLimit
	}
	return u.ctx.Err()
}
