package simhost

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/proc"
)

const runTimeout = 10 * time.Second

// Start starts cmd in a simulated host. The process is a child of the caller, which must wait for
// it. cmd.Process.Pid is valid in the caller's PID namespace. Start modifies cmd.SysProcAttr, and
// does not support Pdeathsig.
func (n *Net) Start(name string, cmd *exec.Cmd) error {
	n.mu.Lock()
	groups := n.host(name).groups
	n.mu.Unlock()
	return onThread(func() error {
		release, err := groups.join(cmd)
		defer release()
		if err == nil {
			err = n.enter(name, unix.CLONE_NEWNS|unix.CLONE_NEWNET|unix.CLONE_NEWPID|unix.CLONE_NEWUTS|unix.CLONE_NEWIPC)
		}
		if err != nil {
			return fmt.Errorf("enter %s: %w", name, err)
		}
		return cmd.Start()
	})
}

// Run runs a command in a host and returns its combined stdout and stderr. It times out after 10 s.
func (n *Net) Run(name string, argv ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), runTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.WaitDelay = time.Second
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	err := n.Start(name, cmd)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		err = fmt.Errorf("%s on %s: %w: %s", strings.Join(argv, " "), name, err, bytes.TrimSpace(out.Bytes()))
	}
	return out.String(), err
}

// Do calls the function f on a thread in the host's network namespace. Sockets created by f stay in
// that namespace. If f starts goroutines, they run outside the namespace.
func (n *Net) Do(name string, f func() error) error {
	return onThread(func() error {
		if err := n.enter(name, unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("enter %s: %w", name, err)
		}
		return f()
	})
}

// Dial opens a TCP connection from a host. The address must have an IP address, because a lookup
// would run outside the host.
func (n *Net) Dial(ctx context.Context, name, address string) (conn net.Conn, err error) {
	err = n.Do(name, func() (err error) {
		conn, err = (&net.Dialer{}).DialContext(ctx, "tcp", address)
		return err
	})
	return conn, err
}

// Path returns the name under which this process finds an absolute path of a host, also below the
// host's own mounts.
// It fails if the host is powered off.
func (n *Net) Path(name, path string) (string, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	h := n.host(name)
	if h.init == nil {
		return "", fmt.Errorf("find %s on %s: the host is powered off", path, name)
	}
	return fmt.Sprintf("/proc/%d/root%s", h.init.Process.Pid, path), nil
}

// onThread calls the function f on a thread that exits afterwards. This allows f to enter other
// namespaces without affecting other goroutines.
func onThread(f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // Go terminates a locked thread when its goroutine returns
		if unix.Gettid() != unix.Getpid() {
			done <- f()
			return
		}
		// The callback must not run on the main thread, because Go never terminates that thread.
		// Keep the main thread locked, so that the recursive call gets another thread.
		err := onThread(f)
		runtime.UnlockOSThread()
		done <- err
	}()
	return <-done
}

// enter moves the current thread into the given namespaces of a host.
func (n *Net) enter(name string, namespaces int) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	h := n.host(name)
	if h.init == nil {
		return errors.New("the host is powered off")
	}
	if namespaces&unix.CLONE_NEWNS != 0 {
		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			return err
		}
	}
	return unix.Setns(h.pidfd, namespaces)
}

// Process is one process in a host.
type Process struct {
	// PID is valid in the caller's PID namespace.
	PID  int
	Argv []string
}

// Processes lists the processes of a host, including those in nested PID namespaces. It omits the
// host's init process and zombies.
func (n *Net) Processes(name string) (found []Process) {
	h := n.host(name)
	n.mu.Lock()
	defer n.mu.Unlock()
	if h.init == nil {
		return nil
	}
	for _, pid := range slices.DeleteFunc(proc.PIDs(), func(pid int) bool { return !h.has(pid) }) {
		if argv := proc.Cmdline(pid); argv != nil { // skip processes that have exited
			found = append(found, Process{pid, argv})
		}
	}
	return found
}

// has reports whether the process runs in this simulated host. The host's init process does not
// count.
func (h *host) has(pid int) bool {
	if pid == h.init.Process.Pid {
		return false
	}
	fd, err := unix.Open(fmt.Sprintf("/proc/%d/ns/pid", pid), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false // the process has exited
	}
	for {
		var st unix.Stat_t
		err := unix.Fstat(fd, &st)
		parent, parentErr := unix.IoctlRetInt(fd, unix.NS_GET_PARENT)
		unix.Close(fd)
		if err == nil && st.Ino == h.pidNS {
			if parentErr == nil {
				unix.Close(parent)
			}
			return true
		}
		if parentErr != nil { // reached the outermost visible namespace
			return false
		}
		fd = parent
	}
}

// Signal sends the signal s to processes of a host, and returns how many it signaled. The callback
// match selects processes by their command line. If the callback is nil, all processes are
// selected. The init process is never signaled.
func (n *Net) Signal(name string, s unix.Signal, match func(argv []string) bool) (sent int, err error) {
	h := n.host(name)
	for _, p := range n.Processes(name) {
		if match != nil && !match(p.Argv) {
			continue
		}
		ok, err := h.signal(p.PID, s)
		if err != nil {
			return sent, fmt.Errorf("signal process %d of %s: %w", p.PID, name, err)
		}
		if ok {
			sent++
		}
	}
	return sent, nil
}

// signal sends s to a process and reports whether the process still existed. It uses a pidfd, so
// the signal can't reach a process outside the host even if the PID has been reused.
func (h *host) signal(pid int, s unix.Signal) (bool, error) {
	fd, err := unix.PidfdOpen(pid, 0)
	if err == nil {
		defer unix.Close(fd)
		if !h.has(pid) {
			return false, nil
		}
		err = unix.PidfdSendSignal(fd, s, nil, 0)
	}
	if errors.Is(err, unix.ESRCH) {
		return false, nil
	}
	return err == nil, err
}
