package supervisor

import (
	"bytes"
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/proc"
)

// maxOpenFiles is a container's limit of open files, unless the agent's hard limit is lower. It is the usual limit under Docker.
const maxOpenFiles = 1 << 20

// initPrograms lists image entrypoints that must run as PID 1. For example, s6-overlay's /init refuses to run otherwise.
var initPrograms = []string{"init", "s6-svscan", "tini", "tini-static"}

// runSetup creates a container's mounts, starts the container's init process as a child of the supervisor, and exits. All
// privileged work happens here. Code in the container could take control of the init process, so that process gets no extra
// privileges.
func runSetup(self, args []string) int {
	if err := setUp(slices.Concat(self, []string{"exec"}, args)); err != nil {
		text := err.Error()
		sendControl(ctlRefused, text[:min(len(text), maxCtl-1)])
		return 1
	}
	sendControl(ctlStarted, "")
	return 0
}

func setUp(serverArgv []string) error {
	var c initConfig
	if err := c.read(); err != nil {
		return err
	}
	// All processes of the container inherit this value. Lowering it may need CAP_SYS_RESOURCE; without that, they keep the agent's.
	if err := os.WriteFile("/proc/self/oom_score_adj", []byte(strconv.Itoa(c.OOMScoreAdj)), 0); err != nil && !errors.Is(err, unix.EACCES) {
		return err
	}
	// Open the host's files first, because the mounts may hide them.
	maps, err := proc.ReadFile("/proc/self/maps")
	if err != nil {
		return err
	}
	server, err := openProgram(serverArgv, maps, c.Image != nil)
	if err != nil {
		return errors.New("open the exec server's program: " + err.Error())
	}
	state, err := newInitState(server, maps)
	if err != nil {
		return err
	}
	plan := &initPlan{flags: unix.CLONE_PARENT}
	if err := unix.Pipe2(plan.report[:], unix.O_CLOEXEC); err != nil {
		return os.NewSyscallError("pipe", err)
	}
	init := &plan.confine
	init.calls = make([]plannedSyscall, 0, 160)
	init.blockSignals(allSignals)
	init.resetSignals()
	c.chownOutput(init)
	for _, step := range []func(*syscallList) error{c.joinCgroups, c.isolate, c.confine} {
		if err := step(init); err != nil {
			return err
		}
	}
	// Close all descriptors of host directories before the container can reach them through /proc/1/fd.
	init.closeOthers(append(server.inherited, server.fd, int(state.events[0].Fd), plan.report[1])...)
	init.add("allow access to /proc/1", unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, 1)
	if err := c.planCommand(&plan.command, plan.report[1]); err != nil {
		return err
	}
	c.planStart(plan)
	return plan.start(state)
}

// planStart adds the last system calls that the init process makes before the command starts. The init process first configures
// whether it dies with the supervisor. Then it waits until the supervisor allows the command to start.
func (c *initConfig) planStart(plan *initPlan) {
	init := &plan.confine
	if c.pids == pidsOfContainer {
		plan.flags |= unix.CLONE_NEWPID
		// The container must die with the supervisor. A command that runs as PID 1 could disable the parent death signal, as
		// "tini -p" does. Allow it to be PID 1 only with IsolationFull, where the holder's death kills the container anyway.
		plan.commandIsInit = c.Image != nil && c.isolation == IsolationFull && slices.Contains(initPrograms, filepath.Base(c.Argv[0]))
		init.add("set parent death signal", unix.SYS_PRCTL, unix.PR_SET_PDEATHSIG, int(unix.SIGKILL))
	} else { // the init process must outlive the supervisor, so that the container's processes can still be found and killed
		init.add("become subreaper", unix.SYS_PRCTL, unix.PR_SET_CHILD_SUBREAPER, 1)
	}
	init.add("report to the supervisor", unix.SYS_WRITE, initCtlFD, string(rune(ctlForked)), 1)
	init.add("wait for the supervisor", unix.SYS_READ, initCtlFD, unsafe.Pointer(new(byte)), 1)
}

// planCommand adds the system calls that execute the container's command.
func (c *initConfig) planCommand(main *syscallList, report int) error {
	if len(c.Argv) == 0 {
		return errors.New("no command")
	}
	name, dir := c.Argv[0], cmp.Or(c.WorkingDir, "/")
	op := "exec " + strconv.Quote(name)
	if slices.ContainsFunc(slices.Concat(c.Argv, c.Env), func(s string) bool { return strings.ContainsRune(s, 0) }) {
		return errors.New(op + ": an argument or a variable has a zero byte")
	}
	main.add("report to the supervisor", unix.SYS_WRITE, initCtlFD, string(rune(ctlMain)), 1)
	main.closeOthers(report)
	main.add("start a session", unix.SYS_SETSID)
	main.add("set timer slack", unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, c.slack)
	if c.pids != pidsOfContainer {
		main.add("set parent death signal", unix.SYS_PRCTL, unix.PR_SET_PDEATHSIG, int(unix.SIGKILL))
	}
	main.add("working directory "+dir, unix.SYS_CHDIR, dir)
	main.blockSignals(0)
	argv, env := cStrings(c.Argv), cStrings(c.Env)
	if strings.Contains(name, "/") {
		main.add(op, unix.SYS_EXECVE, name, argv, env)
		return nil
	}
	for _, file := range searchPath(name, dir, c.Env) {
		main.add("", unix.SYS_FACCESSAT, unix.AT_FDCWD, file, unix.X_OK).condition = true
		// A directory passes the check above, but execve fails with EACCES. Continue the search in that case.
		main.add(op, unix.SYS_EXECVE, file, argv, env).tolerate = unix.EACCES
	}
	main.add(op+notInPath, failTrap)
	return nil
}

// chownOutput lets the container open /dev/stdout and /dev/stderr, even after its entrypoint has switched to another user.
func (c *initConfig) chownOutput(child *syscallList) {
	for _, fd := range []int{unix.Stdout, unix.Stderr} {
		child.add("set the mode of the output", unix.SYS_FCHMOD, fd, 0o666)
		child.add("set the owner of the output", unix.SYS_FCHOWN, fd, c.nodeID(c.UID), c.nodeID(c.GID))
	}
}

// isolate sets the container's hostname and creates its mounts. /proc is mounted later by the container's init process, because
// the calling process is outside the container's PID namespace.
func (c *initConfig) isolate(child *syscallList) error {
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
	if c.hostname != "" && c.isolation == IsolationUser { // with IsolationFull, the supervisor has set the hostname
		if err := unix.Sethostname([]byte(c.hostname)); err != nil {
			return errors.New("set host name " + c.hostname + ": " + err.Error())
		}
	}
	if err := stopPropagation(); err != nil {
		return err
	}
	// Mount a new /proc, unless the container is in the host's PID namespace and the agent is not root. The kernel forbids that case.
	if c.pids != pidsOfNode || c.isolation == IsolationFull {
		child.add("mount /proc", unix.SYS_MOUNT, "proc", "/proc", "proc", noExecFlags, 0)
	}
	if c.Image == nil {
		return hostMounts(c)
	}
	child.protectProc()
	child.add("make a cgroup namespace", unix.SYS_UNSHARE, unix.CLONE_NEWCGROUP)
	// Join a new keyring so that the container cannot use the agent's keys. An error means that keyrings are unavailable.
	unix.KeyctlInt(unix.KEYCTL_JOIN_SESSION_KEYRING, 0, 0, 0, 0)
	return c.Image.asRoot(func() error { return imageMounts(c) })
}

// confine adds the system calls that drop all privileges that the container must not have. The order matters, because the earlier
// steps need capabilities that the later steps drop.
func (c *initConfig) confine(child *syscallList) error {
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
		// To save system calls, skip capabilities that are already missing from the bounding set. Skip none if the child enters a
		// user namespace (c.mapped), because that gives it all capabilities again.
		has, err := unix.PrctlRetInt(unix.PR_CAPBSET_READ, uintptr(n), 0, 0, 0)
		if c.DropCapabilities&(1<<n) != 0 && err == nil && (has == 1 || c.mapped()) {
			child.add("drop a capability", unix.SYS_PRCTL, unix.PR_CAPBSET_DROP, n)
		}
	}
	if c.NoNewPrivileges {
		child.add("set no_new_privs", unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1)
	}
	if err := c.installSeccomp(child); err != nil {
		return err
	}
	if c.isolation != IsolationUser { // with IsolationUser, the ID mapping already selects the user
		c.switchUser(child)
	}
	return c.setCapabilities(child)
}

func (c *initConfig) installSeccomp(child *syscallList) error {
	const size = int(unsafe.Sizeof(unix.SockFilter{}))
	switch n := len(c.Seccomp); {
	case n == 0:
		return nil
	case n%size != 0 || n/size > unix.BPF_MAXINSNS:
		return errors.New("seccomp: invalid filter")
	case c.isolation == IsolationNone && os.Geteuid() != 0 && !c.NoNewPrivileges:
		return errors.New("seccomp: an agent without mount namespaces can set a filter only with allowPrivilegeEscalation: false")
	}
	program := bytes.Clone(c.Seccomp) // copy the bytes, because c.Seccomp may not be aligned for unix.SockFilter
	filter := &unix.SockFprog{Len: uint16(len(c.Seccomp) / size), Filter: (*unix.SockFilter)(unsafe.Pointer(&program[0]))}
	child.add("set seccomp filter", unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, unsafe.Pointer(filter))
	return nil
}

func (c *initConfig) switchUser(child *syscallList) {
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

// setCapabilities adds system calls that drop capabilities in the forked child. As after execve, root keeps only the bounding
// set, and other users keep only the ambient set.
func (c *initConfig) setCapabilities(child *syscallList) error {
	header, sets := &unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, new([2]unix.CapUserData)
	if err := unix.Capget(header, &sets[0]); err != nil {
		return os.NewSyscallError("capget", err)
	}
	keep := c.AmbientCapabilities
	if c.UID == 0 || c.UID < 0 && os.Geteuid() == 0 {
		keep = ^c.DropCapabilities
	}
	for i := range sets {
		permitted := sets[i].Permitted & uint32(keep>>(32*i))
		sets[i] = unix.CapUserData{Permitted: permitted, Effective: permitted, Inheritable: uint32(c.AmbientCapabilities >> (32 * i))}
	}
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
	inherited []int
}

// openProgram opens the running binary, so that it can still be executed after pivot_root. In a cgo build, it also opens the
// host's dynamic loader and libraries, because the container image lacks them. Their paths come from the maps argument, which
// must be the content of /proc/self/maps.
func openProgram(argv []string, maps string, inImage bool) (p *program, err error) {
	p = &program{argv: argv, env: os.Environ()}
	p.inherit(initCtlFD)
	p.inherit(initConfFD)
	if p.fd, err = unix.Open(selfExe, unix.O_PATH|unix.O_CLOEXEC, 0); err != nil || !inImage || !isDynamic(maps) {
		return p, err
	}
	var preload []string
	for line := range strings.Lines(maps) {
		f := strings.Fields(line)
		if len(f) != 6 || f[1] != "r-xp" || !strings.Contains(filepath.Base(f[5]), ".so") {
			continue
		}
		fd, err := readOnlyTree(f[5])
		if err != nil {
			return nil, err
		}
		if strings.HasPrefix(filepath.Base(f[5]), "ld-") {
			p.argv = slices.Insert(p.argv, 1, p.inherit(p.fd))
			p.fd = fd
		} else {
			preload = append(preload, p.inherit(fd))
		}
	}
	p.env = append(p.env, "LD_PRELOAD="+strings.Join(preload, ":"))
	return p, nil
}

// inherit keeps fd open across exec, and returns the path by which the program can open it.
func (p *program) inherit(fd int) string {
	unix.FcntlInt(uintptr(fd), unix.F_SETFD, 0)
	p.inherited = append(p.inherited, fd)
	return fdPath(fd)
}

func fdPath(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }
