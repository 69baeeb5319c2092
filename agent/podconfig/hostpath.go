package podconfig

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
)

// hostPathTypes maps each type of hostPath volume to the file type that the path must have, and to
// a name of that file type for errors.
var hostPathTypes = map[string]struct {
	mode fs.FileMode
	name string
}{
	"Directory": {fs.ModeDir, "directory"}, "DirectoryOrCreate": {fs.ModeDir, "directory"}, "File": {0, "file"}, "FileOrCreate": {0, "file"},
	"Socket": {fs.ModeSocket, "socket"}, "CharDevice": {fs.ModeDevice | fs.ModeCharDevice, "character device"},
	"BlockDevice": {fs.ModeDevice, "block device"},
}

// hostPath checks or creates the path of a hostPath volume. It returns the values for the fields
// Source and Within of container.Mount. Pass mapped=true if the container runs in the pod's user
// namespace. A newly created path is then owned by that namespace's root user.
func (b *Builder) hostPath(v *spec.Volume, mapped bool) (source, within string, err error) {
	if !filepath.IsAbs(v.HostPath) || slices.Contains(strings.Split(v.HostPath, "/"), "..") {
		return "", "", errors.New("must be an absolute path without ..")
	}
	want, known := hostPathTypes[v.HostPathType]
	if !known && v.HostPathType != "" {
		return "", "", fmt.Errorf("type %s is not supported", v.HostPathType)
	}
	source = filepath.Clean(v.HostPath)
	real, _ := resolve(source)
	if real == "" {
		return "", "", unix.ELOOP
	}
	if !b.Node.AllowPrivileged {
		if within, err = b.allowed(source, real); err != nil {
			return "", "", err
		}
		// Mount the path with its symbolic links resolved. A node without isolation makes no
		// mounts, so there the container uses the path as it is written in the spec.
		if b.Node.Isolation != container.IsolationNone {
			source = real
		}
	}
	info, err := os.Stat(source)
	// Create a missing path if the type asks for that. Also do so if the volume has no type,
	// because containerd and CRI-O create a directory in that case.
	if errors.Is(err, fs.ErrNotExist) && (!known || strings.HasSuffix(v.HostPathType, "OrCreate")) {
		err = create(real, cmp.Or(within, filepath.Dir(real)), v.HostPathType != "FileOrCreate", mapped)
		// If the path exists now, another pod has created it at the same time.
		if err == nil || errors.Is(err, fs.ErrExist) {
			info, err = os.Stat(source)
		}
	}
	if errors.Is(err, fs.ErrNotExist) && v.HostPathType == "FileOrCreate" {
		err = fmt.Errorf("FileOrCreate creates no directories: create %s on the node", filepath.Dir(real))
	}
	if err == nil && known && info.Mode().Type() != want.mode {
		err = errors.New("is not a " + want.name)
	}
	return source, within, err
}

// allowed returns an error unless the node allows pods to mount the given host path. The parameter
// real is the same path with its symbolic links resolved.
//
// The result is the outermost entry of --host-path-allow that contains the resolved path. If the
// resolved path is itself that entry, the result is "". In that case no pod can mount the parent
// directory, so no pod can replace the path with a link.
func (b *Builder) allowed(path, real string) (within string, err error) {
	for _, entry := range resolveAllowed(b.Node.HostPathAllow) {
		if contains(entry, real) && (within == "" || len(entry) < len(within)) {
			within = entry
		}
	}
	switch {
	case within == "" && real != path:
		return "", fmt.Errorf("a symbolic link leads to %s, which needs --host-path-allow on this node, or --allow-privileged-pods", real)
	case within == "":
		return "", errors.New("not allowed on this node: needs --host-path-allow for this path, or --allow-privileged-pods")
	case b.Node.MusterDirs != nil && slices.ContainsFunc(b.Node.MusterDirs(), func(dir string) bool {
		dir, _ = resolve(dir)
		return contains(dir, real) && datadir.Is(dir)
	}):
		return "", errors.New("belongs to muster, so it needs --allow-privileged-pods on this node")
	case within == real:
		return "", nil
	}
	return within, nil
}

// create creates a directory with its parents, or an empty file. The parameter top is a directory
// above path, and create never follows a symbolic link to a place outside that directory. If mapped
// is true, the root user of the pod's user namespace becomes the owner.
func create(path, top string, isDir, mapped bool) error {
	if isDir {
		if err := os.MkdirAll(top, 0o755); err != nil {
			return err
		}
	}
	root, err := os.OpenRoot(top)
	if err != nil {
		return err
	}
	defer root.Close()
	name := strings.TrimLeft(strings.TrimPrefix(path, top), "/")
	flags := os.O_CREATE | os.O_EXCL
	if isDir {
		flags = unix.O_DIRECTORY
		if err := root.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			return err
		}
		if err := root.Mkdir(name, 0o755); err != nil {
			return err
		}
	}
	f, err := root.OpenFile(name, flags, 0o644)
	if err != nil {
		return err
	}
	defer f.Close()
	if !mapped {
		return nil
	}
	// Another pod may have the parent directory mounted. That pod could just have replaced the new
	// directory with an existing directory, whose owner must not change. So change the owner only
	// if the opened directory is empty, and was not reached through a link.
	if isDir {
		if _, err := f.Readdirnames(1); err != io.EOF || !isAt(f, root, name) {
			return nil
		}
	}
	return f.Chown(container.FirstMappedID, container.FirstMappedID)
}

// readPublic returns the first MiB of a file that a pod may have created or replaced. It returns ""
// unless the file is a regular file, readable for all users, and inside the directory top. These
// checks keep a pod from making the agent open a device or a pipe, or reveal a private file.
func readPublic(path, top string) string {
	path, _ = resolve(path)
	fd, err := unix.Openat2(unix.AT_FDCWD, path, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
	if err != nil {
		return ""
	}
	defer unix.Close(fd)
	if st := new(unix.Stat_t); !contains(top, path) || unix.Fstat(fd, st) != nil || st.Mode&(unix.S_IFMT|0o004) != unix.S_IFREG|0o004 {
		return ""
	}
	// If the open fails, f is nil. Reading from it then fails too, and the result is "".
	f, _ := os.OpenFile(fmt.Sprint("/proc/self/fd/", fd), unix.O_NONBLOCK, 0)
	defer f.Close()
	data, _ := io.ReadAll(io.LimitReader(f, 1<<20))
	return string(data)
}

// isAt reports whether the path "name" in the directory "root" is the open file f itself. It
// returns false for a symbolic link to f.
func isAt(f *os.File, root *os.Root, name string) bool {
	opened, _ := f.Stat()
	found, _ := root.Lstat(name)
	return os.SameFile(opened, found)
}

// contains reports whether path is dir or lies below it. Both must be clean and absolute.
func contains(dir, path string) bool {
	if dir == "" {
		return path == ""
	}
	return path == dir || dir == "/" || strings.HasPrefix(path, dir+"/")
}

// maxLinks limits the symbolic links in one path, as Linux does.
const maxLinks = 40

// resolve returns an absolute path with all its symbolic links resolved. The path need not exist.
// linkDirs lists the directories that contain the followed links. If the path has too many links,
// resolve returns "".
func resolve(path string) (real string, linkDirs []string) {
	real = "/"
	for rest := path; rest != ""; {
		var name string
		name, rest, _ = strings.Cut(rest, "/")
		next := filepath.Join(real, name)
		target, err := os.Readlink(next)
		if err != nil {
			real = next
			continue
		}
		if len(linkDirs) == maxLinks {
			return "", nil
		}
		linkDirs = append(linkDirs, real)
		rest = target + "/" + rest
		if filepath.IsAbs(target) {
			real = "/"
		}
	}
	return real, linkDirs
}

// resolveAllowed resolves the symbolic links in the entries of --host-path-allow. It omits an entry
// whose path contains a link that a pod could have created or moved.
//
// For example, assume that /srv and /srv/data are both entries. A pod that mounts /srv could
// replace /srv/data with a link to /etc. If the agent trusted that link, pods could then mount
// /etc.
func resolveAllowed(allow []string) (trusted []string) {
	all := make([]string, len(allow))
	linkDirs := make([][]string, len(allow))
	for i, entry := range allow {
		all[i], linkDirs[i] = resolve(entry)
	}
	isAllowed := func(dir string) bool {
		return slices.ContainsFunc(all, func(entry string) bool { return contains(entry, dir) })
	}
	// podsCanChange reports whether a pod could change the content of dir. It checks dir and its
	// parents, as far as pods may mount them. A directory is safe only if the root user owns it,
	// and if neither its group nor other users may write to it.
	podsCanChange := func(dir string) bool {
		for ; isAllowed(dir); dir = filepath.Dir(dir) {
			if st := new(unix.Stat_t); unix.Lstat(dir, st) != nil || st.Uid != 0 || st.Mode&0o022 != 0 {
				return true
			}
			if dir == "/" {
				break
			}
		}
		return false
	}
	for i, real := range all {
		if real != "" && !slices.ContainsFunc(linkDirs[i], podsCanChange) {
			trusted = append(trusted, real)
		}
	}
	return trusted
}

// WithResolvedPaths returns the entries of --host-path-allow as they are written, and also with
// their symbolic links resolved.
func WithResolvedPaths(allow []string) []string {
	all := resolveAllowed(allow)
	for _, entry := range allow {
		all = append(all, filepath.Clean(entry))
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// unmappedFileSystems lists the common file systems that do not support ID-mapped mounts. The
// values are their type numbers in statfs(2).
var unmappedFileSystems = []uint32{
	unix.NFS_SUPER_MAGIC, unix.CIFS_SUPER_MAGIC, unix.SMB2_SUPER_MAGIC, unix.V9FS_MAGIC, unix.FUSE_SUPER_MAGIC, unix.OVERLAYFS_SUPER_MAGIC,
	unix.RAMFS_MAGIC,
}

// deniedWrite is the value of foreignPath.denied for a path that the container may only read.
const deniedWrite = "write to"

// foreignPath describes a mounted host path that a container may be unable to use because of its
// owner. There are two causes. The path's owner or group may not exist in the container's user
// namespace. Or the container may run as a user other than root, to whom the path's mode denies
// access.
type foreignPath struct {
	// owner is text for the user that says who owns the path. remedy is text that says how to give
	// the container access.
	owner, remedy string
	// denied is "read", "write to" or "connect to" if the path's mode denies that access, and
	// otherwise empty.
	denied string
	isDir  bool
}

// foreign checks whether the owner of a mounted host path may keep the container from using that
// path. If so, it describes the problem. Otherwise it returns nil.
//
// If the container has no user namespace, foreign checks only the volumes of
// PersistentVolumeClaims, and only if the container does not run as the root user.
func (b *Builder) foreign(p *spec.Pod, cfg *container.ContainerConfig, m container.Mount) *foreignPath {
	oneUser := b.Node.Isolation == container.IsolationUser
	st := new(unix.Stat_t)
	nodeUsers := !oneUser && (cfg.Image == "" || !b.userNamespace(p))
	if m.Source == "" {
		return nil
	}
	if nodeUsers && (!m.Claim || cfg.UID <= 0) {
		return nil
	}
	source, _ := resolve(m.Source)
	path, _ := resolve(filepath.Join(source, m.SubPath))
	// Skip a subPath that leads out of the volume, because the runtime refuses it. Also skip a
	// missing one, because the runtime creates it.
	if !contains(source, path) || unix.Stat(path, st) != nil {
		return nil
	}
	out := &foreignPath{denied: deniedWrite, isDir: st.Mode&unix.S_IFMT == unix.S_IFDIR}
	need := uint32(unix.W_OK)
	if st.Mode&unix.S_IFMT == unix.S_IFSOCK { // a connection needs write permission, even on a read-only mount
		out.denied = "connect to"
	} else if m.ReadOnly {
		out.denied = "read"
		need = unix.R_OK
	}
	if out.isDir {
		need |= unix.X_OK
	}
	uid, gid := os.Geteuid(), os.Getegid()
	foreign := int(st.Uid) != uid
	permitted := !errors.Is(unix.Access(path, need), unix.EACCES)
	if !oneUser {
		ids := idsOf(path)
		ids.unchanged = nodeUsers
		_, noACL := unix.Getxattr(path, "system.posix_acl_access", nil) // an ACL may permit more than the mode
		uid, gid = ids.of(cfg.UID), ids.of(cfg.GID)
		foreign = !ids.has(st.Uid) || !ids.has(st.Gid)
		permitted = noACL == nil || ids.permits(cfg.UID, append([]int{cfg.GID}, cfg.Groups...), st, need)
		// The container's root user can access a path regardless of its mode, if the path's owner
		// exists in the user namespace. Other users need the capability DAC_OVERRIDE for that.
		// Without it, report a mode that denies access, even if muster has created the path.
		overridesMode := cfg.UID == 0 || slices.Contains(cfg.AddCapabilities, "DAC_OVERRIDE")
		if !permitted && !overridesMode {
			foreign = true
		}
		if group := int(st.Gid % container.FirstMappedID); ids.has(st.Gid) && !permitted && ids.permits(cfg.UID, []int{group}, st, need) {
			out.remedy = fmt.Sprintf("add %d to supplementalGroups, or ", group)
		}
	}
	// Do not report a file in a PersistentVolumeClaim that belongs to the container's own user. The
	// program may have restricted the file's mode deliberately.
	isOwnFileInClaim := m.Claim && int(st.Uid) == uid
	if !foreign || isOwnFileInClaim {
		return nil
	}
	if permitted {
		out.denied = ""
	}
	user := fmt.Sprint("user ", st.Uid)
	switch st.Uid {
	case 0:
		user = "root"
	case container.FirstMappedID:
		user = "the pods' root"
	}
	out.owner = fmt.Sprintf("%s belongs to %s (owner %d:%d, mode %04o) on the node", path, user, st.Uid, st.Gid, st.Mode&0o7777)
	out.remedy += fmt.Sprintf(`run "chown %d:%d %s" on the node`, uid, gid, path)
	return out
}

// maxCheckedFiles limits how many files of a PersistentVolumeClaim are checked for access problems
// at each start of a container.
const maxCheckedFiles = 100

// deniedInClaim returns a file in a mounted claim that the container can't access, or nil if it
// finds none. The top directory of a claim is open to all users, so checking the mounted directory
// is not enough. deniedInClaim also checks the entries of that directory.
func (b *Builder) deniedInClaim(p *spec.Pod, cfg *container.ContainerConfig, m container.Mount) *foreignPath {
	// If the open fails, dir is nil, and Readdirnames returns no names.
	dir, _ := os.OpenFile(filepath.Join(m.Source, m.SubPath), unix.O_DIRECTORY, 0)
	defer dir.Close()
	names, _ := dir.Readdirnames(maxCheckedFiles)
	for _, name := range append(names, ".") {
		entry := m
		entry.SubPath = filepath.Join(m.SubPath, name)
		if f := b.foreign(p, cfg, entry); f != nil && f.denied != "" {
			return f
		}
	}
	return nil
}

// diskIDs translates between the user and group IDs inside a pod's user namespace and the IDs that
// are stored on disk in a host path.
//
// Normally the path is mounted with an ID mapping, which the supervisor's hostPathMap defines. The
// IDs on disk then equal those in the pod, except that the pod's root is stored as
// container.FirstMappedID.
type diskIDs struct {
	// shifted is true if the file system does not support ID-mapped mounts. Every ID is then stored
	// with container.FirstMappedID added.
	shifted bool
	// unchanged is true if the container has no user namespace. Its IDs are then stored on disk
	// without translation.
	unchanged bool
}

// idsOf returns the diskIDs for the file system of a path.
func idsOf(path string) diskIDs {
	var disk unix.Statfs_t
	return diskIDs{shifted: unix.Statfs(path, &disk) == nil && slices.Contains(unmappedFileSystems, uint32(disk.Type))}
}

// of converts a user or group ID inside the container to the ID that is stored on disk.
func (d diskIDs) of(id int) int {
	if !d.unchanged && (d.shifted || id == 0) {
		return container.FirstMappedID + id
	}
	return id
}

// has reports whether an ID on disk exists in the user namespace.
func (d diskIDs) has(onDisk uint32) bool {
	id := int(onDisk % container.FirstMappedID)
	if d.unchanged {
		return true
	}
	return id < spec.UserNamespaceIDs && d.of(id) == int(onDisk)
}

// permits reports whether the mode of a file allows an access by a container's user. The parameter
// need has the required permission bits, such as unix.W_OK. permits ignores capabilities, because
// they have no effect on a file whose owner is outside the user namespace.
func (d diskIDs) permits(user int, groups []int, st *unix.Stat_t, need uint32) bool {
	unknown := func(id uint32) bool { return !d.shifted && id != 0 && !d.has(id) }
	mode := st.Mode
	switch {
	case need&unix.W_OK != 0 && (unknown(st.Uid) || unknown(st.Gid)): // the kernel denies writes to a file that the mount can't map
		return false
	case int(st.Uid) == d.of(user):
		mode >>= 6
	case slices.ContainsFunc(groups, func(g int) bool { return int(st.Gid) == d.of(g) }):
		mode >>= 3
	}
	return mode&need == need
}
