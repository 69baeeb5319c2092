package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
)

// Interact implements container.Runtime.
func (r *Runtime) Interact(ctx context.Context, id container.ContainerID, cmd container.Interaction) (int32, error) {
	p, name, instance, err := r.resolve(id)
	if err != nil {
		return 0, fmt.Errorf("exec: %w", err)
	}
	// Use a new connection, because the supervisor runs only one command per connection at a time.
	conn, err := p.client.Attach(ctx, name, instance)
	if err != nil {
		return 0, fmt.Errorf("exec in container %s: %w", name, p.execError(ctx, err))
	}
	defer conn.Close()
	rec, err := p.runningInstance(ctx, name, instance)
	if err != nil {
		return 0, fmt.Errorf("exec in container %s: %w", name, err)
	}
	s, err := openStreams(&cmd, &rec)
	if err != nil {
		return 0, fmt.Errorf("exec in container %s: %w", name, err)
	}
	defer s.close()
	var copies sync.WaitGroup
	req := supervisor.ExecRequest{Argv: cmd.Argv, Env: cmd.Env, TTY: cmd.TTY}
	// containerd always sets TERM=xterm, and ignores the type of the client's terminal. muster does
	// the same.
	if cmd.TTY {
		req.Env = append([]string{"TERM=xterm"}, req.Env...)
	}
	cmdCtx, fail := context.WithCancelCause(ctx) // calling fail kills the command, for example after an output error
	defer fail(nil)
	reply, err := conn.Interact(cmdCtx, req, s.child, func() { s.copy(&copies, &cmd, fail) })
	if err != nil {
		// Closing the connection makes the supervisor kill the command. Closing only the terminal
		// would just send SIGHUP.
		conn.Close()
	}
	if err != nil || cmd.TTY {
		s.commandExited()
	} else {
		// The command may have left background jobs. Like containerd, forward their output until
		// they close the pipes.
		defer context.AfterFunc(cmdCtx, s.commandExited)()
	}
	copies.Wait()
	if cause := context.Cause(cmdCtx); cause != nil && ctx.Err() == nil {
		err = cause
	} else if err != nil {
		err = p.execError(ctx, err)
	}
	if err != nil {
		return 0, fmt.Errorf("exec in container %s: %w", name, err)
	}
	return reply.ExitCode, nil
}

// streams contains both ends of a command's stdin, stdout and stderr.
type streams struct {
	child [3]*os.File
	in    *os.File // write end of stdin, or nil
	outs  []*os.File
	tty   *os.File // master side of the terminal, or nil
	done  chan struct{}
}

// openStreams creates the pipes or the terminal for a command. They are owned by the container's
// user, so that the command can open paths such as /dev/stdout.
func openStreams(cmd *container.Interaction, c *supervisor.ContainerRecord) (*streams, error) {
	init := "/proc/" + strconv.Itoa(c.PID)
	var owner unix.Stat_t
	if err := unix.Stat(init, &owner); err != nil {
		return nil, container.ErrNotRunning
	}
	s := &streams{done: make(chan struct{})}
	var err error
	switch {
	case !cmd.TTY:
		err = s.pipes(cmd.Stdin != nil)
	case c.Image != "":
		err = s.terminal(init+"/root", "dev/pts/ptmx", unix.RESOLVE_NO_SYMLINKS, cmd.Sizes)
	default:
		err = s.terminal("/", "dev/ptmx", 0, cmd.Sizes)
	}
	for i, f := range s.child {
		// A command without input has /dev/null as its stdin. The owner of that file must not
		// change.
		isDevNull := i == 0 && s.in == nil
		if err == nil && !isDevNull {
			err = f.Chown(int(owner.Uid), int(owner.Gid))
		}
	}
	if err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func (s *streams) pipes(withInput bool) (err error) {
	if withInput {
		s.child[0], s.in, err = os.Pipe()
	} else {
		s.child[0], err = os.Open(os.DevNull)
	}
	for i := 1; i < len(s.child) && err == nil; i++ {
		var ours *os.File
		ours, s.child[i], err = os.Pipe()
		s.outs = append(s.outs, ours)
	}
	return err
}

// terminal creates a pseudo-terminal by opening the device at filepath.Join(root, ptmx). The
// parameter resolve contains RESOLVE_* flags for openat2(2). The call fails if a container has
// replaced the device with another file.
func (s *streams) terminal(root, ptmx string, resolve uint64, sizes <-chan container.TerminalSize) error {
	dir, err := unix.Open(root, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return &os.PathError{Op: "open", Path: root, Err: err}
	}
	defer unix.Close(dir)
	const flags = unix.O_RDWR | unix.O_NOCTTY | unix.O_CLOEXEC
	fd, err := unix.Openat2(dir, ptmx, &unix.OpenHow{Flags: flags | unix.O_NONBLOCK, Resolve: resolve})
	if err != nil {
		return &os.PathError{Op: "open", Path: "/" + ptmx, Err: err}
	}
	s.tty = os.NewFile(uintptr(fd), ptmx)
	s.in = s.tty
	s.outs = []*os.File{s.tty}
	if err := unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0); err != nil {
		return os.NewSyscallError("unlock terminal", err)
	}
	select {
	case size := <-sizes:
		s.resize(size)
	default:
	}
	peer, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.TIOCGPTPEER, flags)
	if errno != 0 {
		return os.NewSyscallError("open terminal", errno)
	}
	s.child[0] = os.NewFile(peer, "terminal")
	s.child[1], s.child[2] = s.child[0], s.child[0]
	return nil
}

func (s *streams) resize(size container.TerminalSize) {
	raw, err := s.tty.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		// If this fails, most programs assume 80 columns.
		_ = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Row: size.Rows, Col: size.Columns})
	})
}

// copy starts the goroutines that copy the command's input and output. Call it after the files in
// s.child were sent to the container. It first closes those files in this process, because
// otherwise the streams would never reach EOF.
func (s *streams) copy(out *sync.WaitGroup, cmd *container.Interaction, fail context.CancelCauseFunc) {
	for i, f := range s.child {
		if i == 0 || f != s.child[0] {
			f.Close()
		}
	}
	if s.in != nil && cmd.Stdin != nil {
		// Do not wait for this goroutine. It may block in the Read method of cmd.Stdin, which only
		// the caller can interrupt.
		go s.feed(cmd.Stdin)
	}
	for i, to := range []io.Writer{cmd.Stdout, cmd.Stderr}[:len(s.outs)] {
		out.Go(func() {
			if err := s.drain(s.outs[i], to); err != nil {
				fail(err)
			}
		})
	}
	if s.tty != nil && cmd.Sizes != nil {
		out.Go(func() {
			for {
				select {
				case size := <-cmd.Sizes:
					s.resize(size)
				case <-s.done:
					return
				}
			}
		})
	}
}

// endOfFile is Ctrl-D, a terminal's EOF character.
const endOfFile = 4

func (s *streams) feed(from io.Reader) {
	_, err := io.Copy(s.in, from)
	switch {
	case err != nil: // the command no longer reads its input
	case s.tty != nil:
		_, _ = s.in.Write([]byte{endOfFile})
	default:
		s.in.Close()
	}
}

// drain copies output until EOF, or until commandExited was called and no buffered output remains.
func (s *streams) drain(from *os.File, to io.Writer) error {
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		// The deadline means that the command has exited (see commandExited). A background process
		// may keep the pipe open, so read only the output that is already buffered.
		if errors.Is(err, os.ErrDeadlineExceeded) {
			n, err = s.readNonblocking(from, buf)
		}
		if n > 0 {
			if _, werr := to.Write(buf[:n]); werr != nil {
				return fmt.Errorf("forward output: %w", werr)
			}
		}
		if err != nil || n == 0 {
			return nil //nolint:nilerr // a terminal reports EOF as EIO
		}
	}
}

func (s *streams) readNonblocking(from *os.File, buf []byte) (n int, err error) {
	raw, err := from.SyscallConn()
	if err != nil {
		return 0, err
	}
	if cerr := raw.Control(func(fd uintptr) { n, err = unix.Read(int(fd), buf) }); cerr != nil {
		return 0, cerr
	}
	return max(n, 0), err
}

// commandExited interrupts the goroutines that copy the command's output and resize its terminal.
func (s *streams) commandExited() {
	close(s.done)
	for _, f := range s.outs {
		_ = f.SetReadDeadline(time.Unix(1, 0))
	}
}

func (s *streams) close() {
	for _, f := range append([]*os.File{s.in, s.tty}, append(s.outs, s.child[:]...)...) {
		if f != nil {
			f.Close() // may already be closed
		}
	}
}
