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

// maxOpenFiles is a container's limit of open files, unless the agent's hard limit is lower. Docker has made this value common.
const maxOpenFiles = 1 << 20

// runSetup builds a container's mount namespace, starts its init as a child of the supervisor, and exits. Everything that needs
// privileges happens here. The init has the rights of the container and no more, because the container can take control of it.
func runSetup(self, args []string) int {
	if err := setUp(slices.Concat(self, []string{"init"}, args)); err != nil {
		sendRefusal(err)
		return 1
	}
	return 0
}

func setUp(argv []string) error {
	var c initConfig
	if err := c.read(); err != nil {
		return err
	}
	inherit(initCtlFD)
	inherit(initConfFD)
	// The host's files are opened first: the mounts may hide them.
	child := newChildCalls()
	if err := child.enterGroups(c.Cgroups); err != nil {
		return err
	}
	init, err := openProgram(argv, c.Image != nil)
	if err != nil {
		return errors.New("open the init's program: " + err.Error())
	}
	if err := c.giveOutput(); err != nil {
		return err
	}
	if err := c.isolate(child); err != nil {
		return err
	}
	if err := c.confine(child); err != nil {
		return err
	}
	flags := uintptr(unix.CLONE_PARENT)
	if c.pids == pidsOfContainer { // otherwise the init has to outlive the supervisor, to kill the container's processes
		flags |= unix.CLONE_NEWPID
		child.add("set parent death signal", unix.SYS_PRCTL, unix.PR_SET_PDEATHSIG, int(unix.SIGKILL))
	}
	child.add("report to the supervisor", unix.SYS_WRITE, initCtlFD, string(rune(ctlForked)), 1)
	child.add("start the init", unix.SYS_EXECVEAT, init.fd, "", init.argv, init.env, unix.AT_EMPTY_PATH)
	return child.run(flags)
}

// giveOutput lets the container open /dev/stdout and /dev/stderr by name, also after its entry point has switched to another user.
func (c *initConfig) giveOutput() error {
	for _, fd := range []int{unix.Stdout, unix.Stderr} {
		if err := errors.Join(unix.Fchmod(fd, 0o666), unix.Fchown(fd, c.nodeID(c.UID), -1)); err != nil {
			return errors.New("give stdout and stderr to the container's user: " + err.Error())
		}
	}
	return nil
}

// isolate sets the host name and makes the mounts. It leaves /proc to the child, which is in the container's PID namespace.
func (c *initConfig) isolate(child *childCalls) error {
	if err := os.Chdir("/"); err != nil {
		return err
	}
	if c.isolation == IsolationNone {
		if c.ReadOnlyRoot {
			return errors.New("read-only root: needs a mount namespace")
		}
		for _, m := range c.Mounts {
			if m.Source != m.Target || m.SubPath != "" {
				return errors.New("mount " + m.Target + ": needs a mount namespace")
			}
		}
		return nil
	}
	if c.hostname != "" && c.isolation == IsolationUser { // otherwise the supervisor has set it
		if err := unix.Sethostname([]byte(c.hostname)); err != nil {
			return errors.New("set host name " + c.hostname + ": " + err.Error())
		}
	}
	if err := stopPropagation(); err != nil {
		return err
	}
	if c.pids != pidsOfNode || c.isolation == IsolationFull { // only the owner of a PID namespace may mount its /proc
		child.add("mount /proc", unix.SYS_MOUNT, "proc", "/proc", "proc", inert, 0)
	}
	if c.Image == nil {
		return hostMounts(c)
	}
	child.protectProc()
	child.add("make a cgroup namespace", unix.SYS_UNSHARE, unix.CLONE_NEWCGROUP)
	// The container must not have the agent's keys. This fails where keyrings are unavailable.
	unix.KeyctlInt(unix.KEYCTL_JOIN_SESSION_KEYRING, 0, 0, 0, 0)
	return c.Image.asRoot(func() error { return imageMounts(c) })
}

// confine reduces the child to the container's rights. Each step needs a capability that a later one drops.
func (c *initConfig) confine(child *childCalls) error {
	files := new(unix.Rlimit)
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, files); err != nil {
		return os.NewSyscallError("getrlimit", err)
	}
	files.Cur = min(files.Max, maxOpenFiles)
	child.add("limit open files", unix.SYS_PRLIMIT64, 0, unix.RLIMIT_NOFILE, unsafe.Pointer(files), 0)
	if c.mapped() {
		child.add("enter the pod's user namespace", unix.SYS_SETNS, podUsersFD, unix.CLONE_NEWUSER)
	}
	for n := range 64 {
		// A new user namespace has all capabilities, also those that this process lacks.
		has, err := unix.PrctlRetInt(unix.PR_CAPBSET_READ, uintptr(n), 0, 0, 0)
		if c.DropCapabilities&(1<<n) != 0 && err == nil && (has == 1 || c.mapped()) {
			child.add("drop a capability", unix.SYS_PRCTL, unix.PR_CAPBSET_DROP, n)
		}
	}
	if c.NoNewPrivileges {
		child.add("set no_new_privs", unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1)
	}
	if err := c.filterCalls(child); err != nil {
		return err
	}
	if c.isolation != IsolationUser { // there the id mapping makes the user
		c.switchUser(child)
	}
	return c.setCapabilities(child)
}

func (c *initConfig) filterCalls(child *childCalls) error {
	const size = int(unsafe.Sizeof(unix.SockFilter{}))
	switch n := len(c.Seccomp); {
	case n == 0:
		return nil
	case n%size != 0 || n/size > unix.BPF_MAXINSNS:
		return errors.New("seccomp: not a filter")
	case c.isolation == IsolationNone && os.Geteuid() != 0 && !c.NoNewPrivileges:
		return errors.New("seccomp: without allowPrivilegeEscalation: false only an agent with mount namespaces may set a filter")
	}
	filter := &unix.SockFprog{Len: uint16(len(c.Seccomp) / size), Filter: (*unix.SockFilter)(unsafe.Pointer(&c.Seccomp[0]))}
	child.add("set seccomp filter", unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, unsafe.Pointer(filter))
	return nil
}

func (c *initConfig) switchUser(child *childCalls) {
	own := c.UID < 0 || c.UID == os.Geteuid() && c.GID == os.Getegid()
	if own && len(c.Groups) == 0 && c.Image == nil {
		return
	}
	groups := make([]uint32, len(c.Groups))
	for i, g := range c.Groups {
		groups[i] = uint32(g)
	}
	child.add("keep capabilities", unix.SYS_PRCTL, unix.PR_SET_KEEPCAPS, 1)
	child.add("set supplemental groups", unix.SYS_SETGROUPS, len(groups), unsafe.Pointer(unsafe.SliceData(groups)))
	child.add("switch to group "+strconv.Itoa(c.GID), unix.SYS_SETRESGID, c.GID, c.GID, c.GID)
	child.add("switch to user "+strconv.Itoa(c.UID), unix.SYS_SETRESUID, c.UID, c.UID, c.UID)
}

// setCapabilities replaces the inheritable and ambient capabilities. The exec then gives user 0 the bounding set, and any other user
// the ambient set (capabilities(7)).
func (c *initConfig) setCapabilities(child *childCalls) error {
	header, sets := &unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, new([2]unix.CapUserData)
	if err := unix.Capget(header, &sets[0]); err != nil {
		return os.NewSyscallError("capget", err)
	}
	sets[0].Inheritable, sets[1].Inheritable = uint32(c.AmbientCapabilities), uint32(c.AmbientCapabilities>>32)
	child.add("set capabilities", unix.SYS_CAPSET, unsafe.Pointer(header), unsafe.Pointer(sets))
	for n := range 64 {
		if c.AmbientCapabilities&(1<<n) != 0 {
			child.add("add a capability", unix.SYS_PRCTL, unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, n)
		}
	}
	return nil
}

// program is an open executable with its arguments.
type program struct {
	fd        int
	argv, env []string
}

// openProgram opens this binary so that it can be executed under another root. A build with cgo needs the host's dynamic loader and
// libraries, which an image lacks: it gets them as descriptors.
func openProgram(argv []string, inImage bool) (p program, err error) {
	p = program{argv: argv, env: os.Environ()}
	if p.fd, err = unix.Open(selfExe, unix.O_PATH|unix.O_CLOEXEC, 0); err != nil || !inImage {
		return p, err
	}
	if path, err := os.Readlink(selfExe); err == nil && !strings.HasSuffix(path, " (deleted)") {
		if p.fd, err = readOnlyTree(path); err != nil { // the container reaches the file through /proc/1/exe
			return p, err
		}
	}
	var preload []string
	for _, path := range sharedLibraries() {
		fd, err := readOnlyTree(path)
		if err != nil {
			return p, err
		}
		if strings.HasPrefix(filepath.Base(path), "ld-") {
			p.argv = slices.Insert(p.argv, 1, inherit(p.fd))
			p.fd = fd
		} else {
			preload = append(preload, inherit(fd))
		}
	}
	if len(preload) > 0 {
		p.env = append(p.env, "LD_PRELOAD="+strings.Join(preload, ":"))
	}
	return p, nil
}

// sharedLibraries returns the paths of the loader and the libraries of this process; none for a static binary.
func sharedLibraries() (paths []string) {
	maps, _ := os.ReadFile("/proc/self/maps")
	for line := range strings.Lines(string(maps)) {
		if f := strings.Fields(line); len(f) == 6 && f[1] == "r-xp" && strings.Contains(filepath.Base(f[5]), ".so") {
			paths = append(paths, f[5])
		}
	}
	return paths
}

// inherit keeps a descriptor open in the init, and returns its path there.
func inherit(fd int) string {
	unix.FcntlInt(uintptr(fd), unix.F_SETFD, 0)
	return fdPath(fd)
}

func fdPath(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }
