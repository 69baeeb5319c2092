package supervisor

import (
	"errors"
	"io"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// These are the packet types of a container's control socket, and of the socket of each exec. The
// type is the packet's first byte. The sockets connect the supervisor with the container's helper
// processes (see doc.go). These processes run as the container's user, so the supervisor does not
// trust their packets.
const (
	ctlForked     = 'F' // from the init process: it has started and now waits for ctlGo
	ctlGo         = 'G' // to the init process: start the container's command
	ctlStarted    = 'S' // from the setup process: the command is running
	ctlRefused    = 'R' // from the setup process: the start failed; the error message follows
	ctlExec       = 'C' // to the init process: start an exec; the packet comes with execFiles
	ctlReaper     = 'P' // from the reaper of an exec, before it forks the command: reports its PID
	ctlMain       = 'M' // from a command's process, just before execve: reports its PID
	ctlBadDir     = 'D' // a resultPacket with an errno: the working directory is unusable
	ctlBadCommand = 'B' // a resultPacket with an errno: the command did not start
	ctlExited     = 'X' // a resultPacket with a wait status: the command exited
	maxCtl        = 1 << 10
)

// resultPacket is the layout of the packets that report how a command has ended.
type resultPacket struct {
	kind  byte
	value uint32
	usage syscall.Rusage
}

// execFiles lists the descriptors of a ctlExec packet in order. stdin is optional, and defaults to
// /dev/null.
type execFiles struct{ socket, command, stdout, stderr, stdin int32 }

// The supervisor passes these file descriptors to the setup process of a container. That process
// forks the container's init process, which keeps initCtlFD open.
const (
	initCtlFD = 3 + iota
	initConfFD
	podPIDsFD // the pod's PID namespace, if the containers share it
	podUsersFD
	hostPathUsersFD
)

// killTimeout is how long to wait for killed processes to exit.
const killTimeout = 5 * time.Second

// initConfig configures the process that sets up a container. The supervisor passes it in a memfd.
type initConfig struct {
	StartConfig
	isolation     Isolation
	pids          pidNamespace
	hostname      string
	workDir, temp string
	// timerSlack is how long the kernel may delay the timers of the container's commands, in
	// nanoseconds. The field does not apply to the container's init process, which uses the
	// constant TimerSlack.
	timerSlack int
}

func (c *initConfig) fields() []any {
	return []any{
		1: &c.StartConfig, 2: (*string)(&c.isolation), 3: &c.hostname, 4: &c.workDir, 5: &c.temp,
		6: &c.timerSlack, 7: (*int)(&c.pids),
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

// command returns a command with the container's working directory and timer slack.
func (c *initConfig) command(argv, env []string) *command {
	return &command{argv: argv, env: env, dir: c.WorkingDir, timerSlack: c.timerSlack}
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

// controlPair returns a pair of connected sockets. The first one is for the supervisor. On that
// socket, the kernel adds the sender's PID to each packet.
func controlPair() ([2]int, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		unix.SetsockoptInt(pair[0], unix.SOL_SOCKET, unix.SO_PASSCRED, 1)
	}
	return pair, os.NewSyscallError("socketpair", err)
}

// controlPacket is a packet that the supervisor has received.
type controlPacket struct {
	kind byte
	// data is the whole packet, including its type.
	data []byte
	// sender is the PID of the sending process.
	sender int
}

func (p *controlPacket) result() (r resultPacket) {
	copy(bytesOf(&r), p.data)
	return r
}

// exitStatus decodes a ctlExited packet.
func (p *controlPacket) exitStatus() exitStatus {
	r := p.result()
	return statusOf(syscall.WaitStatus(r.value), &r.usage)
}

// readControl reads one packet into buf. It fails with EAGAIN if none has arrived, and with io.EOF
// once the other end is closed.
func readControl(fd int, buf []byte) (p controlPacket, err error) {
	// The supervisor must not receive file descriptors from a container, because even closing one
	// could block. This buffer has room only for the sender's credentials, so the kernel drops any
	// descriptor that comes with the packet.
	var oob [unix.SizeofCmsghdr + unix.SizeofUcred]byte
	var n, oobn int
	// ECONNRESET means that the peer exited before it had read all our packets. Retry, because the
	// peer's own packets can still be read.
	for err = unix.ECONNRESET; errors.Is(err, unix.ECONNRESET) || errors.Is(err, unix.EINTR); {
		n, oobn, _, _, err = syscall.Recvmsg(fd, buf, oob[:], unix.MSG_DONTWAIT)
	}
	if err != nil {
		return p, err
	}
	if n == 0 {
		return p, io.EOF
	}
	p = controlPacket{kind: buf[0], data: buf[:n]}
	if messages, _ := unix.ParseSocketControlMessage(oob[:oobn]); len(messages) > 0 {
		if sender, err := unix.ParseUnixCredentials(&messages[0]); err == nil {
			p.sender = int(sender.Pid)
		}
	}
	return p, nil
}
