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
	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/model/spec"
)

// hostPathTypes has the file type that each type of hostPath requires, and its name.
var hostPathTypes = map[string]struct {
	mode fs.FileMode
	name string
}{
	"Directory": {fs.ModeDir, "directory"}, "DirectoryOrCreate": {fs.ModeDir, "directory"}, "File": {0, "file"}, "FileOrCreate": {0, "file"},
	"Socket": {fs.ModeSocket, "socket"}, "CharDevice": {fs.ModeDevice | fs.ModeCharDevice, "character device"},
	"BlockDevice": {fs.ModeDevice, "block device"},
}

// hostPath checks or creates a hostPath volume, and returns the fields Source and Within of its mount. If mapped is true, a new path
// belongs to the root of the pod's user namespace.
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
		if b.Node.Isolation != container.IsolationNone { // without mounts, the container uses the path as it is written
			source = real
		}
	}
	info, err := os.Stat(source)
	// Without a type, containerd and CRI-O create a directory.
	if errors.Is(err, fs.ErrNotExist) && (!known || strings.HasSuffix(v.HostPathType, "OrCreate")) {
		err = create(real, cmp.Or(within, filepath.Dir(real)), v.HostPathType != "FileOrCreate", mapped)
		if err == nil || errors.Is(err, fs.ErrExist) { // another pod may have been faster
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

// allowed fails unless the node allows a path, which resolves to real. It returns the outermost allowed directory above real. The result
// is "" if there is none, because real is itself an entry of --host-path-allow. No pod can then replace it with a link.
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

// create creates a directory with its parents, or an empty file. No link can lead it out of top, which is a directory above path.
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
		err = cmp.Or(root.MkdirAll(filepath.Dir(name), 0o755), root.Mkdir(name, 0o755))
	}
	if err != nil {
		return err
	}
	f, err := root.OpenFile(name, flags, 0o644)
	if err != nil {
		return err
	}
	defer f.Close()
	// A pod that mounts the parent could have put another directory in the place of the new one. That directory must keep its owner.
	if _, err := f.Readdirnames(1); !mapped || isDir && (err != io.EOF || !isAt(f, root, name)) {
		return nil
	}
	return f.Chown(container.FirstMappedID, container.FirstMappedID)
}

// readPublic returns the first MiB of a file that pods may control. It returns "" unless the file is regular, readable for all users and
// inside top. The agent thus opens no device or pipe, and reveals no private file.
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
	f, _ := os.OpenFile(fmt.Sprint("/proc/self/fd/", fd), unix.O_NONBLOCK, 0) // a nil file fails to read
	defer f.Close()
	data, _ := io.ReadAll(io.LimitReader(f, 1<<20))
	return string(data)
}

// isAt reports whether name is the open file f, and not a link to it.
func isAt(f *os.File, root *os.Root, name string) bool {
	opened, _ := f.Stat()
	found, _ := root.Lstat(name)
	return os.SameFile(opened, found)
}

// contains reports whether path is dir or lies below it. Both must be clean and absolute.
func contains(dir, path string) bool {
	return path == dir || dir == "/" || dir != "" && strings.HasPrefix(path, dir+"/")
}

// maxLinks limits the symbolic links in one path, as Linux does.
const maxLinks = 40

// resolve follows the symbolic links in an absolute path, which need not exist. It also returns the directory of each link. real is "" if
// the path has too many links.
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

// resolveAllowed resolves the entries of --host-path-allow. It omits an entry with a link that a pod could have made or moved. Otherwise a
// pod that mounts /srv could allow any path, if /srv/data is an entry too.
func resolveAllowed(allow []string) (trusted []string) {
	all := make([]string, len(allow))
	linkDirs := make([][]string, len(allow))
	for i, entry := range allow {
		all[i], linkDirs[i] = resolve(entry)
	}
	podsCanChange := func(dir string) bool {
		for ; slices.ContainsFunc(all, func(entry string) bool { return contains(entry, dir) }); dir = filepath.Dir(dir) {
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

// WithResolvedPaths returns the entries of --host-path-allow as they are written, and also with their symbolic links resolved.
func WithResolvedPaths(allow []string) []string {
	all := resolveAllowed(allow)
	for _, entry := range allow {
		all = append(all, filepath.Clean(entry))
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// unmappedFileSystems lists the usual file systems without ID-mapped mounts, by their numbers in statfs(2).
var unmappedFileSystems = []uint32{
	unix.NFS_SUPER_MAGIC, unix.CIFS_SUPER_MAGIC, unix.SMB2_SUPER_MAGIC, unix.V9FS_MAGIC, unix.FUSE_SUPER_MAGIC, unix.OVERLAYFS_SUPER_MAGIC,
	unix.RAMFS_MAGIC,
}

// foreignPath is a mounted host path whose owner or group does not exist in the container's user namespace, or whose mode
// denies the access to a user other than root.
type foreignPath struct {
	// owner and remedy are parts of a sentence for the user.
	owner, remedy string
	// denied is "read", "write to" or "connect to" if the path's mode denies that access, and otherwise empty.
	denied string
	isDir  bool
}

// foreign returns nil unless m is a foreignPath. Without a user namespace, it checks only claims.
func (b *Builder) foreign(p *spec.Pod, cfg *container.ContainerConfig, m container.Mount) *foreignPath {
	oneUser := b.Node.Isolation == container.IsolationUser
	st := new(unix.Stat_t)
	nodeUsers := !oneUser && (cfg.Image == "" || !b.userNamespace(p))
	if m.Source == "" || nodeUsers && (!m.Claim || cfg.UID <= 0) {
		return nil
	}
	source, _ := resolve(m.Source)
	path, _ := resolve(filepath.Join(source, m.SubPath))
	if !contains(source, path) || unix.Stat(path, st) != nil { // the runtime refuses or creates such a subPath
		return nil
	}
	out := &foreignPath{denied: "write to", isDir: st.Mode&unix.S_IFMT == unix.S_IFDIR}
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
		// The container's root overrides the mode of a path that is not foreign. Another user can't, even in a path that muster created.
		foreign = foreign || !permitted && cfg.UID != 0 && !slices.Contains(cfg.AddCapabilities, "DAC_OVERRIDE")
		if group := int(st.Gid % container.FirstMappedID); ids.has(st.Gid) && !permitted && ids.permits(cfg.UID, []int{group}, st, need) {
			out.remedy = fmt.Sprintf("add %d to supplementalGroups, or ", group)
		}
	}
	if !foreign || m.Claim && int(st.Uid) == uid { // a program may protect its own files
		return nil
	}
	if permitted {
		out.denied = ""
	}
	user := cmp.Or(map[uint32]string{0: "root", container.FirstMappedID: "the pods' root"}[st.Uid], fmt.Sprint("user ", st.Uid))
	out.owner = fmt.Sprintf("%s belongs to %s (owner %d:%d, mode %04o) on the node", path, user, st.Uid, st.Gid, st.Mode&0o7777)
	out.remedy += fmt.Sprintf(`run "chown %d:%d %s" on the node`, uid, gid, path)
	return out
}

// maxCheckedFiles limits how many files of a claim are checked at each start of a container.
const maxCheckedFiles = 100

// deniedInClaim returns a file of a mounted claim to which the container has no access, or nil. It checks the mounted path and its entries,
// because the top directory of a claim is open to all users.
func (b *Builder) deniedInClaim(p *spec.Pod, cfg *container.ContainerConfig, m container.Mount) *foreignPath {
	dir, _ := os.OpenFile(filepath.Join(m.Source, m.SubPath), unix.O_DIRECTORY, 0) // a nil file has no entries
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

// diskIDs relates the IDs of a pod's user namespace to the IDs in a host path. Only root differs, unless the file system has no ID-mapped
// mounts. All IDs are then shifted. The supervisor's hostPathMap defines the mapping.
type diskIDs struct {
	shifted bool
	// unchanged is true for a container without a user namespace.
	unchanged bool
}

// idsOf returns the diskIDs for the file system of a path.
func idsOf(path string) diskIDs {
	var disk unix.Statfs_t
	return diskIDs{shifted: unix.Statfs(path, &disk) == nil && slices.Contains(unmappedFileSystems, uint32(disk.Type))}
}

// of returns the ID on disk of a container's ID.
func (d diskIDs) of(id int) int {
	if !d.unchanged && (d.shifted || id == 0) {
		return container.FirstMappedID + id
	}
	return id
}

// has reports whether an ID on disk exists in the user namespace.
func (d diskIDs) has(onDisk uint32) bool {
	id := int(onDisk % container.FirstMappedID)
	return d.unchanged || id < spec.UserNamespaceIDs && d.of(id) == int(onDisk)
}

// permits reports whether a foreign file's mode gives a container's user the bits in need. Capabilities have no effect on such a file.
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
