package supervisor

import (
	"cmp"
	"encoding/binary"
	"errors"
	"iter"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// MaxContainers bounds the containers of a pod.
	MaxContainers = 64
	// maxConns bounds the connections that a supervisor serves at a moment; more are closed at once.
	maxConns = 256
	// startTimeout is how long an init may take before its container has started or been refused.
	startTimeout = 10 * time.Second
	// drainTimeout is how long after a container's end its output is waited for.
	drainTimeout = 200 * time.Millisecond
)

// pod is a supervisor's state.
type pod struct {
	self  []string
	data  string
	dir   string
	rec   PodRecord
	fence *podFence // nil for a pod that is not fenced
	// forks are run on the main goroutine's thread, which never ends: an init dies with the thread that started it.
	forks chan func()
	read  readBuffer
	slack int // the timer slack of containers, in ns
	conns chan struct{}
	users []uintptr // see userNamespaces

	mu       sync.Mutex
	newest   map[string]*instance
	children map[int]*instance // setups and inits by pid, until they are reaped
	holder   holder
	watchers map[chan struct{}]bool
	changes  int64 // of what state tells
	removing bool
	fenced   bool
}

// instance is one container instance and its init.
type instance struct {
	pod *pod
	rec ContainerRecord
	ctl *net.UnixConn
	log *logFile
	// oomFile counts the OOM kills of the container's group, oomBefore is how many there were before this instance.
	oomFile   string
	oomBefore int64
	// started is closed once the container runs, or will not; refused is why.
	started  chan struct{}
	startErr error
	// done is closed once the record says the end.
	done chan struct{}
	// unreaped counts the setup and the init, streams the readers of the pipes.
	unreaped, streams sync.WaitGroup
	pipes             [2]*os.File
	stopSignal        syscall.Signal

	// Under pod.mu.
	// starting is set until the command runs. Until then the state shows before, the previous instance or nil.
	starting       bool
	previous       *instance
	setup          int // pid of the setup, and so the session and process group of the init
	pid            int // of the init; 0 before it has reported and after the reap
	main           int // pid of the command; it may have been reused
	killed         bool
	status         exitStatus
	statusReported bool // by the init: status is the main process's
	stopRequested  bool
	stored         bool
}

func runPod(self []string, data, dir string) int {
	ready := os.NewFile(3, "ready")
	// SIGTERM and its kin are for containers: a supervisor ends by Remove, or by SIGKILL, and then its containers end
	// with it. They are caught, not ignored, because that would be inherited.
	chld, caught := make(chan os.Signal, 1), make(chan os.Signal, 1)
	signal.Notify(chld, unix.SIGCHLD)
	signal.Notify(caught, unix.SIGTERM, unix.SIGINT, unix.SIGHUP, unix.SIGQUIT)
	p, l, err := newPod(self, data, dir)
	if err != nil {
		code := CodeOther
		if e := (*Error)(nil); errors.As(err, &e) {
			code = e.Code
		}
		ready.WriteString(strconv.Itoa(code) + " " + err.Error())
		return 1
	}
	ready.WriteString("ok")
	ready.Close()
	go p.accept(l)
	return p.loop(chld, caught)
}

func newPod(self []string, data, dir string) (*pod, *net.UnixListener, error) {
	unix.Umask(0o022)
	if err := os.Chdir(dir); err != nil {
		return nil, nil, err
	}
	// Held until this process ends. Who cleans up takes the lock first, and takes the record away.
	lock, err := unix.Open(LockFile, unix.O_CREAT|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, nil, err
	}
	if err := unix.Flock(lock, unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return nil, nil, errors.New("another process holds the pod's lock")
	}
	rec, err := ReadPodRecord(".")
	if err != nil {
		return nil, nil, err
	}
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return nil, nil, os.NewSyscallError("become subreaper", err)
	}
	st, err := ReadStat(os.Getpid())
	if err != nil {
		return nil, nil, err
	}
	p := &pod{
		self: self, data: data, dir: dir, rec: rec, forks: make(chan func()), conns: make(chan struct{}, maxConns),
		newest: map[string]*instance{}, children: map[int]*instance{}, watchers: map[chan struct{}]bool{},
		changes: 1,
	}
	if p.slack, err = strconv.Atoi(os.Getenv(EnvTimerSlack)); err != nil {
		if p.slack, err = unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0); err != nil {
			return nil, nil, os.NewSyscallError("get timer slack", err)
		}
	}
	os.Remove(SocketFile)
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: SocketFile, Net: "unix"})
	if err != nil {
		return nil, nil, err
	}
	fenceKind := ""
	if rec.FenceSlot > 0 {
		if p.fence, err = startFence(p); err != nil {
			return nil, nil, err
		}
		fenceKind = rec.fenceKind()
	}
	if err := enterNamespaces(&rec); err != nil {
		return nil, nil, err
	}
	sr := SupervisorRecord{PID: os.Getpid(), StartTime: st.StartTime, BootID: BootID(), Fence: fenceKind, Version: Version}
	if err := sr.Write(SupervisorFile); err != nil {
		return nil, nil, err
	}
	return p, l, nil
}

// loop forks and reaps, on the main thread.
func (p *pod) loop(chld, caught <-chan os.Signal) int {
	retry := time.NewTimer(time.Hour)
	for {
		select {
		case f := <-p.forks:
			f()
		case <-caught:
		case <-chld:
			p.reap()
		case <-retry.C:
		}
		if p.storeAll() {
			retry.Reset(time.Hour)
		} else {
			retry.Reset(time.Second) // the disk is full, perhaps not for ever
		}
	}
}

// reap collects every zombie. A child that is no init has lost its own init, so it is killed.
func (p *pod) reap() {
	orphans := false
	for {
		var ws syscall.WaitStatus
		var ru syscall.Rusage
		p.mu.Lock() // a pid in children must not be free for another process
		pid, err := syscall.Wait4(-1, &ws, syscall.WNOHANG, &ru)
		if err != nil || pid <= 0 {
			p.mu.Unlock()
			break
		}
		switch in := p.children[pid]; {
		case ws.Stopped(): // the traced holder
		case pid == p.holder.pid:
			p.holder.close()
		case in != nil:
			delete(p.children, pid)
			if pid == in.pid {
				in.pid, orphans = 0, true
				if !in.statusReported {
					in.status = statusOf(ws, &ru)
				}
			}
			defer in.unreaped.Done() // after its orphans
		}
		p.mu.Unlock()
	}
	if orphans && p.rec.pids() != pidsOfContainer {
		killUntilNone(killTimeout, p.orphans)
	}
}

// orphans are the processes below the supervisor, or its pod's holder, that no living init answers for.
func (p *pod) orphans() iter.Seq[int] {
	all := Stats()
	self := os.Getpid()
	p.mu.Lock()
	defer p.mu.Unlock()
	// A process whose parent is in another namespace has parent 0, as the pod's holder while there is none.
	above := map[int]bool{self: true}
	if p.holder.pid > 0 {
		above[p.holder.pid] = true
	}
	for _, in := range p.newest {
		if in.starting { // its init may not have reported yet
			all = slices.DeleteFunc(all, func(s Stat) bool { return s.Session == in.setup })
		}
	}
	in := map[int]bool{}
	var out []int
	for grown := true; grown; {
		grown = false
		for _, s := range all {
			if !in[s.PID] && !s.Dead() && p.children[s.PID] == nil && !above[s.PID] && (above[s.PPID] || in[s.PPID]) {
				in[s.PID], grown = true, true
				out = append(out, s.PID)
			}
		}
	}
	return slices.Values(out)
}

// storeAll writes what has changed to disk and tells whether all is there.
func (p *pod) storeAll() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := true
	for _, in := range p.newest {
		all = in.storeLocked() && all
	}
	return all
}

func (in *instance) storeLocked() bool {
	if !in.stored {
		in.stored = in.rec.Write(".") == nil
	}
	return in.stored
}

func (p *pod) changedLocked() {
	p.changes++
	for w := range p.watchers {
		select {
		case w <- struct{}{}:
		default:
		}
	}
}

// accept serves the agent.
func (p *pod) accept(l *net.UnixListener) {
	for {
		c, err := l.AcceptUnix()
		if err != nil {
			time.Sleep(100 * time.Millisecond) // out of descriptors
			continue
		}
		select {
		case p.conns <- struct{}{}:
			go func() {
				p.serve(c)
				c.Close()
				<-p.conns
			}()
		default:
			c.Close()
		}
	}
}

func (p *pod) serve(c *net.UnixConn) {
	for {
		f, err := readFrame(c)
		if err != nil {
			return
		}
		var w body
		switch f.kind {
		case reqState:
			st := p.state()
			st.encode(&w)
		case reqStart:
			var cfg StartConfig
			if err = cfg.decode(f.body); err == nil {
				var rec ContainerRecord
				if rec, err = p.start(cfg); err == nil {
					rec.encode(&w)
				}
			}
		case reqStop:
			err = p.stop(f.body)
		case reqRemove:
			p.remove()
			writeFrame(c, msgOK, nil)
			os.Exit(0)
		case reqAttach:
			if err = p.attach(f.body, c); err == nil {
				return // the exec server has it now
			}
		case reqWatch:
			p.watch(c)
			return
		default:
			err = newError(CodeUnsupported, "unknown request "+strconv.Itoa(int(f.kind)))
		}
		if err != nil {
			err = writeFrame(c, msgError, errorBody(err))
		} else {
			err = writeFrame(c, msgOK, w.b)
		}
		if err != nil {
			return
		}
	}
}

func (p *pod) state() State {
	p.mu.Lock()
	defer p.mu.Unlock()
	st := State{Fenced: p.fenced, Changes: p.changes}
	if p.fence != nil {
		st.Fence = p.rec.fenceKind()
	}
	for _, in := range p.newest {
		if in.starting {
			if in = in.previous; in == nil {
				continue
			}
		}
		rec := in.rec
		rec.PID = in.pid
		if rec.Running {
			rec.DroppedLines = in.log.droppedLines()
		}
		st.Containers = append(st.Containers, rec)
	}
	slices.SortFunc(st.Containers, func(a, b ContainerRecord) int { return strings.Compare(a.Name, b.Name) })
	return st
}

// watch tells the state now and after each change, until the connection ends.
func (p *pod) watch(c *net.UnixConn) {
	w := make(chan struct{}, 1)
	w <- struct{}{}
	p.mu.Lock()
	p.watchers[w] = true
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		delete(p.watchers, w)
		p.mu.Unlock()
	}()
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		var b [1]byte
		c.Read(b[:])
	}()
	for {
		select {
		case <-w:
			var b body
			st := p.state()
			st.encode(&b)
			if writeFrame(c, msgChanged, b.b) != nil {
				return
			}
		case <-gone:
			return
		}
	}
}

// validName keeps names that become parts of a path to what the agent makes them of.
func validName(s string) bool {
	if s == "" || len(s) > 128 {
		return false
	}
	for _, r := range s {
		if !(r >= 'a' && r <= 'z' || r >= '0' && r <= '9' || r == '-') {
			return false
		}
	}
	return true
}

// start makes a new instance of a container and returns once its command runs, or cannot.
func (p *pod) start(cfg StartConfig) (ContainerRecord, error) {
	if !validName(cfg.Name) || !validName(cfg.Instance) {
		return ContainerRecord{}, newError(CodeOther, "name or instance: want lower-case letters, digits and dashes")
	}
	if cfg.Image == nil && cfg.UID >= 0 && cfg.UID != os.Geteuid() && (os.Geteuid() != 0 || p.rec.Isolation == IsolationUser) {
		return ContainerRecord{}, newError(CodeUnsupported, "cannot run as uid "+strconv.Itoa(cfg.UID)+": muster runs as uid "+
			strconv.Itoa(os.Geteuid())+", which may not change users")
	}
	in := &instance{
		pod: p, started: make(chan struct{}), done: make(chan struct{}),
		rec:    ContainerRecord{Name: cfg.Name, Instance: cfg.Instance, Attempt: cfg.Attempt, Running: true, Started: time.Now()},
		stored: true, starting: true, stopSignal: cmp.Or(syscall.Signal(cfg.StopSignal), unix.SIGTERM),
		status: statusOf(syscall.WaitStatus(unix.SIGKILL), &syscall.Rusage{}), // of an init that never reports
	}
	in.rec.FallbackToLogs = cfg.FallbackToLogs
	if cfg.Image != nil {
		in.rec.Image = cfg.Image.ID
	}
	dir := InstanceDir(cfg.Name, cfg.Instance)
	in.log = &logFile{path: filepath.Join(dir, LogFile), old: filepath.Join(dir, OldLogFile), max: MaxLogFile}
	p.mu.Lock()
	before := p.newest[cfg.Name]
	switch {
	case p.removing:
		p.mu.Unlock()
		return ContainerRecord{}, newError(CodeNotFound, "pod is being removed")
	case p.fenced:
		p.mu.Unlock()
		return ContainerRecord{}, newError(CodeFenced, "lease expired")
	case before != nil && before.starting && before.rec.Attempt == cfg.Attempt: // a restarted agent repeats its request
		p.mu.Unlock()
		<-before.started
		p.mu.Lock()
		defer p.mu.Unlock()
		return before.rec, before.startErr
	case before != nil && (before.starting || before.rec.Running):
		p.mu.Unlock()
		return ContainerRecord{}, newError(CodeOther, "container "+cfg.Name+" runs already, as instance "+before.rec.Instance)
	case before == nil && len(p.newest) >= MaxContainers:
		p.mu.Unlock()
		return ContainerRecord{}, newError(CodeOther, "pod has "+strconv.Itoa(MaxContainers)+" containers already")
	}
	in.previous, p.newest[cfg.Name] = before, in
	p.mu.Unlock()

	if err := in.launch(cfg); err != nil {
		in.finishStart(err)
		close(in.done)
	}
	select {
	case <-in.started:
	case <-time.After(startTimeout):
		in.finishStart(newError(CodeOther, "container "+cfg.Name+" did not start within "+startTimeout.String()))
	}
	if in.startErr != nil {
		in.kill()
		<-in.done
		RemoveAll(dir)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case in.startErr == nil:
		rec := in.rec
		rec.Change = p.changes
		return rec, nil
	case before != nil:
		p.newest[cfg.Name] = before
	default:
		delete(p.newest, cfg.Name)
	}
	return ContainerRecord{}, in.startErr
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
		if err := cmp.Or(makePath(file, false, 0), os.Chmod(file, 0o666)); err != nil {
			return nil, err
		}
		cfg.Mounts = append(cfg.Mounts, Mount{Source: file, Target: cfg.TerminationLog})
	}
	cfg.Env = mergeEnv(cfg.Env, p.markerEnv(cfg.Image))
	return &initConfig{
		slack: p.slack, StartConfig: cfg, isolation: p.rec.Isolation, pids: p.rec.pids(), hostname: p.rec.Hostname,
		workDir: filepath.Join(podDir, WorkDir), temp: filepath.Join(dir, tmpDir),
	}, in.rec.Write(".")
}

// launch starts the instance's setup, and the goroutines that follow it.
func (in *instance) launch(cfg StartConfig) error {
	p := in.pod
	conf, err := in.prepare(cfg)
	if err != nil {
		return err
	}
	var opened []int // the init's ends
	closeOpened := func() {
		for _, fd := range opened {
			unix.Close(fd)
		}
		opened = nil
	}
	defer closeOpened()
	conffd, err := unix.MemfdCreate("muster-init", unix.MFD_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("memfd_create", err)
	}
	opened = append(opened, conffd)
	if err := writeAll(conffd, conf.encode()); err != nil {
		return err
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socketpair", err)
	}
	opened = append(opened, pair[1])
	unix.SetsockoptInt(pair[0], unix.SOL_SOCKET, unix.SO_PASSCRED, 1)
	f := os.NewFile(uintptr(pair[0]), "control")
	c, err := net.FileConn(f)
	f.Close()
	if err != nil {
		return err
	}
	in.ctl = c.(*net.UnixConn)
	var writers [2]int
	for i, name := range [2]string{"stdout", "stderr"} {
		var fds [2]int
		if err := unix.Pipe2(fds[:], unix.O_CLOEXEC); err != nil {
			in.closePipes()
			in.ctl.Close()
			return os.NewSyscallError("pipe", err)
		}
		unix.SetNonblock(fds[0], true)
		in.pipes[i], writers[i] = os.NewFile(uintptr(fds[0]), name), fds[1]
		opened = append(opened, fds[1])
	}

	in.oomFile, in.oomBefore = cfg.OOMCount, oomKills(cfg.OOMCount)
	forked := make(chan error)
	p.forks <- func() { forked <- in.fork(&cfg, conffd, pair[1], writers) }
	err = <-forked
	closeOpened() // so that the end of the init is the end of what it held
	if err != nil {
		in.closePipes()
		in.ctl.Close()
		return err
	}
	for i, name := range [2]string{"stdout", "stderr"} {
		in.streams.Go(func() {
			(&logStream{log: in.log, name: name}).consume(in.pipes[i], &p.read)
		})
	}
	go in.watch()
	return nil
}

// fork starts the setup. It runs on the main thread, which becomes the parent of the init too.
func (in *instance) fork(cfg *StartConfig, conffd, ctlfd int, out [2]int) error {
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
		Files: append([]uintptr{uintptr(null), uintptr(out[0]), uintptr(out[1]), uintptr(ctlfd), uintptr(conffd)}, users...),
		Env:   append(slices.Clip(RuntimeEnv), p.markerEnv(nil)...),
		Sys:   p.rec.Isolation.namespaces(cfg),
	}
	// Go's own monitor thread sleeps 20 µs at a time while anything goes on; an exec server with coarse timers spends half as
	// much on an exec. The container gets the slack that this process was given.
	unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(TimerSlack), 0, 0, 0)
	argv := append(slices.Clip(p.self), "init", p.data, p.rec.UID, in.rec.Name)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.fenced || p.removing {
		return newError(CodeFenced, "lease expired")
	}
	start := func() (int, error) { return syscall.ForkExec(selfExe, argv, attr) }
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

// admit records the pid of the init, and lets it start the command if the pod may still run.
func (in *instance) admit(pid int) error {
	p := in.pod
	var err error
	if p.fence != nil {
		err = p.fence.mayStart()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if unix.Waitid(unix.P_PID, pid, &unix.Siginfo{}, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) != nil {
		return nil // it has been reaped already; the setup reports why
	}
	in.pid, p.children[pid] = pid, in
	in.unreaped.Add(1)
	if in.killed || err != nil {
		in.killLocked()
	} else {
		in.ctl.Write([]byte{ctlGo})
	}
	return err
}

// markerEnv are the variables by which the pod's processes are found again.
func (p *pod) markerEnv(image *Image) []string {
	if image != nil {
		return []string{EnvPodUID + "=" + p.rec.UID, EnvPodDir + "=" + image.PodDir, EnvSandbox + "=" + p.rec.WorkDir}
	}
	return []string{EnvPodUID + "=" + p.rec.UID, EnvPodDir + "=" + p.rec.WorkDir}
}

// TimerSlack is the timer slack that supervisors and inits are started with: no timer of theirs has to be kept better, but those of the
// kernel that fence, which know no slack. Threads that start a command take on the container's. EnvTimerSlack tells a supervisor which
// that is, in ns; without it, it is the one that it was started with.
const (
	TimerSlack    = 10 * time.Millisecond
	EnvTimerSlack = "MUSTER_TIMER_SLACK"
)

// RuntimeEnv is the environment of the tiny binary: one thread of Go code, whatever control groups say, a small heap, and nothing
// kept for profiles that nobody takes or for who reads the names of its mappings.
var RuntimeEnv = []string{
	"GOMAXPROCS=1", "GOGC=25",
	"GODEBUG=containermaxprocs=0,updatemaxprocs=0,memprofilerate=0,profstackdepth=1,decoratemappings=0",
}

// listen handles the packets of the setup and the init.
func (in *instance) listen() {
	p := in.pod
	conn, err := in.ctl.SyscallConn()
	if err != nil {
		return
	}
	buf := make([]byte, maxCtl)
	for i := range 4 { // forked, main, started, exited: the container can write here too, so no more is read
		packet, err := readControl(conn, buf)
		if err != nil {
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
			in.finishStart(newError(CodeCannotStart, strings.ToValidUTF8(string(packet.body), "?")))
		case ctlExited:
			status := binary.NativeEndian.Uint32(buf[unsafe.Offsetof(exitPacket{}.status):])
			p.mu.Lock()
			in.status, in.statusReported = statusOf(syscall.WaitStatus(status), &syscall.Rusage{}), true
			p.mu.Unlock()
		}
	}
}

// watch follows an instance to its end.
func (in *instance) watch() {
	p := in.pod
	in.listen()
	in.unreaped.Wait()
	in.ctl.Close()
	in.finishStart(newError(CodeOther, "its init ended before it could start"))
	drained := make(chan struct{})
	go func() {
		in.streams.Wait()
		close(drained)
	}()
	select {
	case <-drained:
	case <-time.After(drainTimeout): // a process that escaped holds them
		for _, f := range in.pipes {
			f.SetReadDeadline(time.Now())
		}
		<-drained
	}
	in.log.close()
	p.mu.Lock()
	r := &in.rec
	r.Running, r.Finished, r.ExitCode, r.Signal = false, time.Now(), in.status.code, in.status.signal
	r.DroppedLines = in.log.droppedLines()
	switch {
	case p.fenced:
		r.Reason = ReasonLeaseExpired
	case r.ExitCode == 0:
		r.Reason = ReasonCompleted
	case r.ExitCode == 128+int32(unix.SIGKILL) && oomKills(in.oomFile) > in.oomBefore:
		r.Reason = ReasonOOMKilled
	default:
		r.Reason = ReasonError
	}
	in.stored = in.starting // a failed start leaves no record
	in.storeLocked()
	p.changedLocked()
	close(in.done)
	p.mu.Unlock()
	select {
	case p.forks <- func() {}: // have the loop try again should the disk be full
	case <-time.After(time.Second):
	}
	RemoveAll(filepath.Join(InstanceDir(r.Name, r.Instance), tmpDir))
	RemoveAll(filepath.Join(InstanceDir(r.Name, r.Instance), upperDir))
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
			in.starting, in.previous = false, nil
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

// term sends the stop signal, once. A container that is starting gets it when it has started.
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

// termLocked signals the main process directly: the init may lack the right, after the entry point has switched to another user.
func (in *instance) termLocked() {
	if in.pid == 0 {
		return
	}
	if fd, err := unix.PidfdOpen(in.main, 0); err == nil {
		defer unix.Close(fd)
		if st, err := ReadStat(in.main); err == nil && st.PPID == in.pid {
			unix.PidfdSendSignal(fd, in.stopSignal, nil, 0)
			return
		}
	}
	unix.Kill(in.pid, in.stopSignal) // the command is process 1, or has ended
}

// kill ends the init. The other processes end with its PID namespace, or as orphans in reap.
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

func (p *pod) find(name, inst string) (*instance, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	in := p.newest[name]
	if in == nil || in.rec.Instance != inst {
		return nil, newError(CodeNotFound, "no instance "+inst+" of container "+name)
	}
	return in, nil
}

func decodeTarget(b []byte) (name, inst string, grace time.Duration, err error) {
	f := fields{rest: b}
	for f.next() {
		switch f.tag {
		case 1:
			name = f.str()
		case 2:
			inst = f.str()
		case 3:
			grace = time.Duration(f.int())
		}
	}
	return name, inst, grace, f.err
}

// stop ends an instance. Each call has its own grace, so the shortest one counts.
func (p *pod) stop(b []byte) error {
	name, inst, grace, err := decodeTarget(b)
	if err != nil {
		return err
	}
	in, err := p.find(name, inst)
	if err != nil {
		return err
	}
	select {
	case <-in.done:
		return nil
	default:
	}
	if grace > 0 {
		in.term()
		timer := time.NewTimer(grace)
		defer timer.Stop()
		select {
		case <-in.done:
			return nil
		case <-timer.C:
		}
	}
	in.kill()
	<-in.done
	return nil
}

// remove kills all that is left; the caller ends the process.
func (p *pod) remove() {
	p.mu.Lock()
	p.removing = true
	all := make([]*instance, 0, len(p.newest))
	for _, in := range p.newest {
		all = append(all, in)
	}
	p.mu.Unlock()
	var wg sync.WaitGroup
	for _, in := range all {
		wg.Go(func() {
			select {
			case <-in.done:
			default:
				in.kill()
				<-in.done
			}
		})
	}
	wg.Wait()
	p.killHolder()
}

// attach hands the connection to the instance's exec server. It waits for an instance that is starting.
func (p *pod) attach(b []byte, c *net.UnixConn) error {
	name, inst, _, err := decodeTarget(b)
	if err != nil {
		return err
	}
	in, err := p.find(name, inst)
	if err != nil {
		return err
	}
	select {
	case <-in.done:
	case <-in.started: // within startTimeout
	}
	select {
	case <-in.done:
		return newError(CodeNotRunning, "container "+name+" has ended")
	default:
	}
	if in.startErr != nil { // it may have no control socket
		return newError(CodeNotRunning, "container "+name+" did not start")
	}
	rc, err := c.SyscallConn()
	if err != nil {
		return err
	}
	ctl, err := in.ctl.SyscallConn()
	if err != nil {
		return err
	}
	// This must not wait for a stuck exec server: its probes would use up maxConns, and the agent could not stop the container.
	serr := net.ErrClosed
	if err := rc.Control(func(fd uintptr) {
		ctl.Control(func(to uintptr) {
			serr = unix.Sendmsg(int(to), []byte{ctlConn}, unix.UnixRights(int(fd)), nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		})
	}); err != nil {
		return err
	}
	if errors.Is(serr, unix.EAGAIN) {
		return newError(CodeTimeout, "the container's exec server does not answer")
	}
	if serr != nil {
		return newError(CodeNotRunning, "container "+name+" has ended")
	}
	return nil
}

// prune removes the directories of the container's older instances, except for the previous one.
func (in *instance) prune() error {
	if in.previous == nil {
		return nil
	}
	old, err := filepath.Glob(InstanceDir(in.rec.Name, "*"))
	for _, dir := range old {
		if dir != InstanceDir(in.rec.Name, in.previous.rec.Instance) {
			err = errors.Join(err, RemoveAll(dir))
		}
	}
	return err
}

func writeAll(fd int, b []byte) error {
	for off := 0; off < len(b); {
		n, err := unix.Pwrite(fd, b[off:], int64(off))
		if err != nil {
			return os.NewSyscallError("write", err)
		}
		off += n
	}
	return nil
}
