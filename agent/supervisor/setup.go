package supervisor

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"strconv"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/proc"
)

// maxOpenFiles is a container's limit of open files, unless the agent's hard limit is lower. It is
// the usual limit under Docker.
const maxOpenFiles = 1 << 20

// runSetup creates a container's mounts, starts the container's init process as a child of the
// supervisor, and exits. All privileged work happens here. The init process keeps no extra
// privileges, because every exec inherits what it has.
func runSetup() int {
	if err := setUp(); err != nil {
		text := err.Error()
		sendControl(ctlRefused, text[:min(len(text), maxCtl-1)])
		return 1
	}
	sendControl(ctlStarted, "")
	return 0
}

func setUp() error {
	var c initConfig
	if err := c.read(); err != nil {
		return err
	}
	// All processes of the container inherit this value. Lowering it may need CAP_SYS_RESOURCE.
	// Without that capability the write fails with EACCES, and the processes keep the agent's
	// value.
	if err := os.WriteFile("/proc/self/oom_score_adj", []byte(strconv.Itoa(c.OOMScoreAdj)), 0); err != nil && !errors.Is(err, unix.EACCES) {
		return err
	}
	// Request the AppArmor profile for the next execve. The init process inherits this request, so
	// the profile applies to each command that its children execute.
	if c.Image != nil && c.Image.AppArmor != "" {
		if err := os.WriteFile("/proc/thread-self/attr/apparmor/exec", []byte("exec "+c.Image.AppArmor), 0); err != nil {
			return errors.New("select the AppArmor profile " + c.Image.AppArmor + ": " + err.Error())
		}
	}
	// Read the memory map now, because the container's mounts may hide /proc.
	maps, err := proc.ReadFile("/proc/self/maps")
	if err != nil {
		return err
	}
	plan := &initPlan{flags: unix.CLONE_PARENT}
	main := c.command(c.Argv, c.Env)
	main.tty = c.TTY
	if plan.commandFile, err = main.file(); err != nil {
		return err
	}
	if err := unix.Pipe2(plan.report[:], unix.O_CLOEXEC); err != nil {
		return os.NewSyscallError("pipe", err)
	}
	if err := unix.Pipe2(plan.pauseReady[:], unix.O_CLOEXEC); err != nil {
		return os.NewSyscallError("pipe", err)
	}
	plan.enter.calls = make([]plannedSyscall, 0, 90)
	plan.enter.blockSignals(allSignals)
	plan.enter.resetSignals()
	if !c.TTY {
		c.chownOutput(&plan.enter)
	}
	if err := c.joinCgroups(&plan.enter); err != nil {
		return err
	}
	// A host program uses the host's devices for its input. Open them before creating the mounts,
	// because afterwards a symlink in a volume could lead to any file of the host. A container with
	// an image uses its own devices, which exist only after the mounts. For such a container,
	// reverse the two steps.
	steps := []func(*initPlan) error{c.openInput, c.isolate}
	if c.Image != nil {
		slices.Reverse(steps)
	}
	for _, step := range steps {
		if err := step(plan); err != nil {
			return err
		}
	}
	if c.Image != nil {
		plan.mounts.protectProc(plan.null)
	}
	if err := c.confine(&plan.confine); err != nil {
		return err
	}
	state, err := newInitState(maps, plan.null)
	if err != nil {
		return err
	}
	state.subreaper = c.pids == pidsOfNode
	state.needsReapers = c.needsReapers()
	c.planPIDs(plan)
	c.planStart(plan, state)
	return plan.start(state)
}

// planPIDs selects the PID namespace of the init process's children, and what happens to them when
// the supervisor dies. The init process then waits until the supervisor allows the command to
// start.
func (c *initConfig) planPIDs(plan *initPlan) {
	init := &plan.enter
	switch c.pids {
	case pidsOfContainer:
		// The init process is PID 1 of a namespace that contains the container's namespace, so the
		// container dies with it. The parent death signal kills the init process when the
		// supervisor dies. Switching the user clears this signal, but that happens only with
		// IsolationFull. In that mode, the pod's PID 1 dies with the supervisor, and the kernel
		// then kills the container anyway.
		plan.flags |= unix.CLONE_NEWPID
		init.add("set parent death signal", unix.SYS_PRCTL, unix.PR_SET_PDEATHSIG, int(unix.SIGKILL))
		init.add("make a PID namespace", unix.SYS_UNSHARE, unix.CLONE_NEWPID)
	case pidsOfPod:
		init.add("enter the pod's PID namespace", unix.SYS_SETNS, podPIDsFD, unix.CLONE_NEWPID)
	case pidsOfNode:
		// The init process gets no parent death signal here. It must outlive the supervisor, so
		// that it can kill the container's processes (see killChildren).
		init.add("become subreaper", unix.SYS_PRCTL, unix.PR_SET_CHILD_SUBREAPER, 1)
	}
	if c.pids != pidsOfContainer {
		plan.command.add("set parent death signal", unix.SYS_PRCTL, unix.PR_SET_PDEATHSIG, int(unix.SIGKILL))
	}
	init.add("report to the supervisor", unix.SYS_WRITE, initCtlFD, string(rune(ctlForked)), 1)
	init.add("wait for the supervisor", unix.SYS_READ, initCtlFD, unsafe.Pointer(new(byte)), 1)
}

// planStart adds the system calls that hide muster's file descriptors, memory and process names
// from the container. This is necessary because the container sees each child of the init process
// before the child executes its command, and a reaper all the time.
func (c *initConfig) planStart(plan *initPlan, s *initState) {
	signals := int(s.events[0].Fd)
	keep := []int{initCtlFD, plan.commandFile, plan.report[1], signals, plan.null}
	// A process that is not dumpable hides its memory and environment from processes without
	// privileges. There is one exception: without a PID namespace, a non-root agent must read the
	// environment of the init process to find it.
	dumpable := 0
	if c.pids == pidsOfNode && c.isolation != IsolationFull {
		dumpable = 1
	}
	plan.enter.add("set the process name", unix.SYS_PRCTL, unix.PR_SET_NAME, "-")
	// Switching the user resets the dumpable flag, so set the flag both before and after the
	// switch.
	for _, calls := range []*syscallList{&plan.enter, &plan.confine} {
		calls.add("protect the init process", unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, dumpable)
	}
	unix.CloseOnExec(initCtlFD)
	if c.Image == nil && c.pids == pidsOfContainer {
		ready := plan.pauseReady
		keep = append(keep, ready[:]...)
		plan.pause.add("set the process name", unix.SYS_PRCTL, unix.PR_SET_NAME, pauseName)
		plan.pause.closeOthers(signals, ready[1])
		plan.pause.add("allow access to /proc/1", unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, 1)
		plan.pause.closeOthers(signals)
		plan.awaitPause.add("close a pipe", unix.SYS_CLOSE, ready[1])
		plan.awaitPause.add("wait for process 1", unix.SYS_READ, ready[0], unsafe.Pointer(new(byte)), 1)
		plan.awaitPause.add("close a pipe", unix.SYS_CLOSE, ready[0])
	}
	plan.confine.closeOthers(append(keep, plan.held...)...)
}

// chownOutput gives the output pipes to the container's user, so that the container can open
// /dev/stdout and /dev/stderr. As under containerd, other users in the container can't open them.
func (c *initConfig) chownOutput(child *syscallList) {
	for _, fd := range []int{unix.Stdout, unix.Stderr} {
		child.add("set the owner of the output", unix.SYS_FCHOWN, fd, c.nodeID(c.UID), c.nodeID(c.GID))
	}
}

// isolate sets the container's hostname and creates its mounts. /proc is mounted later by the
// container's first process, because the calling process is outside the container's PID namespace.
func (c *initConfig) isolate(plan *initPlan) error {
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
	// Set the hostname only with IsolationUser. With IsolationFull, the supervisor has already set
	// it.
	if c.hostname != "" && c.isolation == IsolationUser {
		if err := unix.Sethostname([]byte(c.hostname)); err != nil {
			return errors.New("set host name " + c.hostname + ": " + err.Error())
		}
	}
	if err := stopPropagation(); err != nil {
		return err
	}
	// Mount a new /proc. Skip this if the container is in the host's PID namespace and the agent
	// does not run as root, because the kernel then forbids the mount.
	if c.pids != pidsOfNode || c.isolation == IsolationFull {
		plan.mounts.add("mount /proc", unix.SYS_MOUNT, "proc", "/proc", "proc", noExecFlags, 0)
	}
	if c.Image == nil {
		return hostMounts(c)
	}
	plan.enter.add("make a cgroup namespace", unix.SYS_UNSHARE, unix.CLONE_NEWCGROUP)
	// Join a new keyring so that the container cannot use the agent's keys. An error means that
	// keyrings are unavailable.
	unix.KeyctlInt(unix.KEYCTL_JOIN_SESSION_KEYRING, 0, 0, 0, 0)
	return c.Image.asRoot(func() error { return imageMounts(c) })
}

// confine adds the system calls that drop all privileges that the container must not have. The
// order matters, because the earlier steps need capabilities that the later steps drop.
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
	if c.Image != nil {
		c.tryWorkingDir(child)
	}
	for n := range 64 {
		// To save system calls, skip capabilities that are already missing from the bounding set.
		// Skip none if the child enters a user namespace (c.mapped), because that gives it all
		// capabilities again.
		has, err := unix.PrctlRetInt(unix.PR_CAPBSET_READ, uintptr(n), 0, 0, 0)
		childHasIt := has == 1 || c.mapped()
		if c.DropCapabilities&(1<<n) != 0 && err == nil && childHasIt {
			child.add("drop a capability", unix.SYS_PRCTL, unix.PR_CAPBSET_DROP, n)
		}
	}
	if c.NoNewPrivileges {
		child.add("set no_new_privs", unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1)
	}
	if err := c.installSeccomp(child); err != nil {
		return err
	}
	// With IsolationUser, no switch is needed, because the ID mapping of the user namespace already
	// selects the user.
	if c.isolation != IsolationUser {
		c.switchUser(child)
	}
	return c.setCapabilities(child)
}

// tryWorkingDir adds the system calls that enter the working directory with the permissions of the
// container's root user. Commands then start in that directory even if their own user may not enter
// it, as under runc. The path comes from an untrusted image, so the calls do not follow the special
// links in /proc.
func (c *initConfig) tryWorkingDir(child *syscallList) {
	how := &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_MAGICLINKS}
	// The planned calls can't pass results to each other. So close initConfFD first. It is then the
	// lowest free descriptor, openat2 returns it, and fchdir can use that known number.
	child.add("close the configuration", unix.SYS_CLOSE, initConfFD)
	child.try(unix.SYS_OPENAT2, unix.AT_FDCWD, c.WorkingDir, unsafe.Pointer(how), unix.SizeofOpenHow)
	child.try(unix.SYS_FCHDIR, initConfFD)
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
	sameIDs := c.UID == os.Geteuid() && c.GID == os.Getegid()
	own := c.UID < 0 || sameIDs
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

// setCapabilities adds system calls that drop capabilities in the forked child. As after execve,
// the root user keeps only the bounding set, and other users keep only the ambient set.
func (c *initConfig) setCapabilities(child *syscallList) error {
	header := &unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	sets := new([2]unix.CapUserData)
	if err := unix.Capget(header, &sets[0]); err != nil {
		return os.NewSyscallError("capget", err)
	}
	keep := c.AmbientCapabilities
	inheritsRoot := c.UID < 0 && os.Geteuid() == 0
	if c.UID == 0 || inheritsRoot {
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

func fdPath(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }
