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

// holder is PID 1 of a pod's PID namespace, which the containers either share or have their own namespaces in. The kernel kills it
// with the supervisor, and with it every process of the pod. It is outside the pod's control groups, so no CPU limit delays that.
// It starts with the first container, and again if it was killed.
type holder struct {
	pid          int // 0 for none; under pod.mu
	lifeline     int // our end of the pipe that tells it that the supervisor is gone
	podNS        int // its namespace
	supervisorNS int // the supervisor's
}

// fork has a process started in the namespace. It runs on the main thread, whose children are in the namespace only for that
// time: the kernel starts no thread from a thread whose children are elsewhere.
func (h *holder) fork(self []string, shared bool, start func() (int, error)) (int, error) {
	if h.pid == 0 {
		if err := h.open(self, shared); err != nil {
			return 0, err
		}
	}
	if err := unix.Setns(h.podNS, unix.CLONE_NEWPID); err != nil {
		return 0, os.NewSyscallError("enter the pod's PID namespace", err)
	}
	pid, err := start()
	if back := unix.Setns(h.supervisorNS, unix.CLONE_NEWPID); back != nil {
		unix.Kill(os.Getpid(), unix.SIGKILL) // the next thread could not be started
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
	// Only a shared namespace has orphans for its holder to reap.
	h.pid, h.lifeline, err = startHolder(self, &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID, Ptrace: !shared})
	if err != nil {
		return errors.New("start the holder of the PID namespace: " + err.Error())
	}
	h.podNS, err = unix.Open("/proc/"+strconv.Itoa(h.pid)+"/ns/pid", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	return os.NewSyscallError("open the pod's PID namespace", err)
}

// startHolder starts a process that keeps namespaces alive. It ends with the calling thread. With sys.Ptrace it stops before its first
// instruction, which saves the time and memory of a Go runtime. Otherwise, and where tracing is forbidden, it runs until life is closed.
func startHolder(self []string, sys *syscall.SysProcAttr) (pid, life int, err error) {
	var pipe [2]int
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
		return 0, -1, os.NewSyscallError("pipe", err)
	}
	defer unix.Close(pipe[0])
	sys.Setsid, sys.Pdeathsig = true, syscall.SIGKILL
	argv := append(slices.Clip(self), "hold")
	attr := &syscall.ProcAttr{Files: slices.Repeat([]uintptr{uintptr(pipe[0])}, 3), Env: RuntimeEnv, Sys: sys}
	if pid, err = syscall.ForkExec(selfExe, argv, attr); err != nil && sys.Ptrace {
		sys.Ptrace = false
		pid, err = syscall.ForkExec(selfExe, argv, attr)
	}
	if err != nil {
		unix.Close(pipe[1])
		return 0, -1, err
	}
	return pid, pipe[1], nil
}

// close lets go of a holder that has been reaped, or was never made.
func (h *holder) close() {
	for _, fd := range []int{h.lifeline, h.podNS, h.supervisorNS} {
		if fd >= 0 {
			unix.Close(fd)
		}
	}
	*h = holder{lifeline: -1, podNS: -1, supervisorNS: -1}
}

// killHolder kills the holder and waits until it is reaped, which another goroutine does.
func (p *pod) killHolder() {
	for end := time.Now().Add(killTimeout); time.Now().Before(end); time.Sleep(time.Millisecond) {
		p.mu.Lock()
		pid := p.holder.pid
		if pid > 0 {
			unix.Kill(pid, unix.SIGKILL)
		}
		p.mu.Unlock()
		if pid == 0 {
			return
		}
	}
}

// runHolder reaps zombies until the supervisor ends. It catches all signals, since containers may send it any.
func runHolder() int {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals)
	go func() {
		var b [1]byte
		for {
			if _, err := unix.Read(0, b[:]); err != unix.EINTR {
				os.Exit(0)
			}
		}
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
