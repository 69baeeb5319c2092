package process

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/musterhq/muster/agent/container"
)

// Projected volumes have the same layout as in the kubelet. dataLink is a symlink to the directory
// with the current files. Each visible file is a symlink to dataLink/NAME. Replacing dataLink
// therefore updates all files atomically.
const (
	dataLink    = "..data"
	newDataLink = "..data_tmp"
)

// WriteFiles implements container.Runtime.
func (r *Runtime) WriteFiles(_ context.Context, ref container.PodRef, volume string, files []container.File) error {
	p := r.lookup(ref.UID)
	notFound := func() error { return fmt.Errorf("volume %s of pod %s: %w", volume, ref.UID, container.ErrNotFound) }
	if p == nil || p.ref != ref || !validVolume(volume) || !p.isReady() {
		return notFound()
	}
	for i := range files {
		if f := &files[i]; !filepath.IsLocal(f.Path) || f.Path != filepath.Clean(f.Path) || strings.HasPrefix(f.Path, "..") || f.Path == "." {
			return fmt.Errorf("volume %s: invalid file path %q", volume, f.Path)
		}
	}
	p.writing.Lock()
	defer p.writing.Unlock()
	dir := p.volumeDir(volume)
	if p.mountsInMemory(volume) {
		// A memory volume is mounted only in the pod's mount namespace, so access it through the
		// supervisor's /proc/PID/root.
		if !p.sup.Alive() {
			return notFound()
		}
		dir = filepath.Join(fmt.Sprintf("/proc/%d/root", p.sup.PID), dir)
	}
	root, err := os.OpenRoot(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return notFound()
	}
	if err != nil {
		return fmt.Errorf("write volume %s: %w", volume, err)
	}
	defer root.Close()
	if err := project(root, files); err != nil {
		return fmt.Errorf("write volume %s: %w", volume, err)
	}
	return nil
}

// project atomically replaces the contents of a volume's directory with the given files.
func project(root *os.Root, files []container.File) error {
	files = slices.SortedFunc(slices.Values(files), func(a, b container.File) int { return cmp.Compare(a.Path, b.Path) })
	old, err := root.Readlink(dataLink)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if old != "" && hasExactly(root, old, files) {
		return nil
	}
	next := ".." + time.Now().UTC().Format("2006_01_02_15_04_05.") + rand.Text()[:8]
	if err := writeDataDir(root, next, files); err != nil {
		return errors.Join(err, root.RemoveAll(next))
	}
	if err := root.RemoveAll(newDataLink); err != nil {
		return err
	}
	if err := root.Symlink(next, newDataLink); err != nil {
		return err
	}
	if err := adopt(root, newDataLink); err != nil {
		return err
	}
	if err := root.Rename(newDataLink, dataLink); err != nil {
		return err
	}
	return updateLinks(root, next, files)
}

// writeDataDir creates dir and writes the files to it.
func writeDataDir(root *os.Root, dir string, files []container.File) error {
	if err := root.Mkdir(dir, 0o755); err != nil {
		return err
	}
	for i := range files {
		f := &files[i]
		at := filepath.Join(dir, f.Path)
		if err := root.MkdirAll(filepath.Dir(at), 0o755); err != nil {
			return err
		}
		if err := root.WriteFile(at, f.Data, 0o600); err != nil {
			return err
		}
		if err := root.Chmod(at, f.Mode.Perm()); err != nil {
			return err
		}
	}
	return fs.WalkDir(root.FS(), dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return adopt(root, path)
	})
}

// adopt gives a file, link or directory the owner and group of its volume. It also sets the mode of
// a directory, so that the mode does not depend on the umask.
func adopt(root *os.Root, path string) error {
	volume, err := root.Stat(".")
	if err != nil {
		return err
	}
	if info, err := root.Lstat(path); err == nil && info.IsDir() {
		if err := root.Chmod(path, 0o755|volume.Mode()&fs.ModeSetgid); err != nil {
			return err
		}
	}
	owner := volume.Sys().(*syscall.Stat_t)
	return root.Lchown(path, int(owner.Uid), int(owner.Gid))
}

// hasExactly reports whether dir contains the given files and no others.
func hasExactly(root *os.Root, dir string, files []container.File) bool {
	left := len(files)
	for i := range files {
		at := filepath.Join(dir, files[i].Path)
		info, err := root.Lstat(at)
		if err != nil || info.Mode() != files[i].Mode.Perm() || info.Size() != int64(len(files[i].Data)) {
			return false
		}
		if text, err := root.ReadFile(at); err != nil || !bytes.Equal(text, files[i].Data) {
			return false
		}
	}
	err := fs.WalkDir(root.FS(), dir, func(_ string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			left--
		}
		return err
	})
	return err == nil && left == 0
}

// updateLinks creates a symlink NAME -> ..data/NAME for each top-level file or directory of a
// volume. It removes obsolete symlinks and old versions of the files. It keeps all other entries,
// because running containers may use them as mount points.
func updateLinks(root *os.Root, data string, files []container.File) error {
	wanted := map[string]bool{data: true, dataLink: true}
	for i := range files {
		top, _, _ := strings.Cut(files[i].Path, "/")
		if wanted[top] {
			continue
		}
		wanted[top] = true
		err := root.Symlink(filepath.Join(dataLink, top), top)
		existed := errors.Is(err, fs.ErrExist)
		if err != nil && !existed {
			return err
		}
		// If a file or link with this name already existed, ignore a failure to change its owner,
		// and continue the update.
		if err := adopt(root, top); err != nil && !existed {
			return err
		}
	}
	entries, err := fs.ReadDir(root.FS(), ".")
	if err != nil {
		return err
	}
	for _, e := range entries {
		if ours := e.Type() == fs.ModeSymlink || strings.HasPrefix(e.Name(), ".."); ours && !wanted[e.Name()] {
			if err := root.RemoveAll(e.Name()); err != nil {
				return err
			}
		}
	}
	return nil
}
