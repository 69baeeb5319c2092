package supervisor

import (
	"errors"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// holder is PID 1 of the pod's PID namespace. Containers either share this namespace or have nested
// ones. When the supervisor dies, the kernel kills the holder and therefore every process of the
// pod. The holder runs outside the pod's cgroups, so CPU limits cannot delay this.
//
// The holder is started when a container starts and no holder is running.
type holder struct {
	// pid is the holder's PID, or 0 if no holder is running. pod.mu protects this field.
	pid int
	// lifeline is one end of a socket pair. Closing it makes the holder process exit.
	lifeline     int
	podNS        int // descriptor of the pod's PID namespace
	supervisorNS int // descriptor of the supervisor's PID namespace
}

// Containers can see the helper process that is PID 1 of their namespace. pausePath is the command
// line of that process, and pauseName is its name. The values are the same as in Kubernetes.
const (
	pausePath = "/" + pauseName
	pauseName = "pause"
)

// fork calls start(), which must create a container's setup process. Call fork only on the main
// thread.
//
// The new process normally runs in the pod's PID namespace. If the parameter shared is true, the
// containers use that namespace too and would see the setup process. In that case, the process runs
// outside the namespace.
func (h *holder) fork(self []string, shared bool, start func() (int, error)) (int, error) {
	if h.pid == 0 {
		if err := h.open(self, shared); err != nil {
			return 0, err
		}
	}
	if shared {
		return start()
	}
	if err := unix.Setns(h.podNS, unix.CLONE_NEWPID); err != nil {
		return 0, os.NewSyscallError("enter the pod's PID namespace", err)
	}
	pid, err := start()
	if back := unix.Setns(h.supervisorNS, unix.CLONE_NEWPID); back != nil {
		// The supervisor cannot continue. The Go runtime needs to create threads, and Linux forbids
		// that for a thread that is still set to the pod's PID namespace.
		unix.Kill(os.Getpid(), unix.SIGKILL)
	}
	return pid, err
}

func (h *holder) open(self []string, shared bool) (err error) {
	*h = holder{lifeline: -1, podNS: -1, supervisorNS: -1}
	defer func() {
		if err != nil {
			h.close()
		}
	}()
	if h.supervisorNS, err = unix.Open("/proc/self/ns/pid", unix.O_RDONLY|unix.O_CLOEXEC, 0); err != nil {
		return os.NewSyscallError("open own PID namespace", err)
	}
	// Start the holder, which is PID 1 of the pod's PID namespace. If the containers share the
	// namespace, the holder must reap orphans. If they do not share it, the holder has no work, so
	// ptrace keeps it stopped to save memory.
	argv := holdArgv(self)
	if shared {
		argv = []string{pausePath}
	}
	h.pid, h.lifeline, err = startHolder(argv, &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID, Ptrace: !shared})
	if err == nil && shared {
		err = h.awaitReady()
	}
	if err != nil {
		return errors.New("start the holder of the PID namespace: " + err.Error())
	}
	h.podNS, err = unix.Open("/proc/"+strconv.Itoa(h.pid)+"/ns/pid", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	return os.NewSyscallError("open the pod's PID namespace", err)
}

// awaitReady waits until the holder has set its process name and catches signals, at most for
// startTimeout. Containers must not see the holder before that.
func (h *holder) awaitReady() error {
	timeout := unix.NsecToTimeval(startTimeout.Nanoseconds())
	unix.SetsockoptTimeval(h.lifeline, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &timeout)
	if readByte(h.lifeline) {
		return nil
	}
	unix.Kill(h.pid, unix.SIGKILL)
	return errors.New("it has exited or is not ready after " + startTimeout.String())
}

// readByte waits for one byte. It returns false at the end of the input or after an error.
func readByte(fd int) bool {
	for {
		if n, err := unix.Read(fd, make([]byte, 1)); err != unix.EINTR {
			return n == 1
		}
	}
}

func holdArgv(self []string) []string { return append(slices.Clip(self), "hold") }

// startHolder starts a process that only keeps new namespaces alive. The process dies when the
// calling thread exits.
//
// If sys.Ptrace is true, the process stays paused before its first instruction. This saves the
// startup time and memory of a Go runtime. If sys.Ptrace is false or ptrace is forbidden, the
// process runs until the returned descriptor is closed.
func startHolder(argv []string, sys *syscall.SysProcAttr) (pid, lifeline int, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, -1, os.NewSyscallError("socketpair", err)
	}
	defer unix.Close(pair[0])
	sys.Setsid, sys.Pdeathsig = true, syscall.SIGKILL
	attr := &syscall.ProcAttr{Files: slices.Repeat([]uintptr{uintptr(pair[0])}, 3), Env: RuntimeEnv, Sys: sys}
	if pid, err = syscall.ForkExec(selfExe, argv, attr); err != nil && sys.Ptrace {
		sys.Ptrace = false
		pid, err = syscall.ForkExec(selfExe, argv, attr)
	}
	if err != nil {
		unix.Close(pair[1])
		return 0, -1, err
	}
	return pid, pair[1], nil
}

// close closes h's file descriptors. Call it after the holder has been reaped or has failed to
// start.
func (h *holder) close() {
	for _, fd := range []int{h.lifeline, h.podNS, h.supervisorNS} {
		if fd >= 0 {
			unix.Close(fd)
		}
	}
	*h = holder{lifeline: -1, podNS: -1, supervisorNS: -1}
}

// killHolder kills the pod's PID 1, and waits up to killTimeout until the supervisor has reaped it.
func (p *pod) killHolder() {
	end := time.Now().Add(killTimeout)
	for time.Now().Before(end) {
		p.mu.Lock()
		pid := p.holder.pid
		if pid > 0 {
			unix.Kill(pid, unix.SIGKILL)
		}
		p.mu.Unlock()
		if pid == 0 {
			return
		}
		time.Sleep(time.Millisecond)
	}
}

// runHolder is the main function of the pod's PID 1. It reaps orphans until the supervisor exits.
// It catches all signals, because containers in a shared PID namespace can signal it.
func runHolder() int {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals)
	os.WriteFile("/proc/self/comm", []byte(pauseName), 0)
	// Report to the supervisor that the holder is ready. awaitReady reads this byte.
	unix.Write(1, []byte{0})
	go func() {
		readByte(0)
		os.Exit(0)
	}()
	for range signals {
		for {
			pid, err := syscall.Wait4(-1, nil, syscall.WNOHANG, nil)
			if err != syscall.EINTR && pid <= 0 {
				break
			}
		}
	}
	return 0
}
