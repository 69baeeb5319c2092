package supervisor

import (
	"cmp"
	"errors"
	"iter"
	"maps"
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

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/sys/dirtree"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// MaxContainers is the maximum number of containers in a pod.
	MaxContainers = 64
	// maxConns limits a supervisor's concurrent connections. Further connections are closed
	// immediately.
	maxConns = 256
	// startTimeout limits the time to set up a container and start its command.
	startTimeout = 10 * time.Second
	// drainTimeout is how long to wait for EOF on a container's output after it has exited.
	drainTimeout = 200 * time.Millisecond
)

// pod is the state of a supervisor process.
type pod struct {
	self []string
	data string
	rec  PodRecord
	// fence kills the pod when the node's lease expires. It is nil for a pod that may keep running
	// without a lease.
	fence *podFence
	// forks receives functions that must run on the main thread. Containers are forked on that
	// thread because it never exits. If the forking thread exited, the kernel would send the child
	// its parent death signal (PR_SET_PDEATHSIG).
	forks chan func()
	read  readBuffer
	// timerSlack is how long the kernel may delay the timers of the containers' commands, in
	// nanoseconds.
	timerSlack int
	conns      chan struct{}
	users      []uintptr // descriptors of the pod's user namespaces; see userNamespaces

	mu       sync.Mutex
	newest   map[string]*instance
	children map[int]*instance // maps the PID of each unreaped setup or init process to its container
	holder   holder
	watchers map[chan struct{}]bool
	changes  int64 // see State.Changes
	removing bool
	fenced   bool
	discards budget // limits the discarded output of execs
}

func runPod(self []string, data, dir string) int {
	ready := os.NewFile(3, "ready")
	// Catch these signals, so that they do not end a supervisor that has containers. Do not ignore
	// them with SIG_IGN instead, because the containers would inherit that setting.
	chld := make(chan os.Signal, 1)
	caught := make(chan os.Signal, 1)
	term := make(chan os.Signal, 1)
	signal.Notify(term, unix.SIGTERM)
	signal.Notify(chld, unix.SIGCHLD)
	signal.Notify(caught, unix.SIGINT, unix.SIGHUP, unix.SIGQUIT)
	p, l, err := newPod(self, data, dir)
	if err != nil {
		code := CodeOther
		if e, ok := errors.AsType[*Error](err); ok {
			code = e.Code
		}
		ready.WriteString(strconv.Itoa(code) + " " + err.Error())
		return 1
	}
	ready.WriteString("ok")
	ready.Close()
	go p.accept(l)
	go p.exitWhenEmpty(term)
	return p.loop(chld, caught)
}

// exitWhenEmpty waits for SIGTERM, and then exits the process as soon as no container is running.
// At the end of a shutdown, systemd sends SIGTERM to all processes and waits for them. A supervisor
// that ignored the signal would delay the shutdown.
func (p *pod) exitWhenEmpty(term <-chan os.Signal) {
	<-term
	for empty := false; !empty; {
		p.mu.Lock()
		empty = !slices.ContainsFunc(slices.Collect(maps.Values(p.newest)), func(in *instance) bool { return in.starting || in.rec.Running })
		p.removing = p.removing || empty
		p.mu.Unlock()
		time.Sleep(100 * time.Millisecond)
	}
	p.remove()
	p.storeAll()
	os.Exit(0)
}

func newPod(self []string, data, dir string) (*pod, *net.UnixListener, error) {
	unix.Umask(0o022)
	if err := os.Chdir(dir); err != nil {
		return nil, nil, err
	}
	// Keep the pod locked until this process exits. The agent needs the same lock to delete
	// PodFile, so it cannot remove the pod while a supervisor is starting or running.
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
	st, err := proc.ReadStat(os.Getpid())
	if err != nil {
		return nil, nil, err
	}
	p := &pod{
		self: self, data: data, rec: rec, forks: make(chan func()), conns: make(chan struct{}, maxConns),
		newest: map[string]*instance{}, children: map[int]*instance{}, watchers: map[chan struct{}]bool{},
		changes: 1,
	}
	if p.timerSlack, err = strconv.Atoi(os.Getenv(EnvTimerSlack)); err != nil {
		if p.timerSlack, err = unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0); err != nil {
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
		if p.fence, err = startFence(data, &rec, p.stopForFence); err != nil {
			return nil, nil, err
		}
		fenceKind = rec.fenceKind()
	}
	if err := enterNamespaces(&rec); err != nil {
		return nil, nil, err
	}
	sr := ProcessRecord{PID: os.Getpid(), StartTime: st.StartTime, BootID: proc.BootID(), Fence: fenceKind, Version: Version}
	if err := sr.Write(SupervisorFile); err != nil {
		return nil, nil, err
	}
	return p, l, nil
}

// stopForFence is called when the node's lease is about to expire. It sends the stop signal to all
// containers, and sets p.fenced so that no container can start again.
func (p *pod) stopForFence() {
	p.mu.Lock()
	p.fenced = true
	all := slices.Collect(maps.Values(p.newest))
	p.changedLocked()
	p.mu.Unlock()
	for _, in := range all {
		in.term()
	}
	// Ignore a write error, because the agent also sees the expired lease in shared memory.
	atomicfile.Write(FencedFile, nil, 0o600)
}

// loop runs on the main thread. It forks and reaps child processes, and retries failed writes of
// the containers' state files.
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
			retry.Reset(time.Second) // the disk may be full, so retry soon
		}
	}
}

// reap reaps all child processes that have exited. If a container has no PID namespace of its own
// and its init process has exited, reap also kills the container's remaining processes.
func (p *pod) reap() {
	orphans := false
	for {
		var ws syscall.WaitStatus
		var ru syscall.Rusage
		// Reap while holding the lock. After the reap, another process can reuse the PID, so
		// p.children must change in the same step.
		p.mu.Lock()
		pid, err := syscall.Wait4(-1, &ws, syscall.WNOHANG, &ru)
		if err != nil || pid <= 0 {
			p.mu.Unlock()
			break
		}
		switch in := p.children[pid]; {
		case ws.Stopped(): // not an exit: the pod's PID 1 has stopped under ptrace
		case pid == p.holder.pid:
			p.holder.close()
		case in != nil:
			delete(p.children, pid)
			if pid == in.pid {
				in.pid = 0
				orphans = true
				if !in.statusReported {
					in.status = statusOf(ws, &ru)
				}
			}
			defer in.unreaped.Done() // Done must run after the orphans are killed below
		}
		p.mu.Unlock()
	}
	if orphans && p.rec.pids() != pidsOfContainer {
		killUntilNone(killTimeout, p.orphans)
	}
}

// orphans returns the processes that are left over from containers whose init process has exited.
// It searches the descendants of the supervisor and of the pod's PID 1.
func (p *pod) orphans() iter.Seq[int] {
	all := proc.Stats()
	self := os.Getpid()
	p.mu.Lock()
	defer p.mu.Unlock()
	// The search starts from the supervisor, and from the pod's PID 1 (the holder) if that process
	// is running. Never start from PID 0: unrelated processes have PPID 0 if their parent is in
	// another PID namespace.
	above := map[int]bool{self: true}
	if p.holder.pid > 0 {
		above[p.holder.pid] = true
	}
	var adopted []int
	for _, s := range all {
		if s.PPID == p.holder.pid && p.holder.pid > 0 {
			adopted = append(adopted, s.PID)
		}
	}
	spared := map[int]bool{}
	for _, in := range p.newest {
		// Skip the processes of a starting container. They would look like orphans until its init
		// process is in p.children.
		if in.starting {
			all = slices.DeleteFunc(all, func(s proc.Stat) bool { return s.Session == in.setup })
		}
		if in.pid != 0 && len(adopted) > 0 {
			for _, pid := range in.membersLocked(adopted) {
				spared[pid] = true
			}
		}
	}
	all = slices.DeleteFunc(all, func(s proc.Stat) bool { return spared[s.PID] || above[s.PID] || s.Dead() || p.children[s.PID] != nil })
	return slices.Values(descendants(all, above))
}

// storeAll writes the state file of each container that has unsaved changes, and reports whether
// all writes succeeded.
func (p *pod) storeAll() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := true
	for _, in := range p.newest {
		all = in.storeLocked() && all
	}
	return all
}

func (p *pod) changedLocked() {
	p.changes++
	for w := range p.watchers {
		wake.Notify(w)
	}
}

func (p *pod) accept(l *net.UnixListener) {
	for {
		c, err := l.AcceptUnix()
		if err != nil {
			time.Sleep(100 * time.Millisecond) // probably out of file descriptors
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
		var reply []byte
		switch f.kind {
		case reqState:
			reply = marshal(p.state())
		case reqStart:
			var cfg StartConfig
			if err = unmarshal(f.body, &cfg); err == nil {
				var rec ContainerRecord
				if rec, err = p.start(cfg); err == nil {
					reply = marshal(&rec)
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
				return // another goroutine now serves the connection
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
			err = writeFrame(c, msgOK, reply)
		}
		if err != nil {
			return
		}
	}
}

func (p *pod) state() *State {
	p.mu.Lock()
	defer p.mu.Unlock()
	st := &State{Fenced: p.fenced, Changes: p.changes}
	if p.fence != nil {
		st.Fence = p.rec.fenceKind()
	}
	for _, in := range p.newest {
		if in.starting {
			in = in.previous
			if in == nil {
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

// watch sends the current state, and sends it again after every change until the connection closes.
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
			if writeFrame(c, msgChanged, marshal(p.state())) != nil {
				return
			}
		case <-gone:
			return
		}
	}
}

// ValidName reports whether the name of a container, an instance or a volume is safe to use in a
// path: 1 to 128 lower-case letters, digits and dashes.
func ValidName(s string) bool {
	return s != "" && len(s) <= 128 && strings.Trim(s, "abcdefghijklmnopqrstuvwxyz0123456789-") == ""
}

// start creates a new instance of a container, and waits until its command is running or has failed
// to start.
func (p *pod) start(cfg StartConfig) (ContainerRecord, error) {
	if !ValidName(cfg.Name) || !ValidName(cfg.Instance) {
		return ContainerRecord{}, newError(CodeOther, "name or instance: want lower-case letters, digits and dashes")
	}
	switchesUser := cfg.Image == nil && cfg.UID >= 0 && cfg.UID != os.Geteuid()
	maySwitchUser := os.Geteuid() == 0 && p.rec.Isolation != IsolationUser
	if switchesUser && !maySwitchUser {
		return ContainerRecord{}, newError(CodeUnsupported, "cannot run as uid "+strconv.Itoa(cfg.UID)+": muster runs as uid "+
			strconv.Itoa(os.Geteuid())+", which may not change users")
	}
	in := &instance{
		pod: p, started: make(chan struct{}), done: make(chan struct{}), exited: make(chan struct{}),
		rec:    ContainerRecord{Name: cfg.Name, Instance: cfg.Instance, Attempt: cfg.Attempt, Running: true, Started: time.Now()},
		stored: true, starting: true, stopSignal: cmp.Or(syscall.Signal(cfg.StopSignal), unix.SIGTERM),
		// The status is "killed by SIGKILL" until the real exit status becomes known.
		status: statusOf(syscall.WaitStatus(unix.SIGKILL), &syscall.Rusage{}),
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
	case before != nil && before.starting && before.rec.Attempt == cfg.Attempt:
		// The agent has restarted and repeats its request. Return the result of the start that is
		// already in progress.
		p.mu.Unlock()
		<-before.started
		p.mu.Lock()
		defer p.mu.Unlock()
		return before.rec, before.startErr
	case before != nil && (before.starting || before.rec.Running):
		p.mu.Unlock()
		return ContainerRecord{}, newError(CodeOther, "container "+cfg.Name+" is already running as instance "+before.rec.Instance)
	case before == nil && len(p.newest) >= MaxContainers:
		p.mu.Unlock()
		return ContainerRecord{}, newError(CodeOther, "pod has "+strconv.Itoa(MaxContainers)+" containers already")
	}
	in.previous = before
	p.newest[cfg.Name] = in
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
		dirtree.RemoveAll(dir)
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

// markerEnv returns the environment variables by which KillPod finds the pod's processes.
func (p *pod) markerEnv(image *Image) []string {
	if image != nil {
		return []string{EnvPodUID + "=" + p.rec.UID, EnvPodDir + "=" + image.PodDir, EnvSandbox + "=" + p.rec.WorkDir}
	}
	return []string{EnvPodUID + "=" + p.rec.UID, EnvPodDir + "=" + p.rec.WorkDir}
}

const (
	// TimerSlack is how long the kernel may delay the wakeups of muster's own processes in a pod.
	// It reduces the number of wakeups. It does not delay the timer that kills a pod when its lease
	// expires, because POSIX timers have no slack.
	TimerSlack = 10 * time.Millisecond
	// EnvTimerSlack names an environment variable of the supervisor. It sets the timer slack of
	// containers (see PR_SET_TIMERSLACK), in nanoseconds. If it is unset, containers inherit the
	// slack that the supervisor started with.
	EnvTimerSlack = "MUSTER_TIMER_SLACK"
)

// RuntimeEnv is the environment of the supervisor binary. To save resources, it limits the Go
// runtime to one CPU and a small heap. It also turns off profiling, and stops the runtime from
// labeling its memory mappings.
var RuntimeEnv = []string{
	"GOMAXPROCS=1", "GOGC=25",
	"GODEBUG=containermaxprocs=0,updatemaxprocs=0,memprofilerate=0,profstackdepth=1,decoratemappings=0",
}

// find decodes an instanceRequest and returns the instance that it names.
func (p *pod) find(body []byte) (in *instance, req instanceRequest, err error) {
	if err := unmarshal(body, &req); err != nil {
		return nil, req, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	in = p.newest[req.name]
	if in == nil || in.rec.Instance != req.instance {
		return nil, req, newError(CodeNotFound, "no instance "+req.instance+" of container "+req.name)
	}
	return in, req, nil
}

// stop handles a reqStop request. If there are several requests for the same instance, the grace
// period that ends first applies.
func (p *pod) stop(b []byte) error {
	in, req, err := p.find(b)
	if err != nil {
		return err
	}
	select {
	case <-in.done:
		return nil
	default:
	}
	if req.grace > 0 {
		in.term()
		timer := time.NewTimer(req.grace)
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

// remove kills all containers and the pod's PID 1. The caller then exits the supervisor process.
func (p *pod) remove() {
	p.mu.Lock()
	p.removing = true
	all := slices.Collect(maps.Values(p.newest))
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

// attach starts to serve exec requests for an instance on the connection. If the instance is still
// starting, attach waits for it.
func (p *pod) attach(b []byte, c *net.UnixConn) error {
	in, req, err := p.find(b)
	if err != nil {
		return err
	}
	select {
	case <-in.done:
	case <-in.started: // this takes at most startTimeout
	}
	select {
	case <-in.done:
		return in.errEnded()
	default:
	}
	// After a failed start, in.ctl may be nil, so no exec can be sent to the init process.
	if in.startErr != nil {
		return newError(CodeNotRunning, "container "+req.name+" did not start")
	}
	// Serve a copy of the connection, which does not count against maxConns. Otherwise, execs could
	// keep the agent from connecting to stop the container.
	conn, err := c.File()
	if err != nil {
		return err
	}
	if in.execs.Add(1) > maxExecs {
		in.execs.Add(-1)
		conn.Close()
		return newError(CodeOther, "more than "+strconv.Itoa(maxExecs)+" execs at a time")
	}
	go func() {
		in.serveExecs(conn)
		in.execs.Add(-1)
		conn.Close()
	}()
	return nil
}
