package supervisor

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// noExecFlags are the mount flags for a file system without executables or devices.
const noExecFlags = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC

// nullDevice is the device number of /dev/null: major 1, minor 3.
const nullDevice = 1<<8 | 3

// These lists define a container's devices and its protected paths. The devices come from the OCI
// runtime specification. The read-only and masked paths are Kubernetes' defaults.
var (
	devices      = []string{"null", "zero", "full", "random", "urandom", "tty"}
	readOnlyProc = []string{"bus", "fs", "irq", "sys", "sysrq-trigger"}
	maskedProc   = []string{
		"acpi", "asound", "interrupts", "kcore", "keys", "latency_stats", "sched_debug", "scsi", "timer_list", "timer_stats",
	}
	maskedSys = []string{"/sys/firmware", "/sys/devices/virtual/powercap"}
)

// imageMounts makes the image the root of this mount namespace, and mounts everything else into it.
// The image is untrusted, so its paths are resolved only after the host's root is detached. /proc
// is mounted last, because its links point back to the host.
func imageMounts(c *initConfig) error {
	if slices.ContainsFunc(c.Mounts, func(m Mount) bool { return filepath.Clean(m.Target) == "/proc" || below(m.Target, "/proc") }) {
		return errors.New("a volume can't be mounted in /proc")
	}
	var hide []string
	if slices.ContainsFunc(c.Mounts, func(m Mount) bool { return m.HostPath }) {
		hide = c.Hidden
	}
	hidden, err := newHider(hide, filepath.Dir(c.workDir))
	if err != nil {
		return errors.New("find muster's directories: " + err.Error())
	}
	mounts, err := c.openMounts(c.Image.PodDir, hidden)
	if err != nil {
		return err
	}
	proc, err := cloneTree(&Mount{Source: "/proc"})
	if err != nil {
		return err
	}
	if err := c.Image.mount(filepath.Dir(c.temp), c.isolation, podUsersFD); err != nil {
		return err
	}
	if err := c.systemMounts(); err != nil {
		return err
	}
	if err := pivotRoot(); err != nil {
		return err
	}
	if err := c.volumeMounts(mounts); err != nil {
		return err
	}
	if err := reopenStdin(); err != nil {
		return err
	}
	// The container's first process later mounts the container's own /proc. In a user namespace,
	// the kernel allows that only if a /proc is already visible. So mount the host's /proc now; the
	// new mount will cover it.
	return attachTree(proc, "/proc")
}

// reopenStdin switches stdin from the host's /dev/null to the container's /dev/null. Otherwise the
// container's root user could change the owner and mode of the host's file through /dev/stdin.
//
// reopenStdin fails if a volume has replaced /dev/null. protectProc hides files by mounting the
// open device over them, and so relies on this check.
func reopenStdin() error {
	how := &unix.OpenHow{Flags: unix.O_RDWR | unix.O_NOCTTY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS}
	null, err := unix.Openat2(unix.AT_FDCWD, os.DevNull, how)
	if err != nil {
		return errors.New("open " + os.DevNull + ", which no mount may cover: " + err.Error())
	}
	var st unix.Stat_t
	if err := unix.Fstat(null, &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFCHR || st.Rdev != nullDevice {
		return errors.New("a mount covers " + os.DevNull)
	}
	return os.NewSyscallError("dup", unix.Dup3(null, unix.Stdin, 0))
}

// asRoot runs f with the file system UID and GID of the image's root user, so that this user owns
// the files that f creates. The thread keeps its capabilities.
func (i *Image) asRoot(f func() error) error {
	if i.Users.Size == 0 {
		return f()
	}
	const noSetuidFixup = 1 << 2 // SECBIT_NO_SETUID_FIXUP
	if err := unix.Prctl(unix.PR_SET_SECUREBITS, noSetuidFixup, 0, 0, 0); err != nil {
		return os.NewSyscallError("set securebits", err)
	}
	unix.Setfsuid(i.Users.First)
	unix.Setfsgid(i.Users.First)
	err := f()
	unix.Setfsuid(os.Geteuid())
	unix.Setfsgid(os.Getegid())
	return errors.Join(err, unix.Prctl(unix.PR_SET_SECUREBITS, 0, 0, 0, 0))
}

// mount mounts the image on dir with overlayfs, and changes the working directory to the new mount.
// The writable layer is also stored in dir, which belongs to one container instance. If i.Users is
// set, the parameter users must be a file descriptor of the matching user namespace.
func (i *Image) mount(dir string, isolation Isolation, users int) error {
	if i.Users.Size > 0 {
		layers, err := cloneTree(&Mount{Source: i.LayerDir})
		if err != nil {
			return err
		}
		if err := mapIDs(layers, users); err != nil {
			return os.NewSyscallError("map the ids of the layers", err)
		}
		if err := attachTree(layers, i.LayerDir); err != nil {
			return err
		}
	}
	// Use relative paths for the layers, to keep the mount options short. Also, an absolute path
	// might contain a comma or colon, which would break the options.
	if err := os.Chdir(i.LayerDir); err != nil {
		return err
	}
	own, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	var top unix.Stat_t
	if err := unix.Stat(i.Layers[0], &top); err != nil {
		return os.NewSyscallError("open the top layer", err)
	}
	upper, work := filepath.Join(fdPath(own), upperDir), filepath.Join(fdPath(own), tmpDir)
	if err := unix.Mkdir(upper, 0o700); err != nil {
		return os.NewSyscallError("create the writable layer", err)
	}
	if err := errors.Join(unix.Chown(upper, int(top.Uid), int(top.Gid)), unix.Chmod(upper, top.Mode&0o7777|0o755)); err != nil {
		return os.NewSyscallError("set the owner of /", err)
	}
	// Without the option "volatile", every container exit would sync the whole file system.
	// Skipping the sync is safe, because a writable layer is never reused after a crash.
	options := "volatile,index=off,lowerdir=" + strings.Join(i.Layers, ":") + ",upperdir=" + upper + ",workdir=" + work
	if isolation == IsolationUser {
		options += ",userxattr"
	}
	if err := unix.Mount("overlay", dir, "overlay", unix.MS_NODEV, options); err != nil {
		return os.NewSyscallError("mount overlayfs", err)
	}
	return os.Chdir(dir)
}

// systemMounts mounts dev and sys in the working directory, which later becomes the container's
// root.
func (c *initConfig) systemMounts() error {
	for _, dir := range []string{"proc", "dev", "sys"} {
		switch fi, err := os.Lstat(dir); {
		case err != nil:
			if err := os.Mkdir(dir, 0o755); err != nil {
				return err
			}
		case !fi.IsDir():
			return errors.New("/" + dir + " of the image is not a directory")
		}
	}
	if err := c.mountDev(); err != nil {
		return errors.New("mount /dev: " + err.Error())
	}
	if err := c.mountSys(); err != nil {
		return errors.New("mount /sys: " + err.Error())
	}
	return nil
}

// mountDev creates /dev with the standard devices.
func (c *initConfig) mountDev() error {
	if err := unix.Mount("tmpfs", "dev", "tmpfs", unix.MS_NOSUID, "mode=755,size=64m"); err != nil {
		return err
	}
	// No device cgroup limits the container, so a device file that the container creates could give
	// access to the host's devices. If the container may create such files, all its writable file
	// systems need the mount flag nodev, including /dev. Each standard device then becomes a
	// separate mount without nodev, so that it stays usable. The flag is also needed if the
	// container has no PID namespace of its own: another container could then create device files
	// here through /proc/PID/root.
	mayMknod := c.isolation == IsolationFull && !c.mapped() && (c.DropCapabilities&(1<<unix.CAP_MKNOD) == 0 || c.pids != pidsOfContainer)
	for _, name := range devices {
		if err := c.makeDevice("dev/"+name, mayMknod); err != nil {
			return err
		}
	}
	if mayMknod {
		if err := unix.MountSetattr(unix.AT_FDCWD, "dev", 0, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NODEV}); err != nil {
			return err
		}
	}
	err := errors.Join(
		os.Symlink("/proc/self/fd", "dev/fd"), os.Symlink("pts/ptmx", "dev/ptmx"),
		os.Symlink(fdPath(0), "dev/stdin"), os.Symlink(fdPath(1), "dev/stdout"), os.Symlink(fdPath(2), "dev/stderr"),
		os.Mkdir("dev/pts", 0o755), os.Mkdir("dev/mqueue", 0o755), mkdirSticky("dev/shm"),
	)
	if err != nil {
		return err
	}
	if err := unix.Mount("mqueue", "dev/mqueue", "mqueue", noExecFlags, ""); err != nil && err != unix.ENODEV {
		return err
	}
	options := "newinstance,ptmxmode=0666,mode=0620"
	if c.isolation == IsolationFull {
		const ttyGroup = 5
		options += ",gid=" + strconv.Itoa(c.nodeID(ttyGroup))
	}
	if err := unix.Mount("devpts", "dev/pts", "devpts", unix.MS_NOSUID|unix.MS_NOEXEC, options); err != nil || !c.mapped() {
		return err
	}
	root := c.nodeID(0)
	return errors.Join(os.Chown("dev/pts", root, root), os.Chown("dev/mqueue", root, root))
}

// makeDevice creates the container's own copy of the host's device at the same path. If asMount is
// true, it also mounts the copy on itself. If the agent may not create devices, makeDevice mounts
// the host's device instead.
func (c *initConfig) makeDevice(path string, asMount bool) error {
	var host unix.Stat_t
	if err := unix.Stat("/"+path, &host); err != nil {
		return os.NewSyscallError("stat /"+path, err)
	}
	if unix.Mknod(path, unix.S_IFCHR, int(host.Rdev)) == nil {
		if err := unix.Chmod(path, 0o666); err != nil || !asMount {
			return err
		}
		return unix.Mount(path, path, "", unix.MS_BIND, "")
	}
	device, err := cloneTree(&Mount{Source: "/" + path})
	// A read-only mount prevents chown and chmod of the host's device. Writes to the device still
	// work.
	if err == nil && c.isolation == IsolationFull {
		err = setMountAttrs(device, unix.MOUNT_ATTR_RDONLY)
	}
	if err != nil {
		return err
	}
	return errors.Join(unix.Mknod(path, unix.S_IFREG, 0), attachTree(device, path))
}

func (c *initConfig) mountSys() error {
	// A non-root agent can't mount a new sysfs, so reuse the host's /sys.
	if c.isolation == IsolationUser {
		sys, err := readOnlyTree("/sys")
		if err != nil {
			return err
		}
		if err := attachTree(sys, "sys"); err != nil {
			return err
		}
	} else if err := unix.Mount("sysfs", "sys", "sysfs", noExecFlags|unix.MS_RDONLY, ""); err != nil {
		return err
	}
	for _, path := range maskedSys {
		if err := maskPath("." + path); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	if slices.ContainsFunc(c.Mounts, func(m Mount) bool { return below(m.Target, CgroupDir) }) {
		return unix.Mount("tmpfs", "."+CgroupDir, "tmpfs", noExecFlags, "mode=755,size=4k")
	}
	return nil
}

// protectProc adds the system calls that protect /proc. They hide the files that leak information
// about the host. They also make the files that configure the host read-only. null is a descriptor
// of the container's /dev/null.
func (c *syscallList) protectProc(null int) {
	readOnly := &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}
	for _, name := range slices.Concat(readOnlyProc, maskedProc) {
		path := "/proc/" + name
		switch fi, err := os.Lstat(path); {
		case err != nil: // this kernel does not have the file
		case slices.Contains(readOnlyProc, name):
			c.add("protect "+path, unix.SYS_MOUNT, path, path, 0, unix.MS_BIND|unix.MS_REC, 0)
			c.add("protect "+path, unix.SYS_MOUNT_SETATTR, unix.AT_FDCWD, path, 0, unsafe.Pointer(readOnly), unix.MOUNT_ATTR_SIZE_VER0)
		case fi.IsDir():
			c.add("mask "+path, unix.SYS_MOUNT, "tmpfs", path, "tmpfs", noExecFlags|unix.MS_RDONLY, 0)
		default:
			c.add("mask "+path, unix.SYS_MOUNT, fdPath(null), path, 0, unix.MS_BIND, 0)
		}
	}
}

// volumeMounts mounts the volumes and creates the directories that the container expects. The image
// must already be the root directory of this process.
func (c *initConfig) volumeMounts(mounts []openMount) error {
	if err := mkdirSticky(privateTmp); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	for _, dir := range c.Image.Volumes {
		err := makePath(dir, true, maxLinks)
		// With ReadOnlyRoot, the end of this function makes the root file system read-only. Make
		// dir a separate mount, so that it stays writable.
		if err == nil && c.ReadOnlyRoot {
			err = unix.Mount(dir, dir, "", unix.MS_BIND|unix.MS_REC, "")
		}
		if err != nil {
			return errors.New("volume " + dir + " of the image: " + err.Error())
		}
	}
	if err := c.arrange(mounts); err != nil {
		return err
	}
	for _, m := range mounts {
		err := makePath(m.Target, m.isDir, maxLinks)
		if err == nil {
			err = m.attach()
		}
		if err != nil {
			return errors.New("mount " + m.Target + ": " + err.Error())
		}
	}
	if err := makePath(filepath.Join("/", c.WorkingDir), true, maxLinks); err != nil {
		return errors.New("working directory: " + err.Error())
	}
	if c.ReadOnlyRoot {
		return makeReadOnly("/", 0)
	}
	return nil
}

// mkdirSticky creates a world-writable directory with the sticky bit, like /tmp.
func mkdirSticky(dir string) error {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	return os.Chmod(dir, 0o777|os.ModeSticky)
}

// maxLinks limits the symbolic links in one path, as Linux does.
const maxLinks = 40

// makePath creates a directory or an empty file at path if nothing exists there. It also creates
// missing parent directories. If path is a dangling symbolic link, it creates the link's target, as
// containerd does. The parameter links limits how many such links it follows.
func makePath(path string, isDir bool, links int) error {
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	// Do not use filepath.Clean. It would remove "link/..", which really means the parent of the
	// link's target.
	path = strings.TrimRight(path, "/")
	parent, _ := filepath.Split(path)
	err := createEmpty(path, isDir)
	if errors.Is(err, unix.ENOENT) {
		if err := makePath(parent, true, links); err != nil {
			return err
		}
		err = createEmpty(path, isDir)
	}
	if !errors.Is(err, unix.EEXIST) {
		return err
	}
	switch target, err := os.Readlink(path); {
	case err != nil:
		return nil // the path exists now, and is not a dangling link
	case links == 0:
		return os.NewSyscallError("create "+path, unix.ELOOP)
	case filepath.IsAbs(target):
		return makePath(target, isDir, links-1)
	default:
		return makePath(parent+target, isDir, links-1)
	}
}

func createEmpty(path string, isDir bool) error {
	if isDir {
		return os.NewSyscallError("create "+path, unix.Mkdir(path, 0o755))
	}
	return os.NewSyscallError("create "+path, unix.Mknod(path, unix.S_IFREG|0o644, 0))
}

// tryImage mounts an empty image in dir, to test whether this machine can run images. It prints any
// error except a full disk. The calling process must be in new Linux namespaces, as when it sets up
// a container.
func tryImage(self []string, dir string, isolation Isolation, ids IDRange) int {
	image := Image{LayerDir: filepath.Join(dir, "layers"), Layers: []string{"1"}, Users: ids}
	err := stopPropagation()
	if err == nil {
		err = os.MkdirAll(filepath.Join(image.LayerDir, "1"), 0o755)
	}
	if err == nil {
		err = mkdirSticky(filepath.Join(dir, tmpDir))
	}
	users := -1
	if err == nil && ids.Size > 0 {
		users, err = newUserNamespaceOf(ids.owner(), self, ids.podMap())
	}
	if err == nil {
		err = image.mount(dir, isolation, users)
	}
	if err == nil {
		err = pivotRoot()
	}
	// Ignore a full disk, because that error does not show whether the machine can run images.
	if err != nil && !errors.Is(err, unix.ENOSPC) {
		os.Stdout.WriteString(err.Error())
	}
	return 0
}
