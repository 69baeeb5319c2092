package supervisor

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/dirtree"
	"github.com/musterhq/muster/internal/sys/proc"
)

// instance is one run of a container. It goes through these states:
//
//   - Starting: starting is true and started is open. The agent still sees the previous instance.
//   - Running: started is closed, startErr is nil and starting is false.
//   - Exited: exited is closed. The setup and init processes are reaped, but output may still be in
//     the pipes.
//   - Done: done is closed. The log is complete, and rec has the exit status.
//
// If the start fails, started is closed with startErr set, and starting stays true. The agent never
// sees such an instance: pod.start kills it, waits until it is done, and restores the previous one.
// In all cases, started is closed before done.
type instance struct {
	pod *pod
	rec ContainerRecord
	ctl *net.UnixConn
	log *logFile
	// conf is set before the instance starts, and does not change afterwards.
	conf *initConfig
	// execs counts the open connections on which the agent runs commands in this container. drains
	// counts the output pipes of finished commands that stay open, because a background job can
	// still write to them.
	execs, drains atomic.Int32
	// oomFile is the cgroup file that counts OOM kills.
	oomFile string
	// oomBefore is the value of the cgroup's OOM kill counter when this container instance started.
	oomBefore int64
	// started is closed when the start has succeeded or failed. After a failure, startErr has the
	// cause.
	started  chan struct{}
	startErr error
	// done is closed when the instance has exited and rec is final.
	done chan struct{}
	// exited is closed when the instance's processes have exited. Their last output may still be in
	// the pipes.
	exited chan struct{}
	// unreaped waits until the container's setup process and init process have both been reaped.
	unreaped sync.WaitGroup
	// streams counts the goroutines that read the output pipes.
	streams    sync.WaitGroup
	pipes      [2]*os.File
	stopSignal syscall.Signal

	// The remaining fields are guarded by pod.mu.
	// starting is true until the container's command has started.
	starting bool
	// previous is the container's previous instance, or nil. The supervisor keeps reporting it
	// until the new instance has started.
	previous *instance
	// setup is the PID of the process that sets up the container. The init process inherits this
	// number as its Unix session ID and process group ID.
	setup int
	// pid is the PID of the init process. It is 0 before that process is ready, and after it is
	// reaped.
	pid int
	// main is the PID of the container's command. After the command has exited, another process may
	// have this PID.
	main   int
	killed bool
	status exitStatus
	// statusReported is true once the init process has reported the command's exit status.
	statusReported bool
	stopRequested  bool
	stored         bool
}

func (in *instance) storeLocked() bool {
	if !in.stored {
		in.stored = in.rec.Write(".") == nil
	}
	return in.stored
}

// prepare creates the instance's directory and completes its configuration.
func (in *instance) prepare(cfg StartConfig) (*initConfig, error) {
	p := in.pod
	podDir, err := os.Getwd()
	if err != nil {
		return nil, err
	}
	if err := in.prune(); err != nil {
		return nil, err
	}
	dir := filepath.Join(podDir, InstanceDir(cfg.Name, cfg.Instance))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if err := mkdirSticky(filepath.Join(dir, tmpDir)); err != nil {
		return nil, err
	}
	if cfg.TerminationLog != "" {
		file := filepath.Join(dir, TerminationFile)
		if err := makePath(file, false, 0); err != nil {
			return nil, err
		}
		if err := os.Chmod(file, 0o666); err != nil {
			return nil, err
		}
		if cfg.mapped() {
			os.Chown(file, cfg.nodeID(0), cfg.nodeID(0))
		}
		cfg.Mounts = append(cfg.Mounts, Mount{Source: file, Target: cfg.TerminationLog})
	}
	cfg.Env = mergeEnv(cfg.Env, p.markerEnv(cfg.Image))
	return &initConfig{
		timerSlack: p.timerSlack, StartConfig: cfg, isolation: p.rec.Isolation, pids: p.rec.pids(), hostname: p.rec.Hostname,
		workDir: filepath.Join(podDir, WorkDir), temp: filepath.Join(dir, tmpDir),
	}, in.rec.Write(".")
}

// launch starts the process that sets up the container. It also starts goroutines that copy the
// container's output and wait for its exit.
func (in *instance) launch(cfg StartConfig) error {
	p := in.pod
	conf, err := in.prepare(cfg)
	if err != nil {
		return err
	}
	var opened []int // descriptors to pass to the setup process
	closeOpened := func() {
		for _, fd := range opened {
			unix.Close(fd)
		}
		opened = nil
	}
	defer closeOpened()
	in.conf = conf
	protected, err := conf.protectedSelf()
	if err != nil {
		return errors.New("protect the supervisor's binary: " + err.Error())
	}
	defer protected.Close()
	conffd, err := memoryFile(marshal(conf))
	if err != nil {
		return err
	}
	opened = append(opened, conffd)
	pair, err := controlPair()
	if err != nil {
		return err
	}
	opened = append(opened, pair[1])
	f := os.NewFile(uintptr(pair[0]), "control")
	c, err := net.FileConn(f)
	f.Close()
	if err != nil {
		return err
	}
	in.ctl = c.(*net.UnixConn)
	var writers [2]int
	for i, name := range [2]string{"stdout", "stderr"} {
		fds, err := outputPair(cfg.TTY && i == 0)
		if err != nil {
			in.closePipes()
			in.ctl.Close()
			return os.NewSyscallError("pipe", err)
		}
		unix.SetNonblock(fds[0], true)
		in.pipes[i] = os.NewFile(uintptr(fds[0]), name)
		writers[i] = fds[1]
		opened = append(opened, fds[1])
	}

	in.oomFile = cfg.OOMCount
	in.oomBefore = oomKills(cfg.OOMCount)
	forked := make(chan error)
	p.forks <- func() { forked <- in.fork(&cfg, protected, conffd, pair[1], writers) }
	err = <-forked
	// Close the supervisor's copies of the child's descriptors. Otherwise it would not read EOF
	// when the container exits.
	closeOpened()
	if err != nil {
		in.closePipes()
		in.ctl.Close()
		return err
	}
	if cfg.TTY {
		in.pipes[0] = receiveTerminal(in.pipes[0])
	}
	for i, name := range [2]string{"stdout", "stderr"} {
		in.streams.Go(func() {
			(&logStream{log: in.log, name: name, throttle: in.throttle}).consume(in.pipes[i], &p.read)
		})
	}
	go in.watch()
	return nil
}

// throttle pauses the reading of an output pipe, unless the container has exited. The parameter
// behind is true if the last read filled the whole buffer, which shows that the container writes
// faster than the supervisor reads. In that case, throttle sets rec.LogThrottled, at most once per
// minute.
func (in *instance) throttle(pause time.Duration, behind bool) {
	select {
	case <-in.exited:
		return
	case <-time.After(pause):
	}
	in.pod.mu.Lock()
	defer in.pod.mu.Unlock()
	if behind && time.Since(in.rec.LogThrottled) > time.Minute {
		in.rec.LogThrottled = time.Now()
		in.pod.changedLocked()
	}
}

// fork starts the container's setup process. It must be called on the supervisor's main thread,
// because the calling thread becomes the parent of the container's init process. protected is the
// result of protectedSelf.
func (in *instance) fork(cfg *StartConfig, protected *os.File, conffd, ctlfd int, out [2]int) error {
	p := in.pod
	users, err := p.userNamespaces(cfg)
	if err != nil {
		return err
	}
	null, err := unix.Open(os.DevNull, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(null)
	attr := &syscall.ProcAttr{
		Files: append([]uintptr{uintptr(null), uintptr(out[0]), uintptr(out[1]), uintptr(ctlfd), uintptr(conffd), uintptr(null)}, users...),
		Env:   append(slices.Clip(RuntimeEnv), p.markerEnv(nil)...),
		Sys:   p.rec.Isolation.namespaces(cfg),
	}
	program := selfExe
	if protected != nil {
		program = fdPath(len(attr.Files))
		attr.Files = append(attr.Files, protected.Fd())
	}
	// Save CPU time with a large timer slack, which lets the kernel delay wakeups. The setup
	// process inherits the slack. Without the slack, a busy Go runtime wakes every 20 µs. The
	// container's own commands use p.timerSlack instead.
	unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(TimerSlack), 0, 0, 0)
	argv := append(slices.Clip(p.self), "init", p.data, p.rec.UID)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.fenced || p.removing {
		return newError(CodeFenced, "lease expired")
	}
	start := func() (int, error) {
		if p.rec.pids() == pidsOfPod {
			attr.Files[podPIDsFD] = uintptr(p.holder.podNS)
		}
		return syscall.ForkExec(program, argv, attr)
	}
	if p.rec.Isolation == IsolationFull && p.rec.Contained() {
		in.setup, err = p.holder.fork(p.self, p.rec.SharePID, start)
	} else {
		in.setup, err = start()
	}
	if err != nil {
		return errors.New("start the container's setup: " + err.Error())
	}
	p.children[in.setup] = in
	in.unreaped.Add(1)
	return nil
}

// admit records the PID of the container's init process, and lets it start the command. If the
// lease is about to expire or a kill was requested, admit kills the process instead.
func (in *instance) admit(pid int) error {
	p := in.pod
	var err error
	if p.fence != nil {
		err = p.fence.mayStart()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if unix.Waitid(unix.P_PID, pid, &unix.Siginfo{}, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) != nil {
		// The container's init process has already exited. The setup process will report the error.
		return nil
	}
	in.pid = pid
	p.children[pid] = in
	in.unreaped.Add(1)
	if in.killed || err != nil {
		in.killLocked()
	} else {
		in.ctl.Write([]byte{ctlGo})
	}
	return err
}

// listen handles the packets that the container's processes send on the control socket.
func (in *instance) listen() {
	p := in.pod
	conn, err := in.ctl.SyscallConn()
	if err != nil {
		return
	}
	buf := make([]byte, maxCtl)
	// A container sends at most five control packets. Reading no more than that stops it from
	// flooding the supervisor.
	for i := range 5 {
		var packet controlPacket
		if conn.Read(func(fd uintptr) bool {
			packet, err = readControl(int(fd), buf)
			return !errors.Is(err, unix.EAGAIN)
		}) != nil || err != nil {
			return
		}
		switch packet.kind {
		case ctlForked:
			if i > 0 {
				return
			}
			if err := in.admit(packet.sender); err != nil {
				in.finishStart(err)
			}
		case ctlMain:
			p.mu.Lock()
			in.main = packet.sender
			p.mu.Unlock()
		case ctlStarted:
			in.finishStart(nil)
		case ctlRefused:
			in.finishStart(newError(CodeCannotStart, strings.ToValidUTF8(string(packet.data[1:]), "?")))
		case ctlBadDir, ctlBadCommand:
			in.finishStart(in.conf.command(in.conf.Argv, nil).startError(&packet))
		case ctlExited:
			p.mu.Lock()
			in.status = packet.exitStatus()
			in.statusReported = true
			p.mu.Unlock()
		}
	}
}

// watch waits for the instance to exit, records its exit status, and removes its temporary files.
func (in *instance) watch() {
	p := in.pod
	in.listen()
	in.unreaped.Wait()
	close(in.exited)
	in.ctl.Close()
	in.finishStart(newError(CodeOther, "the container's init exited before the command started"))
	drained := make(chan struct{})
	go func() {
		in.streams.Wait()
		close(drained)
	}()
	select {
	case <-drained:
	case <-time.After(drainTimeout): // a process has outlived the container and keeps the pipes open
		for _, f := range in.pipes {
			f.SetReadDeadline(time.Now())
		}
		<-drained
	}
	in.log.close()
	p.mu.Lock()
	r := &in.rec
	r.Running = false
	r.Finished = time.Now()
	r.ExitCode = in.status.code
	r.Signal = in.status.signal
	r.DroppedLines = in.log.droppedLines()
	switch {
	case p.fenced:
		r.Reason = ReasonLeaseExpired
	// Report OOMKilled if the kernel has killed any process of the container for lack of memory. As
	// in containerd, this applies even if the exit code is 0.
	case oomKills(in.oomFile) > in.oomBefore:
		r.Reason = ReasonOOMKilled
	case r.ExitCode == 0:
		r.Reason = ReasonCompleted
	default:
		r.Reason = ReasonError
	}
	// An instance that failed to start needs no state file. Mark it as stored, so that storeLocked
	// writes nothing.
	in.stored = in.starting
	in.storeLocked()
	p.changedLocked()
	close(in.done)
	p.mu.Unlock()
	select {
	// Send an empty function to wake the supervisor's main loop. If the write of the state file has
	// failed, that loop retries it.
	case p.forks <- func() {}:
	case <-time.After(time.Second):
	}
	dirtree.RemoveAll(filepath.Join(InstanceDir(r.Name, r.Instance), tmpDir))
	dirtree.RemoveAll(filepath.Join(InstanceDir(r.Name, r.Instance), upperDir))
}

func (in *instance) finishStart(err error) {
	in.pod.mu.Lock()
	defer in.pod.mu.Unlock()
	select {
	case <-in.started:
	default:
		in.startErr = err
		close(in.started)
		if err == nil {
			in.starting = false
			in.previous = nil
			in.pod.changedLocked()
		}
		if in.stopRequested {
			in.termLocked()
		}
	}
}

func (in *instance) closePipes() {
	for _, f := range in.pipes {
		if f != nil {
			f.Close()
		}
	}
}

// term sends the stop signal at most once. If the container is still starting, the signal is sent
// after the start.
func (in *instance) term() {
	in.pod.mu.Lock()
	defer in.pod.mu.Unlock()
	if in.stopRequested {
		return
	}
	in.stopRequested = true
	select {
	case <-in.started:
		in.termLocked()
	default:
	}
}

// termLocked sends the stop signal directly to the container's main process. It bypasses the init
// process, which may lack permission to forward the signal after the entrypoint has switched to
// another user.
func (in *instance) termLocked() {
	if in.pid == 0 {
		return
	}
	if fd, err := unix.PidfdOpen(in.main, 0); err == nil {
		defer unix.Close(fd)
		if st, err := proc.ReadStat(in.main); err == nil && st.PPID == in.pid {
			unix.PidfdSendSignal(fd, in.stopSignal, nil, 0)
		}
	}
}

// kill kills the container's init process. If the container has its own PID namespace, the kernel
// then kills its other processes.
// Otherwise pod.reap kills them.
func (in *instance) kill() {
	in.pod.mu.Lock()
	defer in.pod.mu.Unlock()
	in.killLocked()
}

func (in *instance) killLocked() {
	in.killed = true
	if in.pod.children[in.setup] == in {
		unix.Kill(-in.setup, unix.SIGKILL)
	}
	if in.pid > 0 {
		unix.Kill(in.pid, unix.SIGKILL)
	}
}

// prune removes the directories of the container's earlier instances, except for in.previous.
func (in *instance) prune() error {
	if in.previous == nil {
		return nil
	}
	old, err := filepath.Glob(InstanceDir(in.rec.Name, "*"))
	for _, dir := range old {
		if dir != InstanceDir(in.rec.Name, in.previous.rec.Instance) {
			err = errors.Join(err, dirtree.RemoveAll(dir))
		}
	}
	return err
}

// cgroupProcesses returns the PIDs in the container's cgroup. It returns nil if the container has
// no cgroup.
func (in *instance) cgroupProcesses() (pids []int) {
	if len(in.conf.Cgroups) == 0 {
		return nil
	}
	text, _ := os.ReadFile(in.conf.Cgroups[0])
	for field := range strings.FieldsSeq(string(text)) {
		if pid, err := strconv.Atoi(field); err == nil && pid > 0 {
			pids = append(pids, pid)
		}
	}
	return pids
}

// membersLocked returns the processes of a running container in a shared PID namespace. The parent
// PID can't identify them, because the pod's PID 1 adopts the orphans of all containers. So
// membersLocked reads the container's cgroup. If there is no cgroup, it returns the candidates that
// are in the container's mount namespace.
func (in *instance) membersLocked(candidates []int) []int {
	if pids := in.cgroupProcesses(); pids != nil {
		return pids
	}
	mounts := func(pid int) string {
		link, _ := os.Readlink("/proc/" + strconv.Itoa(pid) + "/ns/mnt")
		return link
	}
	own := mounts(in.pid)
	return slices.DeleteFunc(slices.Clone(candidates), func(pid int) bool { return mounts(pid) != own })
}
