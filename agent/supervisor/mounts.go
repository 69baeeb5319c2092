package supervisor

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// privateTmp is the mount point of a container instance's private temporary directory.
const privateTmp = "/tmp"

// maxShadowEntries limits the number of entries in a directory that shadowDir replaces with a
// writable copy.
const maxShadowEntries = 4096

// hostMounts sets up the mounts of a container that runs a host program. The container sees the
// host's files, a private /tmp, the pod's directory and the volumes. If a missing mount point lies
// inside a volume, it is created in that volume. Other missing mount points are created in a tmpfs
// (see shadowDir), so that the host is not modified.
func hostMounts(c *initConfig) error {
	podDir := filepath.Dir(c.workDir)
	hidden, err := newHider(c.Hidden, podDir)
	if err != nil {
		return errors.New("find muster's directories: " + err.Error())
	}
	mounts, err := c.openMounts(c.workDir, hidden)
	if err != nil {
		return err
	}
	if err := c.arrange(mounts); err != nil {
		return err
	}
	tmp, err := cloneTree(&Mount{Source: c.temp})
	if err != nil {
		return errors.New("mount private /tmp: " + err.Error())
	}
	defer unix.Close(tmp)
	pods := filepath.Dir(podDir)
	if !below(pods, privateTmp) {
		if err := hideOtherPods(hidden.outermost(pods), c.workDir); err != nil {
			return errors.New("hide other pods' directories: " + err.Error())
		}
	}
	if c.ReadOnlyRoot {
		if err := makeReadOnly("/", unix.AT_RECURSIVE); err != nil {
			return err
		}
	}
	scratch := pods
	if fi, err := os.Stat(privateTmp); err == nil && fi.IsDir() {
		// ensureMountPoint below needs an existing directory for temporary mounts. The directory of
		// all pods may be below /tmp, and the private /tmp would then hide it. So use the private
		// /tmp itself.
		scratch = privateTmp
		if err := attachTree(tmp, privateTmp); err != nil {
			return errors.New("mount private /tmp: " + err.Error())
		}
	}
	// Hide muster's directories before creating the mount points. Otherwise ensureMountPoint could
	// expose their content.
	if err := hidden.hide("/"); err != nil {
		return err
	}
	for _, m := range mounts {
		err := ensureMountPoint(m.Target, m.isDir, scratch)
		if err == nil {
			err = m.attach()
		}
		if err != nil {
			return errors.New("mount " + m.Target + ": " + err.Error())
		}
	}
	for _, r := range shadows {
		if r.readOnly {
			if err := makeReadOnly(r.dir, 0); err != nil {
				return err
			}
		}
	}
	return nil
}

// openMount is a mount whose source has been opened as a detached mount tree.
type openMount struct {
	Mount
	tree  int
	isDir bool
	// resolved is Target with all symlinks resolved.
	resolved string
	// parentResolved is Target with the symlinks resolved in all path elements but the last.
	parentResolved string
}

// openMounts opens the sources of all mounts, before other mounts can hide them. The first element
// of the result is the pod's shared directory (MUSTER_POD_DIR), which will be mounted at podTarget.
func (c *initConfig) openMounts(podTarget string, hidden *hider) (all []openMount, err error) {
	for _, m := range append([]Mount{{Source: c.workDir, Target: podTarget}}, c.Mounts...) {
		open, err := c.openMount(m)
		if err != nil {
			return nil, errors.New("mount " + m.Target + ": " + err.Error())
		}
		all = append(all, open)
	}
	return all, hidden.hideInVolumes(all, c.temp)
}

func (c *initConfig) openMount(m Mount) (openMount, error) {
	fd, err := cloneTree(&m)
	if err != nil {
		return openMount{}, err
	}
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return openMount{}, err
	}
	if m.HostPath && c.mapped() {
		// Some file systems, such as NFS, do not support ID-mapped mounts. They are mounted without
		// the mapping.
		if err = mapIDs(fd, hostPathUsersFD); errors.Is(err, unix.EINVAL) {
			err = nil
		}
	}
	isVolumeData := !m.HostPath || m.Claim
	if err == nil && isVolumeData && c.Image != nil {
		err = setMountAttrs(fd, unix.MOUNT_ATTR_NODEV)
	}
	return openMount{Mount: m, tree: fd, isDir: st.Mode&unix.S_IFMT == unix.S_IFDIR}, err
}

// arrange sorts the mounts by path depth, so that /a comes before /a/b. If one mount lies inside
// another, arrange also creates the inner mount's mount point.
func (c *initConfig) arrange(mounts []openMount) error {
	cache := map[string]string{"/": "/", ".": "."}
	for i := range mounts {
		m := &mounts[i]
		target := filepath.Clean(m.Target)
		m.resolved = resolveTarget(target, c.Mounts, cache)
		m.parentResolved = filepath.Join(cache[filepath.Dir(target)], filepath.Base(target))
	}
	slices.SortStableFunc(mounts[1:], func(a, b openMount) int { return depth(a.resolved) - depth(b.resolved) })
	for i := range mounts {
		if err := makeNestedMountPoint(&mounts[i], mounts[:i]); err != nil {
			return errors.New("mount " + mounts[i].Target + ": create the mount point in the enclosing volume: " + err.Error())
		}
	}
	return nil
}

func (m *openMount) attach() error {
	if m.ReadOnly {
		if err := setMountAttrs(m.tree, unix.MOUNT_ATTR_RDONLY); err != nil {
			return err
		}
	}
	if m.NoExec {
		if err := setMountAttrs(m.tree, unix.MOUNT_ATTR_NOEXEC|unix.MOUNT_ATTR_NOSUID); err != nil {
			return err
		}
	}
	err := attachTree(m.tree, m.Target)
	if errors.Is(err, unix.EINVAL) {
		return errors.New("a file can't be mounted on a directory, nor a directory on a file")
	}
	return err
}

// stopPropagation keeps the mounts of this namespace from reaching the host.
func stopPropagation() error {
	return os.NewSyscallError("mount / as slave", unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""))
}

// setMountAttrs sets attributes on a mount and on all mounts below it. The first argument is the
// mount's file descriptor.
func setMountAttrs(tree int, attributes uint64) error {
	err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, &unix.MountAttr{Attr_set: attributes})
	return os.NewSyscallError("mount_setattr", err)
}

func makeReadOnly(path string, flags uint) error {
	err := unix.MountSetattr(unix.AT_FDCWD, path, flags, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
	return os.NewSyscallError("make "+path+" read-only", err)
}

func readOnlyTree(path string) (int, error) {
	fd, err := cloneTree(&Mount{Source: path})
	if err != nil {
		return -1, err
	}
	return fd, setMountAttrs(fd, unix.MOUNT_ATTR_RDONLY)
}

// pivotRoot makes the working directory the root, and detaches the old root.
func pivotRoot() error {
	if err := unix.PivotRoot(".", "."); err != nil {
		return os.NewSyscallError("pivot_root", err)
	}
	if err := unix.Unmount(".", unix.MNT_DETACH); err != nil {
		return os.NewSyscallError("detach the old root", err)
	}
	return os.Chdir("/")
}

func below(path, dir string) bool { return strings.HasPrefix(filepath.Clean(path), dir+"/") }

func depth(path string) int { return strings.Count(filepath.Clean(path), "/") }

// resolveTarget resolves the symlinks in a mount target. It ignores symlinks below the target of
// another mount, because that mount will hide them. The path must be clean (see filepath.Clean).
// The results for the path and its parents are cached. The cache must already contain "/".
func resolveTarget(path string, all []Mount, cache map[string]string) string {
	if resolved, ok := cache[path]; ok {
		return resolved
	}
	resolved := filepath.Join(resolveTarget(filepath.Dir(path), all, cache), filepath.Base(path))
	covered := slices.ContainsFunc(all, func(m Mount) bool { return below(path, m.Target) })
	if st := new(unix.Stat_t); !covered && unix.Lstat(resolved, st) == nil && st.Mode&unix.S_IFMT == unix.S_IFLNK {
		if target, err := filepath.EvalSymlinks(resolved); err == nil {
			resolved = target
		}
	}
	cache[path] = resolved
	return resolved
}

// cloneTree returns a descriptor of a detached, recursive bind mount of m's source.
func cloneTree(m *Mount) (int, error) {
	const flags = unix.OPEN_TREE_CLONE | unix.OPEN_TREE_CLOEXEC | unix.AT_RECURSIVE
	if m.Within == "" && m.SubPath == "" {
		tree, err := unix.OpenTree(unix.AT_FDCWD, m.Source, flags)
		return tree, os.NewSyscallError("open "+m.Source, err)
	}
	fd, err := openSource(m)
	if err != nil {
		return -1, errors.New("open " + m.Source + ": " + err.Error())
	}
	defer unix.Close(fd)
	if m.SubPath != "" {
		sub, err := openSubPath(fd, m.SubPath, func(volume uint32) uint32 { return volume & 0o3777 })
		if err != nil {
			return -1, errors.New("subPath " + m.SubPath + ": " + err.Error())
		}
		defer unix.Close(sub)
		fd = sub
	}
	tree, err := unix.OpenTree(fd, "", flags|unix.AT_EMPTY_PATH)
	return tree, os.NewSyscallError("open_tree", err)
}

func openSource(m *Mount) (int, error) {
	if m.Within == "" {
		return unix.Open(m.Source, unix.O_PATH|unix.O_CLOEXEC, 0)
	}
	path, err := filepath.Rel(m.Within, m.Source)
	if err != nil {
		return -1, err
	}
	dir, err := unix.Open(m.Within, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	defer unix.Close(dir)
	return unix.Openat2(dir, path, &beneath)
}

// attachTree attaches a detached mount at the given path. The first argument is the mount's file
// descriptor; see move_mount(2).
func attachTree(tree int, at string) error {
	err := unix.MoveMount(tree, "", unix.AT_FDCWD, at, unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_SYMLINKS)
	return os.NewSyscallError("move_mount", err)
}

// makeNestedMountPoint creates the mount point of m if it lies inside one of the earlier mounts. It
// may write to a volume that belongs to the pod, even if that volume is mounted read-only. It does
// not write to a read-only hostPath or cgroup.
func makeNestedMountPoint(m *openMount, earlier []openMount) error {
	i := len(earlier) - 1
	for i >= 0 && !below(m.parentResolved, earlier[i].resolved) {
		i--
	}
	if i < 0 {
		return nil
	}
	belongsToNode := earlier[i].HostPath || within(earlier[i].Target, CgroupDir)
	if earlier[i].ReadOnly && belongsToNode {
		return nil
	}
	dir := strings.TrimPrefix(m.parentResolved, earlier[i].resolved+"/")
	file := ""
	if !m.isDir {
		dir, file = filepath.Split(dir)
	}
	fd, err := openSubPath(earlier[i].tree, filepath.Clean(dir), func(volume uint32) uint32 { return 0o755 | volume&unix.S_ISGID })
	if err == nil {
		defer unix.Close(fd)
		if file != "" {
			err = unix.Mknodat(fd, file, unix.S_IFREG|0o644, 0)
		}
	}
	// Ignore these errors, because a later step also creates missing mount points. EXDEV means that
	// a symlink leads out of the volume.
	for _, ignored := range []error{unix.EEXIST, unix.EROFS, unix.EACCES, unix.EPERM, unix.EXDEV} {
		if errors.Is(err, ignored) {
			return nil
		}
	}
	return err
}

// beneath contains the options that make openat2 fail if a path leads out of the starting
// directory.
var beneath = unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_MAGICLINKS}

// openSubPath opens path below dir, and fails if a symlink escapes from dir. It creates missing
// directories. The function mode receives the mode of dir, and returns the mode for the new
// directories.
func openSubPath(dir int, path string, mode func(uint32) uint32) (int, error) {
	fd, err := unix.Openat2(dir, path, &beneath)
	if !errors.Is(err, unix.ENOENT) {
		return fd, err
	}
	var st unix.Stat_t
	if err := unix.Fstat(dir, &st); err != nil {
		return -1, err
	}
	at, err := unix.Openat2(dir, ".", &beneath)
	if err != nil {
		return -1, err
	}
	for name := range strings.SplitSeq(path, "/") {
		if name == "" || name == "." {
			continue
		}
		next, err := unix.Openat2(at, name, &beneath)
		if errors.Is(err, unix.ENOENT) {
			next, err = makeDir(at, name, mode(st.Mode))
		}
		unix.Close(at)
		if err != nil {
			return -1, err
		}
		at = next
	}
	return at, nil
}

// makeDir creates a directory and then opens it. Between the two steps, another container could
// replace the directory with a symlink. makeDir therefore does not follow symlinks, and sets the
// mode through the open descriptor.
func makeDir(at int, name string, mode uint32) (int, error) {
	if err := unix.Mkdirat(at, name, 0o700); err != nil && !errors.Is(err, unix.EEXIST) {
		return -1, err
	}
	fd, err := unix.Openat2(at, name, &unix.OpenHow{
		Flags: unix.O_RDONLY | unix.O_DIRECTORY | unix.O_NOFOLLOW | unix.O_CLOEXEC, Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS,
	})
	if err != nil {
		return -1, err
	}
	if err := unix.Fchmod(fd, mode); err != nil {
		unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

// ensureMountPoint creates path if it is missing, without modifying the host's file systems.
func ensureMountPoint(path string, isDir bool, scratch string) error {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err == nil {
		return nil
	}
	parent := privateTmp
	inTmp := below(path, privateTmp)
	if !inTmp {
		// Find the deepest ancestor directory that exists. shadowDir then mounts a writable copy
		// over it.
		parent = filepath.Dir(filepath.Clean(path))
		for {
			if unix.Stat(parent, &st) == nil {
				break
			}
			parent = filepath.Dir(parent)
		}
		if st.Mode&unix.S_IFMT != unix.S_IFDIR {
			return errors.New(parent + " is not a directory")
		}
		if err := shadowDir(parent, scratch, &st); err != nil {
			return errors.New("create a mount point in " + parent + ": " + err.Error())
		}
	}
	// Access parent only through a descriptor from here on. Its path may include symlinks in a
	// volume, and other containers can change those at any time.
	dir, err := unix.Open(parent, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(dir)
	rest, err := filepath.Rel(parent, path)
	if err = errors.Join(err, unix.Fstat(dir, &st)); err != nil {
		return err
	}
	if !inTmp {
		if _, isCopy := shadows[st.Dev]; !isCopy {
			return errors.New("a link in " + parent + " leads to a directory of the host")
		}
		// The path may be missing because of a dangling symlink. For example, /etc/resolv.conf may
		// point to a file in /run that a volume now hides. Remove such a symlink. This does not
		// affect the host, because dir is a tmpfs copy.
		missing, _, _ := strings.Cut(rest, "/")
		unix.Unlinkat(dir, missing, 0)
	}
	return makeBeneath(dir, rest, isDir)
}

// makeBeneath creates a missing directory or empty file below dir, with its parents. It fails if a
// symlink escapes from dir.
func makeBeneath(dir int, path string, isDir bool) (err error) {
	if parent := filepath.Dir(path); parent != "." {
		if err := makeBeneath(dir, parent, true); err != nil {
			return err
		}
		if dir, err = unix.Openat2(dir, parent, &beneath); errors.Is(err, unix.EXDEV) {
			return errors.New("the link " + filepath.Base(parent) + " leads out of its volume")
		} else if err != nil {
			return err
		}
		defer unix.Close(dir)
	}
	if isDir {
		err = unix.Mkdirat(dir, filepath.Base(path), 0o755)
	} else {
		err = unix.Mknodat(dir, filepath.Base(path), unix.S_IFREG|0o644, 0)
	}
	if errors.Is(err, unix.EEXIST) {
		return nil
	}
	return os.NewSyscallError("create "+path, err)
}

// hostDevices is the subdirectory of a container's /dev in which the host's /dev is mounted.
//
// Each container that runs a host program gets a new /dev, in order to add /dev/termination-log.
// Most devices in it are symlinks into hostDevices, which is much faster than mounting each device.
const hostDevices = ".host"

// shadowDir mounts a writable copy over dir, so that entries can be added without modifying the
// host. The copy is a tmpfs with a bind mount for each entry of dir. It is assembled in the scratch
// directory and then moved into place.
func shadowDir(dir, scratch string, st *unix.Stat_t) error {
	if _, done := shadows[st.Dev]; done {
		return nil // an earlier call has already made dir writable
	}
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	if len(entries) > maxShadowEntries {
		return errors.New("it has more than " + strconv.Itoa(maxShadowEntries) + " entries")
	}
	trees := make(map[string]int, len(entries))
	defer func() {
		for _, fd := range trees {
			unix.Close(fd)
		}
	}()
	links := map[string]string{}
	for _, e := range entries {
		name := e.Name()
		path := filepath.Join(dir, e.Name())
		switch {
		case e.Type()&os.ModeSymlink != 0:
			links[name], err = os.Readlink(path)
		case dir == "/dev" && !e.IsDir() && !slices.Contains(devices, name):
			links[name] = filepath.Join(hostDevices, name)
		default:
			trees[name], err = unix.OpenTree(unix.AT_FDCWD, path,
				unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE|unix.AT_SYMLINK_NOFOLLOW)
		}
		if err != nil {
			return os.NewSyscallError("open "+name, err)
		}
	}
	if dir == "/dev" {
		if trees[hostDevices], err = cloneTree(&Mount{Source: dir}); err != nil {
			return err
		}
	}
	mode := "mode=" + strconv.FormatUint(uint64(st.Mode&0o7777), 8)
	if err := unix.Mount("tmpfs", scratch, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, mode); err != nil {
		return os.NewSyscallError("mount tmpfs", err)
	}
	var memory unix.Stat_t
	if err := unix.Stat(scratch, &memory); err != nil {
		return err
	}
	for name, target := range links {
		if err := os.Symlink(target, filepath.Join(scratch, name)); err != nil {
			return err
		}
	}
	for name, fd := range trees {
		var entry unix.Stat_t
		if err := unix.Fstat(fd, &entry); err != nil {
			return err
		}
		at := filepath.Join(scratch, name)
		if err := makePath(at, entry.Mode&unix.S_IFMT == unix.S_IFDIR, 0); err != nil {
			return err
		}
		if err := attachTree(fd, at); err != nil {
			return err
		}
	}
	shadows[memory.Dev] = shadow{dir, fs.Flags&unix.ST_RDONLY != 0}
	if dir != "/" {
		return os.NewSyscallError("move", unix.Mount(scratch, dir, "", unix.MS_MOVE, ""))
	}
	if err := os.Chdir(scratch); err != nil {
		return err
	}
	return pivotRoot()
}

// shadow describes a directory that shadowDir has replaced with a tmpfs copy. If the original was
// read-only, the copy is made read-only after all mounts are done.
type shadow struct {
	dir      string
	readOnly bool
}

// shadows records each tmpfs that shadowDir has created, by device number. The variable can be
// global because a setup process handles only one container.
var shadows = map[uint64]shadow{}
