package supervisor

import (
	"bufio"
	"errors"
	"io"
	"iter"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/proc"
)

// An exec is a probe, a hook or "muster exec". The supervisor serves the request, and the
// container's init process forks the command. That process already has the container's namespaces,
// limits and privileges, so an exec costs only a fork, or two with a reaper.

const (
	// maxExecs limits the concurrent exec connections of one container. Further connections are
	// refused.
	maxExecs = 64
	// maxDrains limits how many output pipes of finished execs stay open in one container. Such a
	// pipe stays open while a background job of the exec can still write to it (see
	// instance.release). Further pipes are closed.
	maxDrains = 2 * maxExecs
)

// envExec is the environment variable that marks an exec command and its descendants, so that all
// of them can be found and killed.
const envExec = "MUSTER_EXEC"

// execSeq numbers the execs of this supervisor.
var execSeq atomic.Int64

// serveExecs handles the ExecRequests on one connection from the agent, one at a time. If the
// connection closes, the running command is killed.
func (in *instance) serveExecs(conn *os.File) {
	raw, err := conn.SyscallConn()
	var fd int
	if err != nil || raw.Control(func(f uintptr) { fd = int(f) }) != nil || writeFrame(conn, msgOK, nil) != nil {
		return
	}
	requests := bufio.NewReaderSize(conn, 2048)
	for {
		f, err := readFrame(requests)
		if err != nil {
			return
		}
		var req ExecRequest
		if err = unmarshal(f.body, &req); err == nil {
			var reply ExecReply
			switch f.kind {
			case reqExec:
				reply, err = in.exec(&req, fd)
			case reqInteract:
				reply, err = in.interact(&req, conn, fd)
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

// outputPollDelay is how long to wait for a command to exit before also watching its output pipes.
// Most probes exit sooner, and so need only one poll call.
const outputPollDelay = 20 * time.Millisecond

// exec runs a command and captures its output. It returns when the command exits, even if a child
// process keeps the pipes open.
func (in *instance) exec(req *ExecRequest, conn int) (ExecReply, error) {
	var out, errs capture
	for _, c := range []*capture{&out, &errs} {
		if err := c.open(req.OutputLimit); err != nil {
			return ExecReply{}, err
		}
		defer in.release(c)
		// Give the pipe to the container's user, so that the command can open /dev/stdout.
		if in.conf.isolation != IsolationUser {
			unix.Fchown(c.w, in.conf.nodeID(in.conf.UID), in.conf.nodeID(in.conf.GID))
		}
	}
	run, err := in.startExec(req, conn, out.w, errs.w)
	unix.Close(out.w)
	unix.Close(errs.w)
	out.w, errs.w = -1, -1
	if err != nil {
		return ExecReply{}, err
	}
	reply, err := run.wait(&out, &errs)
	// When a container ends, its execs are killed too. Report that the container has ended, so that
	// the killed exec does not count as a failed probe.
	if reply.ExitCode == 128+int32(unix.SIGKILL) && in.mainHasExited() {
		return ExecReply{}, in.errEnded()
	}
	reply.Stdout, reply.Stderr = out.data, errs.data
	return reply, err
}

// mainHasExited reports whether the main process has started to exit. It checks /proc, because the
// init process reports the exit of the main process only after the exits of all execs.
func (in *instance) mainHasExited() bool {
	in.pod.mu.Lock()
	pid := in.main
	in.pod.mu.Unlock()
	// Read the link cwd and not the file cmdline, because reading cmdline can block on the
	// process's memory.
	_, err := os.Readlink("/proc/" + strconv.Itoa(pid) + "/cwd")
	return errors.Is(err, os.ErrNotExist)
}

// release closes an output pipe of a command that has exited. A background job of the command may
// still write to the pipe, and would die of SIGPIPE if the pipe were closed. In that case, a
// goroutine discards the job's output, and closes the pipe when the job ends.
func (in *instance) release(c *capture) {
	unix.Close(c.w)
	if c.ended {
		unix.Close(c.r)
		return
	}
	pipe := os.NewFile(uintptr(c.r), "output")
	go func() {
		if in.drains.Add(1) <= maxDrains {
			buf := make([]byte, 8<<10)
			for {
				n, err := pipe.Read(buf)
				if err != nil {
					break
				}
				in.pod.throttleDiscard(n)
			}
		}
		in.drains.Add(-1)
		pipe.Close()
	}()
}

// throttleDiscard records that size bytes of output were read and discarded. It sleeps if the pod
// has exceeded its rate limit for discarded output (see DiscardFactor).
func (p *pod) throttleDiscard(size int) {
	p.mu.Lock()
	pause := p.discards.charge(time.Now(), max(readCost, size/DiscardFactor))
	p.mu.Unlock()
	time.Sleep(pause)
}

// execProcess is a command, such as an exec probe, that the init process was asked to start.
type execProcess struct {
	in      *instance
	command *command
	// socket receives the packets about the command. The other end is shut down after the result.
	socket  int
	marker  string
	conn    int // the command is killed if this connection closes
	timeout time.Duration
	start   time.Time
	// pid and reaper are the PIDs of the command and of its reaper. Each is 0 until read has seen
	// that process start.
	pid, reaper int
	// reaperKilled is true if the reaper has died before the command, for example by "kill -9" in
	// the container.
	reaperKilled bool
}

// startExec asks the init process to start a command. streams has the descriptors for stdout,
// stderr and optionally stdin. The caller must close them.
func (in *instance) startExec(req *ExecRequest, conn int, streams ...int) (*execProcess, error) {
	run := &execProcess{in: in, conn: conn, timeout: req.Timeout, start: time.Now()}
	run.marker = envExec + "=" + in.rec.Instance + "-" + strconv.FormatInt(execSeq.Add(1), 10)
	run.command = in.conf.command(req.Argv, mergeEnv(in.conf.Env, append(slices.Clip(req.Env), run.marker)))
	run.command.tty = req.TTY
	file, err := run.command.file()
	if err != nil {
		return nil, newError(CodeCannotStart, err.Error())
	}
	defer unix.Close(file)
	pair, err := controlPair()
	if err != nil {
		return nil, err
	}
	defer unix.Close(pair[1])
	run.socket = pair[0]
	ctl, err := in.ctl.SyscallConn()
	if err == nil {
		err = io.ErrClosedPipe
		// Send without blocking, because the init process may be stuck.
		ctl.Control(func(fd uintptr) {
			files := unix.UnixRights(append([]int{pair[1], file}, streams...)...)
			err = unix.Sendmsg(int(fd), []byte{ctlExec}, files, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		})
	}
	if err == nil {
		return run, nil
	}
	unix.Close(run.socket)
	if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.ETOOMANYREFS) {
		return nil, newError(CodeTimeout, "the container's init does not answer")
	}
	return nil, in.errEnded()
}

func (in *instance) errEnded() error {
	return newError(CodeNotRunning, "container "+in.rec.Name+" has ended")
}

// wait collects a command's output until it exits. It kills the command if it times out or the
// connection closes.
func (run *execProcess) wait(outputs ...*capture) (ExecReply, error) {
	defer unix.Close(run.socket)
	if err := run.await(unix.PollFd{Fd: int32(run.socket), Events: unix.POLLRDHUP}, outputs); err != nil {
		return ExecReply{}, err
	}
	status, err := run.read()
	if run.reaperKilled {
		err = run.awaitOrphan(outputs)
	}
	if err != nil {
		return ExecReply{}, err
	}
	return ExecReply{ExitCode: status.code, Duration: time.Since(run.start), CPU: status.cpu}, nil
}

// awaitOrphan lets a command finish after its reaper was killed. Only the container's PID 1 can get
// the command's exit status then.
func (run *execProcess) awaitOrphan(outputs []*capture) error {
	process, err := unix.PidfdOpen(run.pid, 0)
	if err != nil {
		return nil // the command has exited, or has never started
	}
	defer unix.Close(process)
	return run.await(unix.PollFd{Fd: int32(process), Events: unix.POLLIN}, outputs)
}

// await collects the command's output until the event exit occurs. If it returns an error, it has
// killed the command.
func (run *execProcess) await(exit unix.PollFd, outputs []*capture) error {
	wait := make([]unix.PollFd, 0, 4)
	wait = append(wait, exit, unix.PollFd{Fd: int32(run.conn), Events: unix.POLLRDHUP})
	for _, c := range outputs {
		wait = append(wait, unix.PollFd{Fd: int32(c.r), Events: unix.POLLIN})
	}
	for polled := 2; wait[0].Revents == 0; polled = len(wait) {
		var limit *unix.Timespec
		left := run.timeout - time.Since(run.start)
		first := polled < len(wait)
		timeoutIsLater := run.timeout == 0 || left > outputPollDelay
		if first && timeoutIsLater {
			left = outputPollDelay
		}
		if run.timeout > 0 || first {
			ts := unix.NsecToTimespec(int64(max(left, 0)))
			limit = &ts
		}
		n, err := unix.Ppoll(wait[:polled], limit, nil)
		if err != nil && err != unix.EINTR {
			run.kill()
			return os.NewSyscallError("ppoll", err)
		}
		// Kill the command if it has timed out or the connection has closed. The command has timed
		// out only if a poll that started after the deadline still shows no exit. This extra poll
		// avoids a false timeout if the supervisor was stalled while the command exited.
		timedOut := n == 0 && run.timeout > 0 && left <= 0
		disconnected := n > 0 && wait[1].Revents != 0
		if timedOut || disconnected {
			run.kill()
			return newError(CodeTimeout, "command did not end within "+run.timeout.String())
		}
		for i, c := range outputs {
			if f := &wait[2+i]; n > 0 && f.Revents != 0 {
				if discarded := c.drain(); c.ended {
					f.Fd = -1
				} else if discarded > 0 {
					run.in.pod.throttleDiscard(discarded)
				}
			}
		}
	}
	for _, c := range outputs {
		c.drain()
	}
	return nil
}

// read reads the packets on the command's socket. It records the PIDs that they report, and returns
// the command's exit status.
func (run *execProcess) read() (exitStatus, error) {
	var buf resultPacket
	// Only ctlReaper and ctlMain come before the result.
	for range 3 {
		switch packet, _ := readControl(run.socket, bytesOf(&buf)); packet.kind {
		case ctlReaper:
			run.reaper = packet.sender
		case ctlMain:
			run.pid = packet.sender
		case ctlBadDir, ctlBadCommand:
			return exitStatus{}, run.command.startError(&packet)
		case ctlExited:
			// The init process reports the exit of the reaper. That comes first only if the reaper
			// could not report the command's exit.
			run.reaperKilled = run.reaper != 0 && packet.sender != run.reaper
			return packet.exitStatus(), nil
		}
	}
	return exitStatus{}, run.in.errEnded()
}

// kill kills the processes of the exec. It spares the reaper, which must reap them.
func (run *execProcess) kill() {
	// The command may not have started yet. It executes only after it has sent the packet ctlMain
	// on this socket. Shut the socket down, so that this send fails and the command never starts.
	unix.Shutdown(run.socket, unix.SHUT_RD)
	run.read()
	if run.pid == 0 && run.reaper == 0 {
		return
	}
	killUntilNone(killTimeout, run.processes)
}

// processes returns the live processes that are in the command's Unix session or have its marker,
// and their descendants.
//
// That omits a daemon which has detached itself and replaced its environment, as after "service
// start" in a shell. A probe would leave one more at each timeout. So for an exec with a timeout,
// the result also has all descendants of the reaper.
func (run *execProcess) processes() iter.Seq[int] {
	pids := run.in.cgroupProcesses()
	if pids == nil {
		pids = proc.PIDs()
	}
	var candidates []proc.Stat
	marked := map[int]bool{}
	for _, pid := range pids {
		s, err := proc.ReadStat(pid)
		if err != nil {
			continue
		}
		if run.isReaper(s) {
			marked[pid] = run.timeout > 0
			continue
		}
		candidates = append(candidates, s)
		marked[pid] = run.pid != 0 && s.Session == run.pid
	}
	for pid := range findByEnv(pids, killTimeout/10, run.marker) {
		marked[pid] = true
	}
	return slices.Values(descendants(candidates, marked))
}

// isReaper reports whether a process is the exec's reaper. After the reaper's exit, a process of
// the node can get its PID. So isReaper also checks the Unix session, which only the container's
// helper processes share.
func (run *execProcess) isReaper(s proc.Stat) bool {
	run.in.pod.mu.Lock()
	defer run.in.pod.mu.Unlock()
	return s.PID == run.reaper && s.Session == run.in.setup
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

// capture is a pipe for a command's output. It saves the output up to a size limit in bytes, and
// discards the rest.
type capture struct {
	r, w  int
	limit int
	data  []byte
	// ended is true once all writers have closed the pipe.
	ended bool
}

func (c *capture) open(limit int) error {
	var fds [2]int
	if err := unix.Pipe2(fds[:], unix.O_CLOEXEC); err != nil {
		return os.NewSyscallError("pipe", err)
	}
	c.r = fds[0]
	c.w = fds[1]
	c.limit = min(limit, MaxOutput)
	unix.SetNonblock(c.r, true) // the write end stays blocking
	return nil
}

// drain reads the available output without blocking, and stops after 64 KiB, the capacity of a
// pipe. It returns the number of bytes that it has discarded.
func (c *capture) drain() (discarded int) {
	var buf [4096]byte
	for total := 0; total < 64<<10 && !c.ended; {
		n, err := unix.Read(c.r, buf[:])
		if err != nil {
			break
		}
		total += n
		c.ended = n == 0
		kept := min(n, max(c.limit-len(c.data), 0))
		c.data = append(c.data, buf[:kept]...)
		discarded = discarded + n - kept
	}
	return discarded
}
