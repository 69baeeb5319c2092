package supervisor

import (
	"errors"
	"io"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// These are the packet types of a container's control socket. The type is the packet's first byte. The socket connects the
// supervisor with the container's helper processes (see doc.go). Packets from the init process and the exec server are untrusted,
// because both run inside the container.
const (
	ctlForked  = 'F' // from the init process: it has started and now waits for ctlGo
	ctlGo      = 'G' // to the init process: start the container's command
	ctlMain    = 'M' // from the container's main process, just before exec: reports its PID
	ctlStarted = 'S' // from the setup process: the command is running
	ctlRefused = 'R' // from the setup process: the start failed; the error message follows
	ctlConn    = 'C' // to the exec server: serve the connection whose descriptor comes with this packet
	ctlExited  = 'X' // from the init process: the command exited; see exitPacket
	maxCtl     = 1 << 10
)

// These are the file descriptors of the process that sets up a container. The container's init process inherits the first two.
const (
	initCtlFD = 3 + iota
	initConfFD
	podUsersFD
	hostPathUsersFD
)

// killTimeout is how long to wait for killed processes to exit.
const killTimeout = 5 * time.Second

// initConfig configures the process that sets up a container, and the process that serves the container's exec requests. The
// supervisor passes the configuration in a memfd.
type initConfig struct {
	StartConfig
	isolation     Isolation
	pids          pidNamespace
	hostname      string
	workDir, temp string
	// slack is how long the kernel may delay the timers of the container's commands, in nanoseconds. The container's init process
	// uses the constant TimerSlack instead.
	slack int
}

func (c *initConfig) fields() []any {
	return []any{
		1: &c.StartConfig, 2: (*string)(&c.isolation), 3: &c.hostname, 4: &c.workDir, 5: &c.temp,
		6: &c.slack, 7: (*int)(&c.pids),
	}
}

// read loads the configuration from the inherited descriptor initConfFD.
func (c *initConfig) read() error {
	var st unix.Stat_t
	if err := unix.Fstat(initConfFD, &st); err != nil {
		return os.NewSyscallError("read config", err)
	}
	b := make([]byte, st.Size)
	if _, err := unix.Pread(initConfFD, b, 0); err != nil {
		return os.NewSyscallError("read config", err)
	}
	return unmarshal(b, c)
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

func sendControl(kind byte, text string) {
	unix.Send(initCtlFD, append([]byte{kind}, text...), unix.MSG_NOSIGNAL)
}

// controlPacket is a packet received on the control socket.
type controlPacket struct {
	kind byte
	body []byte
	// fd is the file descriptor that came with the packet, or -1. It is always -1 on a socket with SO_PASSCRED.
	fd int
	// sender is the PID of the sending process. It is set only on a socket with SO_PASSCRED.
	sender int
}

// readControl reads one packet into buf. It fails with io.EOF once the other end is closed.
func readControl(conn syscall.RawConn, buf []byte) (p controlPacket, err error) {
	// The supervisor must not receive file descriptors from a container, because even closing one could block. Its socket has
	// SO_PASSCRED, so the sender's credentials fill this buffer and the kernel drops any descriptor.
	var oob [unix.SizeofCmsghdr + unix.SizeofUcred]byte
	var n, oobn int
	rerr := conn.Read(func(fd uintptr) bool {
		// ECONNRESET means that the peer exited before it had read all our packets. Retry, because the peer's own packets can
		// still be read.
		for err = unix.ECONNRESET; errors.Is(err, unix.ECONNRESET) || errors.Is(err, unix.EINTR); {
			n, oobn, _, _, err = syscall.Recvmsg(int(fd), buf, oob[:], unix.MSG_CMSG_CLOEXEC)
		}
		return !errors.Is(err, unix.EAGAIN)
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

// takeFD returns the first file descriptor in a socket control message, or -1. It marks that descriptor close-on-exec and closes
// all others.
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
