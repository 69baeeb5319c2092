package supervisor

import (
	"errors"
	"io"
	"iter"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The packets between a supervisor and a container's setup and init: a letter, then fields. The supervisor does not trust the init.
const (
	ctlForked  = 'F' // the sender becomes the init, and has set its PDEATHSIG
	ctlGo      = 'G' // start the main process
	ctlConn    = 'C' // serve execs on the connection that comes along
	ctlKill    = 'K' // kill every process of the container, which has no PID namespace of its own
	ctlStarted = 'S' // a pidfd of the main process comes along
	ctlRefused = 'R' // 1: why the container cannot start
	ctlExited  = 'X' // 1: exit code, 2: signal
	maxCtl     = 2 << 10
)

// The descriptors of a setup process. The init inherits the first two.
const (
	initCtlFD = 3 + iota
	initConfFD
	podUsersFD
	hostPathUsersFD
)

// killTimeout limits the wait for killed processes.
const killTimeout = 5 * time.Second

// initConfig is the input of setup and init, in a memory file.
type initConfig struct {
	StartConfig
	isolation     Isolation
	pids          pidNamespace
	hostname      string
	workDir, temp string
	// slack is the timer slack in ns that containers get: the init itself lives with more of it.
	slack int
}

func (c *initConfig) encode() []byte {
	var w body
	w.nested(1, c.StartConfig.encode)
	w.str(2, string(c.isolation))
	w.str(3, c.hostname)
	w.str(4, c.workDir)
	w.str(5, c.temp)
	w.int(6, int64(c.slack))
	w.int(7, int64(c.pids))
	return w.b
}

// read decodes the file at initConfFD.
func (c *initConfig) read() error {
	var st unix.Stat_t
	if err := unix.Fstat(initConfFD, &st); err != nil {
		return os.NewSyscallError("read config", err)
	}
	b := make([]byte, st.Size)
	if _, err := unix.Pread(initConfFD, b, 0); err != nil {
		return os.NewSyscallError("read config", err)
	}
	return c.decode(b)
}

func (c *initConfig) decode(b []byte) error {
	f := fields{rest: b}
	for f.next() {
		switch f.tag {
		case 1:
			if err := c.StartConfig.decode(f.val); err != nil {
				return err
			}
		case 2:
			c.isolation = Isolation(f.str())
		case 3:
			c.hostname = f.str()
		case 4:
			c.workDir = f.str()
		case 5:
			c.temp = f.str()
		case 6:
			c.slack = int(f.int())
		case 7:
			c.pids = pidNamespace(f.int())
		}
	}
	return f.err
}

// initProcess is the init of one container instance. Its main thread forks the container's main process and then does
// nothing but wait, with __WNOTHREAD: the kernel gives orphans to a process's main thread, and children of other threads
// (the execs) don't wake it. So an exec costs no signal and no second thread.
type initProcess struct {
	conf initConfig
	ctl  syscall.RawConn
	main int

	mu      sync.Mutex
	execs   int
	execSeq int
}

// forwarded are the signals that go to the container's main process.
var forwarded = []os.Signal{
	unix.SIGTERM, unix.SIGINT, unix.SIGHUP, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2, unix.SIGWINCH, unix.SIGABRT, unix.SIGALRM,
}

type exitStatus struct {
	code, signal int32
	cpu          time.Duration
}

func statusOf(ws syscall.WaitStatus, ru *syscall.Rusage) exitStatus {
	s := exitStatus{cpu: time.Duration(ru.Utime.Nano() + ru.Stime.Nano())}
	if ws.Signaled() {
		s.signal = int32(ws.Signal())
		s.code = 128 + s.signal
	} else {
		s.code = int32(ws.ExitStatus())
	}
	return s
}

func runInit() int {
	if unix.Gettid() != os.Getpid() {
		os.Stderr.WriteString("init: not on the main thread, which the kernel gives orphans to\n")
		return 1
	}
	ctl, err := os.NewFile(initCtlFD, "control").SyscallConn()
	if err != nil {
		return 1
	}
	p := &initProcess{ctl: ctl}
	signals := make(chan os.Signal, 16)
	signal.Notify(signals, forwarded...)
	if kind, _, err := p.receive(); err != nil || kind != ctlGo {
		return 1
	}
	ignoreChildren()
	if err := p.startMain(); err != nil {
		sendRefusal(err)
		return 1
	}
	go p.control()
	go passSignals(signals, p.main)
	return p.reap()
}

// startMain starts the container's main process from this goroutine's thread, which never ends.
func (p *initProcess) startMain() (err error) {
	c := &p.conf
	if err := c.read(); err != nil {
		return err
	}
	unix.Close(initConfFD)
	pidfd := -1
	sys := &syscall.SysProcAttr{Setsid: true, PidFD: &pidfd}
	if c.pids != pidsOfContainer {
		sys.Pdeathsig = syscall.SIGKILL
		if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
			return os.NewSyscallError("become subreaper", err)
		}
	}
	if p.main, err = p.fork(c.Argv, c.Env, [3]uintptr{0, 1, 2}, sys); err != nil {
		return err
	}
	defer unix.Close(pidfd)
	return unix.Sendmsg(initCtlFD, []byte{ctlStarted}, unix.UnixRights(pidfd), nil, unix.MSG_NOSIGNAL)
}

// fork starts a command in the container's working directory.
func (p *initProcess) fork(argv, env []string, files [3]uintptr, sys *syscall.SysProcAttr) (int, error) {
	c := &p.conf
	if len(argv) == 0 {
		return 0, errors.New("no command")
	}
	dir := c.WorkingDir
	if dir == "" {
		dir = "/"
	}
	path, err := lookPath(argv[0], dir, env)
	if err != nil {
		return 0, err
	}
	// The slack is the thread's, and a child has that of the thread that forked it.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(c.slack), 0, 0, 0)
	pid, err := syscall.ForkExec(path, argv, &syscall.ProcAttr{Dir: dir, Env: env, Files: files[:], Sys: sys})
	if err != nil {
		if fi, serr := os.Stat(dir); serr != nil {
			return 0, errors.New("working directory: " + serr.Error())
		} else if !fi.IsDir() {
			return 0, errors.New("working directory " + dir + ": not a directory")
		} else if serr := unix.Access(dir, unix.X_OK); serr != nil {
			return 0, errors.New("working directory " + dir + ": " + serr.Error())
		}
		return 0, errors.New("exec " + strconv.Quote(argv[0]) + ": " + err.Error())
	}
	return pid, nil
}

// lookPath finds a command as a shell would, in the command's own PATH and directory, with the rights of the container's user.
func lookPath(name, dir string, env []string) (string, error) {
	if strings.Contains(name, "/") {
		return name, nil // the kernel resolves it in the working directory
	}
	path := ""
	for _, e := range env {
		if v, ok := strings.CutPrefix(e, "PATH="); ok {
			path = v
		}
	}
	denied := false
	for _, d := range filepath.SplitList(path) {
		if !filepath.IsAbs(d) {
			d = filepath.Join(dir, d)
		}
		file := filepath.Join(d, name)
		fi, err := os.Stat(file)
		if err != nil || fi.IsDir() {
			continue
		}
		if unix.Access(file, unix.X_OK) == nil {
			return file, nil
		}
		denied = true
	}
	if denied {
		return "", errors.New("exec " + strconv.Quote(name) + ": permission denied")
	}
	return "", errors.New("exec " + strconv.Quote(name) + ": executable file not found in $PATH")
}

// reap collects what becomes a zombie until the main process does, and kills what is left.
func (p *initProcess) reap() int {
	for {
		var ws syscall.WaitStatus
		var ru syscall.Rusage
		pid, err := syscall.Wait4(-1, &ws, unix.WNOTHREAD, &ru)
		if err != nil && err != syscall.EINTR {
			return 1 // without children there is nothing to be init of
		}
		if pid != p.main || err != nil {
			continue
		}
		if p.conf.pids != pidsOfContainer {
			p.killAll()
		}
		s := statusOf(ws, &ru)
		sendControl(ctlExited, func(w *body) {
			w.int(1, int64(s.code))
			w.int(2, int64(s.signal))
		})
		return 0 // and with PID 1 goes its whole namespace
	}
}

// ignoreChildren leaves SIGCHLD to the kernel, which does nothing with it: who waits for a child needs no signal, and the main
// thread would be woken by it for each exec.
func ignoreChildren() {
	var byDefault [4]uintptr // a struct sigaction: handler, flags, restorer, mask
	// A handler that stays costs time, nothing else.
	_, _, _ = syscall.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(unix.SIGCHLD), uintptr(unsafe.Pointer(&byDefault)), 0, 8, 0, 0)
}

// passSignals sends what this process receives to a child, which is not reaped before this process ends.
func passSignals(from <-chan os.Signal, child int) {
	for s := range from {
		if sig, ok := s.(syscall.Signal); ok {
			unix.Kill(child, sig)
		}
	}
}

// killAll kills everything below this subreaper.
func (p *initProcess) killAll() {
	self := os.Getpid()
	killUntilNone(killTimeout, func() iter.Seq[int] { return descendants(self) })
}

// control does what the supervisor says; without a supervisor nothing of the container goes on.
func (p *initProcess) control() {
	for {
		kind, fd, err := p.receive()
		if err != nil {
			if p.conf.pids != pidsOfContainer {
				unix.Kill(p.main, unix.SIGKILL)
				p.killAll()
			}
			os.Exit(1)
		}
		switch kind {
		case ctlConn:
			if fd >= 0 {
				go p.serve(fd)
			}
		case ctlKill:
			p.killAll()
		}
	}
}

func sendControl(kind byte, fill func(*body)) {
	w := body{b: []byte{kind}}
	fill(&w)
	unix.Send(initCtlFD, w.b, unix.MSG_NOSIGNAL)
}

func sendRefusal(err error) {
	text := err.Error()
	sendControl(ctlRefused, func(w *body) { w.str(1, strings.ToValidUTF8(text[:min(len(text), maxCtl/2)], "?")) })
}

// receive returns the kind of the next packet and the descriptor that came along, -1 without one.
func (p *initProcess) receive() (kind byte, fd int, err error) {
	var b [16]byte
	packet, err := readControl(p.ctl, b[:])
	return packet.kind, packet.fd, err
}

// controlPacket is a packet of the control socket.
type controlPacket struct {
	kind byte
	body []byte
	// fd is the descriptor that came along, or -1. sender is a pid, if the socket has SO_PASSCRED.
	fd, sender int
}

// readControl reads one packet into buf. It fails with io.EOF once the other end is closed.
func readControl(conn syscall.RawConn, buf []byte) (p controlPacket, err error) {
	var oob [64]byte
	var n, oobn int
	rerr := conn.Read(func(fd uintptr) bool {
		// ECONNRESET means that the peer has ended with unread packets. Its own packets can still be read.
		for err = unix.ECONNRESET; err == unix.ECONNRESET; {
			n, oobn, _, _, err = syscall.Recvmsg(int(fd), buf, oob[:], unix.MSG_CMSG_CLOEXEC)
		}
		return err != unix.EAGAIN
	})
	if err = errors.Join(rerr, err); err != nil {
		return p, err
	}
	fd := takeFD(oob[:oobn])
	if n == 0 {
		unix.Close(fd)
		return p, io.EOF
	}
	p = controlPacket{kind: buf[0], body: buf[1:n], fd: fd}
	if messages, _ := unix.ParseSocketControlMessage(oob[:oobn]); len(messages) > 0 {
		if sender, err := unix.ParseUnixCredentials(&messages[0]); err == nil {
			p.sender = int(sender.Pid)
		}
	}
	return p, nil
}

// takeFD returns the descriptor in a control message, closed on exec, or -1.
func takeFD(oob []byte) int {
	msgs, err := unix.ParseSocketControlMessage(oob)
	if err != nil {
		return -1
	}
	fd := -1
	for i := range msgs {
		fds, err := unix.ParseUnixRights(&msgs[i])
		if err != nil {
			continue
		}
		for _, f := range fds {
			unix.CloseOnExec(f)
			if fd < 0 {
				fd = f
			} else {
				unix.Close(f)
			}
		}
	}
	return fd
}
