package supervisor

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/proc"
)

// location describes where a file is. It has two paths: one as this process sees it, and one from
// the root of the file's own file system.
type location struct {
	device string // the file system, as MAJOR:MINOR
	root   string // the path from the root of the file's own file system
	path   string // the path as this process sees it
	inode  uint64
	mount  uint64
}

func locate(path string, table []proc.Mount) (location, error) {
	var st unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_INO|unix.STATX_MNT_ID, &st); err != nil {
		return location{}, err
	}
	for _, m := range table {
		if m.ID == st.Mnt_id {
			rel, err := filepath.Rel(m.Point, path)
			return location{device: m.Device, root: filepath.Join(m.Root, rel), path: path, inode: st.Ino, mount: m.ID}, err
		}
	}
	return location{}, errors.New(path + " is on no known mount")
}

// within reports whether path equals dir or is below it.
func within(path, dir string) bool {
	return path == dir || dir == "/" || strings.HasPrefix(path, dir+"/")
}

// hider hides muster's own directories from a container, including when they are reachable through
// bind mounts.
type hider struct {
	dirs []location
	// data[path] is true if that path in dirs is a muster data directory. For a data directory, the
	// hider also hides bind mounts of its subdirectories. The pod's own directory stays visible.
	data map[string]bool
	pod  location
}

// newHider prepares to hide dirs from a container. It must be called before anything is mounted
// over these directories. It skips directories that are missing or inaccessible.
func newHider(dirs []string, podDir string) (*hider, error) {
	h := &hider{data: map[string]bool{}}
	if len(dirs) == 0 {
		return h, nil
	}
	table, err := proc.ReadMounts(proc.Mountinfo)
	if err != nil {
		return nil, err
	}
	if h.pod, err = locate(podDir, table); err != nil {
		return nil, err
	}
	for _, dir := range dirs {
		real, err := filepath.EvalSymlinks(dir)
		if errors.Is(err, os.ErrNotExist) || errors.Is(err, os.ErrPermission) {
			continue
		}
		if err != nil {
			return nil, err
		}
		at, err := locate(real, table)
		if err != nil {
			return nil, err
		}
		h.dirs = append(h.dirs, at)
		_, err = os.Lstat(filepath.Join(real, "muster.json"))
		h.data[real] = err == nil
	}
	return h, nil
}

// outermost returns the topmost directory in h.dirs that contains the given path. If there is none,
// it returns the path itself.
func (h *hider) outermost(path string) string {
	for _, d := range h.dirs {
		if within(path, d.path) {
			path = d.path
		}
	}
	return path
}

// hideInVolumes hides muster's own directories inside the volumes that come from the host. To do
// this, it mounts these volumes temporarily under the directory that the parameter scratch names.
// It would be unsafe to do the work at the volumes' final mount paths, because the image and the
// pod's other containers control those paths.
func (h *hider) hideInVolumes(mounts []openMount, scratch string) (err error) {
	staged := map[string]*openMount{}
	for i, m := range mounts {
		if !m.Claim && slices.ContainsFunc(h.dirs, func(d location) bool { return m.HostPath || within(d.path, m.Source) }) {
			staged[filepath.Join(scratch, strconv.Itoa(i))] = &mounts[i]
		}
	}
	if len(staged) == 0 {
		return nil
	}
	if err := unix.Mount("tmpfs", scratch, "tmpfs", noExecFlags, ""); err != nil {
		return os.NewSyscallError("mount tmpfs", err)
	}
	for at, m := range staged {
		if err := errors.Join(makePath(at, m.isDir, 0), attachTree(m.tree, at)); err != nil {
			return err
		}
	}
	if err := h.hide(scratch); err != nil {
		return err
	}
	for at, m := range staged {
		unix.Close(m.tree)
		if m.tree, err = cloneTree(&Mount{Source: at}); err != nil {
			return err
		}
	}
	return os.NewSyscallError("unmount tmpfs", unix.Unmount(scratch, unix.MNT_DETACH))
}

// hide covers the directories in h.dirs with empty mounts. A directory may be visible at several
// paths, so hide checks every mount at or below the given path.
func (h *hider) hide(top string) error {
	if len(h.dirs) == 0 {
		return nil
	}
	table, err := proc.ReadMounts(proc.Mountinfo)
	if err != nil {
		return err
	}
	for _, m := range table {
		for _, d := range h.dirs {
			if m.Device != d.device || !within(m.Point, top) {
				continue
			}
			at := m.Point
			inside := within(m.Root, d.root) && m.Root != d.root
			staysVisible := !h.data[d.path] || within(m.Root, h.pod.root)
			if inside && staysVisible {
				continue
			}
			if !inside {
				if !within(d.root, m.Root) {
					continue
				}
				at = filepath.Join(m.Point, strings.TrimPrefix(d.root, m.Root))
			}
			// Skip the path if another mount already covers it.
			seen, err := locate(at, table)
			covered := seen.mount != m.ID
			otherFile := !inside && seen.inode != d.inode
			if err != nil || covered || otherFile {
				continue
			}
			if err := maskPath(at); err != nil {
				return errors.New("hide " + at + ": " + err.Error())
			}
		}
	}
	return nil
}

// maskPath mounts an empty read-only tmpfs over a directory, or /dev/null over any other file.
func maskPath(path string) error {
	fi, err := os.Stat(path)
	if err != nil {
		return err
	}
	if !fi.IsDir() {
		return unix.Mount("/dev/null", path, "", unix.MS_BIND, "")
	}
	return unix.Mount("tmpfs", path, "tmpfs", unix.MS_RDONLY|unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "mode=0755")
}

// hideOtherPods mounts an empty tmpfs over a directory that contains the directories of all pods.
// It then creates this pod's workDir in the tmpfs, as a mount point. File permissions cannot
// separate the pods, because most pods run as the same user.
func hideOtherPods(ancestor, workDir string) error {
	if err := unix.Mount("tmpfs", ancestor, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=0711"); err != nil {
		return os.NewSyscallError("mount tmpfs", err)
	}
	return os.MkdirAll(workDir, 0o755)
}
