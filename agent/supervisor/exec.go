package supervisor

import (
	"bufio"
	"cmp"
	"errors"
	"iter"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/proc"
)

// maxExecs limits the concurrent exec connections of one container. Further connections are refused.
const maxExecs = 64

// envExec is the environment variable that marks an exec command and its descendants, so that all of them can be found and killed.
const envExec = "MUSTER_EXEC"

// execServer runs probes, hooks and "muster exec" in a container. It is a child of the container's init process, so it already
// has the container's namespaces, limits and privileges. Running a command therefore costs only a fork.
type execServer struct {
	conf initConfig

	mu      sync.Mutex
	execs   int
	execSeq int
}

// runExecServer runs commands inside a container. The requests arrive on connections that the supervisor passes to this process.
// If the supervisor exits, runExecServer kills the container.
func runExecServer() int {
	p := &execServer{}
	unix.SetNonblock(initCtlFD, true)
	ctl, err := os.NewFile(initCtlFD, "control").SyscallConn()
	if err != nil || p.conf.read() != nil {
		return 1
	}
	resetSIGCHLD()
	for {
		packet, err := readControl(ctl, make([]byte, 1))
		if err != nil {
			break
		}
		if packet.fd >= 0 {
			go p.serve(packet.fd)
		}
	}
	// The supervisor has exited. If the container has no PID namespace, its processes would keep running, so kill them here. Kill
	// the init process last, because orphans can be found only while they are its descendants.
	init := os.Getppid()
	// If the init process has already exited, Getppid returns an unrelated process. Compare the process groups to detect this.
	if group, _ := unix.Getpgid(init); p.conf.pids == pidsOfNode && group == unix.Getpgrp() {
		unix.Kill(init, unix.SIGSTOP)
		killUntilNone(killTimeout, func() iter.Seq[int] { return descendants(init) })
		unix.Kill(init, unix.SIGKILL)
	}
	return 1
}

// resetSIGCHLD restores the default action of SIGCHLD, which discards the signal. Go's handler would needlessly wake the main
// thread after every exec.
func resetSIGCHLD() {
	var defaultAction [4]uintptr // a struct sigaction: handler, flags, restorer, mask
	// Ignore a failure: Go's handler then stays installed, which only costs some CPU time.
	_, _, _ = syscall.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(unix.SIGCHLD), uintptr(unsafe.Pointer(&defaultAction)), 0, 8, 0, 0)
}

// fork starts a command in the container's working directory.
func (p *execServer) fork(argv, env []string, files [3]uintptr, sys *syscall.SysProcAttr) (int, error) {
	c := &p.conf
	if len(argv) == 0 {
		return 0, errors.New("no command")
	}
	dir := cmp.Or(c.WorkingDir, "/")
	path, err := lookPath(argv[0], dir, env)
	if err != nil {
		return 0, err
	}
	// Timer slack is set per thread, and a child inherits it from the thread that forks.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(c.slack), 0, 0, 0)
	pid, err := syscall.ForkExec(path, argv, &syscall.ProcAttr{Dir: dir, Env: env, Files: files[:], Sys: sys})
	if err != nil {
		if serr := unix.Access(dir+"/", unix.X_OK); serr != nil {
			return 0, errors.New("working directory " + dir + ": " + serr.Error())
		}
		return 0, errors.New("exec " + strconv.Quote(argv[0]) + ": " + err.Error())
	}
	return pid, nil
}

const notInPath = ": executable file not found in $PATH"

// searchPath returns the candidate files for a command name, in PATH order. Relative PATH entries are resolved against dir.
func searchPath(name, dir string, env []string) (files []string) {
	for _, e := range env {
		if path, ok := strings.CutPrefix(e, "PATH="); ok {
			files = filepath.SplitList(path)
		}
	}
	for i, d := range files {
		if !filepath.IsAbs(d) {
			d = filepath.Join(dir, d)
		}
		files[i] = filepath.Join(d, name)
	}
	return files
}

// lookPath is like exec.LookPath, but uses the given working directory and environment.
func lookPath(name, dir string, env []string) (string, error) {
	if strings.Contains(name, "/") {
		return name, nil // the kernel resolves a relative path against the working directory
	}
	for _, file := range searchPath(name, dir, env) {
		if fi, err := os.Stat(file); err == nil && !fi.IsDir() && unix.Access(file, unix.X_OK) == nil {
			return file, nil
		}
	}
	return "", errors.New("exec " + strconv.Quote(name) + notInPath)
}

// serve handles the ExecRequests on one connection from the agent, one at a time. If the connection closes, the running command
// is killed.
func (p *execServer) serve(fd int) {
	unix.SetNonblock(fd, true)
	conn := os.NewFile(uintptr(fd), "exec")
	defer conn.Close()
	p.mu.Lock()
	busy := p.execs >= maxExecs
	if !busy {
		p.execs++
	}
	p.mu.Unlock()
	if busy {
		writeFrame(conn, msgError, errorBody(newError(CodeOther, "more than "+strconv.Itoa(maxExecs)+" execs at a time")))
		return
	}
	defer func() {
		p.mu.Lock()
		p.execs--
		p.mu.Unlock()
	}()
	if writeFrame(conn, msgOK, nil) != nil {
		return
	}
	in := bufio.NewReaderSize(conn, 2048)
	for {
		f, err := readFrame(in)
		if err != nil {
			return
		}
		var req ExecRequest
		if err = unmarshal(f.body, &req); err == nil {
			var reply ExecReply
			switch f.kind {
			case reqExec:
				reply, err = p.exec(&req, fd)
			case reqInteract:
				reply, err = p.interact(&req, conn, fd)
			default:
				err = newError(CodeUnsupported, "unknown request "+strconv.Itoa(int(f.kind)))
			}
			if err == nil {
				if writeFrame(conn, msgOK, marshal(&reply)) != nil {
					return
				}
				continue
			}
		}
		if writeFrame(conn, msgError, errorBody(err)) != nil {
			return
		}
	}
}

// outputPollDelay is how long to wait for a command to exit before also watching its output pipes. Most probes exit sooner, and
// so need only one poll call.
const outputPollDelay = 20 * time.Millisecond

// exec runs a command and captures its output. It returns when the command exits, even if a child process keeps the pipes open.
func (p *execServer) exec(req *ExecRequest, conn int) (ExecReply, error) {
	start := time.Now()
	var out, errs capture
	if err := out.open(req.OutputLimit); err != nil {
		return ExecReply{}, err
	}
	defer out.close()
	if err := errs.open(req.OutputLimit); err != nil {
		return ExecReply{}, err
	}
	defer errs.close()
	run := execProcess{marker: p.newMarker(), pidfd: -1, conn: conn, timeout: req.Timeout, outputs: []*capture{&out, &errs}, start: start}
	env := mergeEnv(p.conf.Env, append(slices.Clip(req.Env), run.marker))
	sys := &syscall.SysProcAttr{Setsid: true, PidFD: &run.pidfd}
	var err error
	run.pid, err = p.fork(req.Argv, env, [3]uintptr{0, uintptr(out.w), uintptr(errs.w)}, sys)
	if err != nil {
		return ExecReply{}, newError(CodeCannotStart, err.Error())
	}
	out.closeWriter()
	errs.closeWriter()
	reply, err := p.wait(&run)
	reply.Stdout, reply.Stderr = out.data, errs.data
	return reply, err
}

// newMarker returns the environment variable envExec with a unique value, as NAME=VALUE.
func (p *execServer) newMarker() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.execSeq++
	return envExec + "=" + strconv.Itoa(os.Getpid()) + "-" + strconv.Itoa(p.execSeq)
}

// execProcess is a running command, such as an exec probe, that execServer has started in the container.
type execProcess struct {
	pid, pidfd int
	marker     string
	conn       int // the command is killed if this connection closes
	timeout    time.Duration
	outputs    []*capture
	start      time.Time
}

// wait collects a command's output until it exits. It kills the command if it times out or the connection closes.
func (p *execServer) wait(run *execProcess) (ExecReply, error) {
	defer unix.Close(run.pidfd)
	if run.start.IsZero() {
		run.start = time.Now()
	}
	wait := make([]unix.PollFd, 0, 4)
	wait = append(wait, unix.PollFd{Fd: int32(run.pidfd), Events: unix.POLLIN}, unix.PollFd{Fd: int32(run.conn), Events: unix.POLLRDHUP})
	for _, c := range run.outputs {
		wait = append(wait, unix.PollFd{Fd: int32(c.r), Events: unix.POLLIN})
	}
	for polled := 2; wait[0].Revents == 0; polled = len(wait) {
		var limit *unix.Timespec
		left := run.timeout - time.Since(run.start)
		first := polled < len(wait)
		if first && (run.timeout == 0 || left > outputPollDelay) {
			left = outputPollDelay
		}
		if run.timeout > 0 || first {
			ts := unix.NsecToTimespec(int64(max(left, 0)))
			limit = &ts
		}
		n, err := unix.Ppoll(wait[:polled], limit, nil)
		if err != nil && err != unix.EINTR {
			p.killExec(run.pid, run.marker)
			return ExecReply{}, os.NewSyscallError("ppoll", err)
		}
		if n > 0 && wait[0].Revents != 0 && wait[1].Revents == 0 {
			break
		}
		// Kill the command if it has timed out or the connection has closed. A timeout counts only if the poll started after the
		// deadline. This last poll detects a command that exited while the exec server was stalled.
		if n == 0 && run.timeout > 0 && left <= 0 || n > 0 && wait[1].Revents != 0 {
			p.killExec(run.pid, run.marker)
			go syscall.Wait4(run.pid, nil, 0, nil) // reap in the background, because the command may be stuck in uninterruptible I/O
			return ExecReply{}, newError(CodeTimeout, "command did not end within "+run.timeout.String())
		}
		for i, c := range run.outputs {
			if f := &wait[2+i]; n > 0 && f.Revents != 0 && c.drain() == 0 {
				f.Fd = -1 // EOF, so stop polling this pipe
			}
		}
	}
	var ws syscall.WaitStatus
	var ru syscall.Rusage
	for {
		if _, err := syscall.Wait4(run.pid, &ws, 0, &ru); err == nil {
			break
		} else if !errors.Is(err, syscall.EINTR) {
			return ExecReply{}, os.NewSyscallError("wait", err)
		}
	}
	for _, c := range run.outputs {
		c.drain()
	}
	s := statusOf(ws, &ru)
	return ExecReply{ExitCode: s.code, Duration: time.Since(run.start), CPU: s.cpu}, nil
}

// killExec kills a command, its descendants, and the processes in its Unix session. It also kills all processes that have the
// given marker in their environment. It cannot find a daemon that has detached itself and replaced its environment. Such a daemon
// runs until the container exits.
func (p *execServer) killExec(pid int, marker string) {
	unix.Kill(-pid, unix.SIGKILL)
	killUntilNone(killTimeout, func() iter.Seq[int] {
		in := map[int]bool{pid: true}
		for m := range FindByEnv(killTimeout/10, marker) {
			in[m] = true
		}
		all := proc.Stats()
		for grown := true; grown; {
			grown = false
			for _, s := range all {
				if !in[s.PID] && (in[s.PPID] || s.Session == pid) {
					in[s.PID], grown = true, true
				}
			}
		}
		var out []int
		for _, s := range all {
			if in[s.PID] && !s.Dead() {
				out = append(out, s.PID)
			}
		}
		return slices.Values(out)
	})
}

// mergeEnv combines two environments. If a name occurs more than once, its last value wins.
func mergeEnv(base, extra []string) []string {
	out := make([]string, 0, len(base)+len(extra))
	at := make(map[string]int, len(base)+len(extra))
	for _, list := range [2][]string{base, extra} {
		for _, e := range list {
			name, _, _ := strings.Cut(e, "=")
			if i, ok := at[name]; ok {
				out[i] = e
				continue
			}
			at[name] = len(out)
			out = append(out, e)
		}
	}
	return out
}

// capture is a pipe for a command's output. It saves the output up to a size limit in bytes, and discards the rest.
type capture struct {
	r, w  int
	limit int
	data  []byte
}

func (c *capture) open(limit int) error {
	var fds [2]int
	if err := unix.Pipe2(fds[:], unix.O_CLOEXEC); err != nil {
		return os.NewSyscallError("pipe", err)
	}
	c.r, c.w, c.limit = fds[0], fds[1], min(limit, MaxOutput)
	unix.SetNonblock(c.r, true) // the write end stays blocking
	return nil
}

func (c *capture) closeWriter() {
	if c.w >= 0 {
		unix.Close(c.w)
		c.w = -1
	}
}

func (c *capture) close() {
	c.closeWriter()
	unix.Close(c.r)
}

// drain reads the available output without blocking, and stops after 64 KiB, the capacity of a pipe. It returns the number of bytes read.
func (c *capture) drain() int {
	var buf [4096]byte
	total := 0
	for total < 64<<10 {
		n, err := unix.Read(c.r, buf[:])
		if err == unix.EINTR {
			continue
		}
		if err != nil || n <= 0 {
			break
		}
		total += n
		if room := c.limit - len(c.data); room > 0 {
			c.data = append(c.data, buf[:min(n, room)]...)
		}
		if n < len(buf) {
			break
		}
	}
	return total
}
