package unpack

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	whiteoutPrefix = ".wh."
	opaqueWhiteout = ".wh..wh..opq"
	// These sizes are used to estimate disk usage. blockBytes is the assumed size of a disk block.
	// inodeBytes is the assumed size of an inode.
	blockBytes, inodeBytes = 4096, 256
	// maxEntries limits the number of files in a layer.
	maxEntries = 2_000_000
	// maxPathBytes limits the total length of a layer's file paths, which are kept in memory.
	maxPathBytes = 256 << 20
	// maxLinks limits the number of symbolic links that are followed in one path. The kernel has
	// the same limit.
	maxLinks = 40
)

// extractor extracts a layer into "/", following layer.md of the OCI image specification. The
// process must have called chroot first, because nothing else keeps the files inside the image.
type extractor struct {
	rootless bool
	space    SpaceGuard
	buffer   []byte
	// added maps each path that this layer wrote to its tar entry type. Parent directories are
	// included. A whiteout (a tar entry that marks a file as deleted) applies only to lower layers,
	// so it must not delete these paths.
	added     map[string]byte
	pathBytes int
	// dirTimes stores the modification times of directories. They are applied last, because
	// creating a file changes the time of its directory.
	dirTimes map[string]time.Time
	// lastDir is the most recently resolved directory. It exists and has no symlink in its path.
	// Caching it saves work, because the next tar entry is usually in the same directory or in a
	// parent.
	lastDir string
}

func extract(r io.Reader, rootless bool) (sizeBytes int64, err error) {
	e := extractor{
		rootless: rootless, space: SpaceGuard{Dir: "/"}, buffer: make([]byte, 256<<10),
		added: map[string]byte{}, dirTimes: map[string]time.Time{},
	}
	archive := tar.NewReader(r)
	for n := 0; ; n++ {
		h, err := archive.Next()
		if err == io.EOF {
			break
		}
		if err != nil {
			return 0, fmt.Errorf("read tar archive: %w", err)
		}
		if max(n, len(e.added)) >= maxEntries || e.pathBytes > maxPathBytes {
			return 0, fmt.Errorf("more than %d files or %d MiB of file names", maxEntries, maxPathBytes>>20)
		}
		if err := e.apply(h, archive); err != nil {
			return 0, fmt.Errorf("extract %.200q: %w", h.Name, err)
		}
	}
	for dir, t := range e.dirTimes {
		if e.added[dir] == tar.TypeDir {
			// Ignore the error. The call can fail if a later tar entry has replaced a parent
			// directory.
			_ = setTime(dir, t)
		}
	}
	return e.space.total, nil
}

func (e *extractor) apply(h *tar.Header, content io.Reader) error {
	name := path.Clean("/" + h.Name)
	parent := path.Dir(name)
	base := path.Base(name)
	switch {
	case h.Typeflag == tar.TypeXGlobalHeader, strings.Contains(parent, "/"+whiteoutPrefix): // ".wh." directories contain AUFS metadata
		return nil
	case len(name) >= unix.PathMax:
		return unix.ENAMETOOLONG
	case name == "/" && h.Typeflag != tar.TypeDir:
		return errors.New("the root must be a directory")
	case strings.HasPrefix(base, whiteoutPrefix):
		return e.whiteout(parent, base)
	}
	dir, err := e.resolveDir(parent)
	if err != nil {
		return err
	}
	name = path.Join(dir, base)
	linksToDevice := h.Typeflag == tar.TypeLink && e.added[path.Clean("/"+h.Linkname)] == tar.TypeChar
	if h.Typeflag == tar.TypeChar || h.Typeflag == tar.TypeBlock || linksToDevice {
		e.markAdded(name, tar.TypeChar)
		// Do not create the device file. But remove any file that a lower layer has at this path.
		return os.RemoveAll(name)
	}
	e.markAdded(name, h.Typeflag)
	err = e.create(name, h, content)
	if errors.Is(err, unix.EEXIST) {
		err = e.replace(name, h, content)
	}
	// A hard link shares the attributes of its target, so they need not be set.
	if err != nil || h.Typeflag == tar.TypeLink {
		return err
	}
	return e.setAttributes(name, h)
}

func (e *extractor) markAdded(name string, kind byte) {
	for ; e.added[name] != kind; name, kind = path.Dir(name), tar.TypeDir {
		e.added[name] = kind
		e.pathBytes += len(name)
	}
}

// resolveDir resolves all symbolic links in a directory's path. It creates missing directories,
// including the target of a dangling link.
func (e *extractor) resolveDir(name string) (string, error) {
	dir := "/"
	for links := 0; name != ""; {
		var part string
		part, name, _ = strings.Cut(name, "/")
		next := path.Join(dir, part)
		rest, isPrefix := strings.CutPrefix(e.lastDir, next)
		alreadyResolved := isPrefix && (rest == "" || rest[0] == '/')
		if next == "/" || alreadyResolved {
			dir = next
			continue
		}
		info, err := os.Lstat(next)
		switch {
		case errors.Is(err, unix.ENOENT):
			dir = next
			err = e.mkdir(next)
		case err != nil:
		case info.IsDir():
			dir = next
		case info.Mode()&os.ModeSymlink == 0:
			err = unix.ENOTDIR
		case links == maxLinks:
			err = unix.ELOOP
		default:
			links++
			var target string
			if target, err = os.Readlink(next); path.IsAbs(target) {
				dir = "/"
			}
			name = target + "/" + name
		}
		if err != nil {
			return "", err
		}
	}
	e.lastDir = dir
	return dir, nil
}

func (e *extractor) mkdir(name string) error {
	if err := e.space.add(blockBytes); err != nil {
		return err
	}
	return os.Mkdir(name, 0o755)
}

// create creates the file for a tar entry. If the name exists, it fails with EEXIST without reading
// any content.
func (e *extractor) create(name string, h *tar.Header, content io.Reader) error {
	if err := e.space.add(inodeBytes); err != nil {
		return err
	}
	switch h.Typeflag {
	case tar.TypeReg, tar.TypeCont, tar.TypeGNUSparse:
		return e.writeFile(name, h.Size, content)
	case tar.TypeDir:
		return e.mkdir(name)
	case tar.TypeSymlink:
		return os.Symlink(h.Linkname, name)
	case tar.TypeLink:
		return os.Link(path.Clean("/"+h.Linkname), name)
	case tar.TypeFifo:
		return unix.Mkfifo(name, 0o600)
	}
	return fmt.Errorf("unsupported tar entry type %q", h.Typeflag)
}

// replace writes a tar entry to a path that already exists. If the entry and the existing file are
// both directories, the existing contents are kept.
func (e *extractor) replace(name string, h *tar.Header, content io.Reader) error {
	if h.Typeflag == tar.TypeLink && path.Clean("/"+h.Linkname) == path.Clean("/"+h.Name) {
		// The entry is a hard link to itself. GNU tar writes such an entry if it is given the same
		// file twice.
		return nil
	}
	info, err := os.Lstat(name)
	if err != nil {
		return err
	}
	if info.IsDir() && h.Typeflag == tar.TypeDir {
		return nil
	}
	if err := os.RemoveAll(name); err != nil {
		return err
	}
	return e.create(name, h, content)
}

func (e *extractor) writeFile(name string, size int64, content io.Reader) error {
	// Use unix.Open, because os.OpenFile makes five more system calls for each file.
	fd, err := unix.Open(name, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), name)
	defer f.Close()
	for size > 0 {
		n := min(size, int64(len(e.buffer)))
		if err := e.space.add(wholeBlocks(n)); err != nil {
			return err
		}
		if _, err := io.ReadFull(content, e.buffer[:n]); err != nil {
			return err
		}
		if _, err := f.Write(e.buffer[:n]); err != nil {
			return err
		}
		size -= n
	}
	return f.Close()
}

// setAttributes sets a file's owner, extended attributes, mode and time. It sets the owner first,
// because chown clears set-user-ID bits and file capabilities.
func (e *extractor) setAttributes(name string, h *tar.Header) error {
	if uint64(h.Uid) > math.MaxUint32 || uint64(h.Gid) > math.MaxUint32 {
		return fmt.Errorf("owner %d:%d is out of range", h.Uid, h.Gid)
	}
	if !e.rootless {
		if err := os.Lchown(name, h.Uid, h.Gid); err != nil {
			return err
		}
	}
	for key, value := range h.PAXRecords {
		if attr, ok := strings.CutPrefix(key, "SCHILY.xattr."); ok && e.keepsXattr(attr) {
			// Two errors are ignored. ENOTSUP means that the file system has no extended
			// attributes. EPERM is returned for user.* attributes on symlinks and pipes.
			if err := unix.Lsetxattr(name, attr, []byte(value), 0); err != nil && err != unix.ENOTSUP && err != unix.EPERM {
				// Do not wrap err. Callers would treat ENOSPC as a full disk, but here it can also
				// mean that the attribute is too large.
				return fmt.Errorf("set attribute %.100q: %s", attr, err.Error())
			}
		}
	}
	if h.Typeflag != tar.TypeSymlink {
		if err := unix.Chmod(name, uint32(h.Mode&0o7777)); err != nil {
			return err
		}
	}
	if h.Typeflag == tar.TypeDir {
		e.dirTimes[name] = h.ModTime
		return nil
	}
	return setTime(name, h.ModTime)
}

// keepsXattr reports whether an image may set the named extended attribute. Attributes that control
// overlayfs or the node's security modules are not allowed.
func (e *extractor) keepsXattr(attr string) bool {
	isUserAttr := strings.HasPrefix(attr, "user.") && !strings.HasPrefix(attr, "user.overlay.")
	isAllowedACL := strings.HasPrefix(attr, "system.posix_acl_") && !e.rootless
	return attr == "security.capability" || isUserAttr || isAllowedACL
}

func setTime(name string, t time.Time) error {
	ts, err := unix.TimeToTimespec(t)
	if err != nil {
		return err
	}
	return unix.UtimesNanoAt(unix.AT_FDCWD, name, []unix.Timespec{ts, ts}, unix.AT_SYMLINK_NOFOLLOW)
}

func (e *extractor) whiteout(parent, base string) error {
	target := strings.TrimPrefix(base, whiteoutPrefix)
	if target == "" || target == "." || target == ".." {
		return errors.New("the whiteout names no file")
	}
	for p := parent; p != "/"; p = path.Dir(p) {
		if kind, ok := e.added[p]; ok && kind != tar.TypeDir {
			// This layer has replaced a parent directory with another type of file, so the file to
			// delete is already gone.
			return nil
		}
	}
	dir, err := e.resolveDir(parent)
	switch {
	case errors.Is(err, unix.ENOTDIR):
		return nil
	case err != nil:
		return err
	case base == opaqueWhiteout:
		e.markAdded(dir, tar.TypeDir)
		return e.removeLower(dir)
	}
	return e.removeLower(path.Join(dir, target))
}

// removeLower recursively removes the named file or directory, but keeps the files that the current
// layer wrote.
func (e *extractor) removeLower(name string) error {
	kind, added := e.added[name]
	if !added {
		return os.RemoveAll(name)
	}
	if kind != tar.TypeDir {
		return nil
	}
	entries, err := os.ReadDir(name)
	for _, entry := range entries {
		if err := e.removeLower(path.Join(name, entry.Name())); err != nil {
			return err
		}
	}
	return err
}
