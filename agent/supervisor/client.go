package supervisor

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// Client sends requests to the supervisor of one pod. Each call opens a new connection and honors
// its context, so a suspended supervisor cannot block the caller indefinitely.
type Client struct {
	// Dir is the pod's directory. The path may be of any length.
	Dir string
}

// ErrVersion means that the supervisor is too old or too new for this build.
var ErrVersion = errors.New("supervisor's protocol version is not supported by this agent")

// Dial connects to the Unix socket with the given name in the directory dir. It addresses the
// socket through /proc/self/fd, because the full path may exceed the 107 bytes that fit in
// sun_path.
func Dial(ctx context.Context, dir, name string) (*net.UnixConn, error) {
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: dir, Err: err}
	}
	defer unix.Close(fd)
	var d net.Dialer
	c, err := d.DialContext(ctx, "unix", fdPath(fd)+"/"+name)
	if err != nil {
		return nil, err
	}
	return c.(*net.UnixConn), nil
}

// call sends one request on a new connection and returns the response.
func (c *Client) call(ctx context.Context, kind byte, req []byte) (frame, error) {
	conn, err := Dial(ctx, c.Dir, SocketFile)
	if err != nil {
		return frame{}, err
	}
	defer conn.Close()
	return roundTrip(ctx, conn, conn, kind, req)
}

// roundTrip sends a request and reads the response. If ctx is cancelled, the connection becomes
// unusable.
func roundTrip(ctx context.Context, conn net.Conn, in io.Reader, kind byte, req []byte) (frame, error) {
	if len(req) > MaxFrame {
		return frame{}, newError(CodeCannotStart, "command and environment take more than "+strconv.Itoa(MaxFrame)+" bytes")
	}
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if err := writeFrame(conn, kind, req); err != nil {
		return frame{}, contextErrorOr(ctx, err)
	}
	return readResponse(ctx, conn, in)
}

// contextErrorOr returns the error of ctx if ctx is done, and err otherwise. A cancelled request
// fails with an I/O timeout, but the caller needs the real cause.
func contextErrorOr(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

// readResponse reads one response. If the response reports a failure, it returns an *Error. If ctx
// is cancelled, the connection becomes unusable.
func readResponse(ctx context.Context, conn net.Conn, in io.Reader) (frame, error) {
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	f, err := readFrame(in)
	if err != nil {
		return frame{}, contextErrorOr(ctx, err)
	}
	if f.version < OldestVersion || f.version > Version+2 {
		return frame{}, ErrVersion
	}
	switch f.kind {
	case msgOK, msgChanged:
		return f, nil
	case msgError:
		return frame{}, decodeError(f.body)
	}
	return frame{}, errFrame
}

// State returns the current state of the pod.
func (c *Client) State(ctx context.Context) (State, error) {
	f, err := c.call(ctx, reqState, nil)
	if err != nil {
		return State{}, err
	}
	var st State
	err = unmarshal(f.body, &st)
	return st, err
}

// Start starts a new instance of a container and waits until its command is running. It fails with
// CodeCannotStart if the command cannot be executed.
func (c *Client) Start(ctx context.Context, cfg StartConfig) (ContainerRecord, error) {
	f, err := c.call(ctx, reqStart, marshal(&cfg))
	if err != nil {
		return ContainerRecord{}, err
	}
	var rec ContainerRecord
	err = unmarshal(f.body, &rec)
	return rec, err
}

// Stop sends the stop signal to an instance, and kills the instance if it still runs after the
// grace period. It waits until all processes of the instance have exited. If ctx is cancelled, the
// supervisor still completes the stop.
func (c *Client) Stop(ctx context.Context, name, instance string, grace time.Duration) error {
	_, err := c.call(ctx, reqStop, marshal(&instanceRequest{name, instance, grace}))
	return err
}

// Remove kills all containers and makes the supervisor exit.
func (c *Client) Remove(ctx context.Context) error {
	_, err := c.call(ctx, reqRemove, nil)
	return err
}

// Watch calls the callback with the pod's current state, and again after every change. It returns
// when ctx is done or the connection closes. Like all requests, it fails with ErrVersion if the
// supervisor's version is not supported.
func (c *Client) Watch(ctx context.Context, changed func(State)) error {
	conn, err := Dial(ctx, c.Dir, SocketFile)
	if err != nil {
		return err
	}
	defer conn.Close()
	f, err := roundTrip(ctx, conn, conn, reqWatch, nil)
	for err == nil {
		var st State
		if err := unmarshal(f.body, &st); err != nil {
			return err
		}
		changed(st)
		f, err = readResponse(ctx, conn, conn)
	}
	return err
}

// ExecConn runs commands in one container instance, one at a time. It is not safe for concurrent
// use.
type ExecConn struct {
	conn *net.UnixConn
	in   *bufio.Reader
}

// Attach opens a connection for running commands in a container instance.
func (c *Client) Attach(ctx context.Context, name, instance string) (*ExecConn, error) {
	conn, err := Dial(ctx, c.Dir, SocketFile)
	if err != nil {
		return nil, err
	}
	if _, err := roundTrip(ctx, conn, conn, reqAttach, marshal(&instanceRequest{name: name, instance: instance})); err != nil {
		conn.Close()
		return nil, err
	}
	return &ExecConn{conn, bufio.NewReaderSize(conn, 1024)}, nil
}

// Exec runs a command and waits for it to exit. If it returns an error that is not of type *Error,
// the caller must close the connection.
func (e *ExecConn) Exec(ctx context.Context, req ExecRequest) (ExecReply, error) {
	f, err := roundTrip(ctx, e.conn, e.in, reqExec, marshal(&req))
	if err != nil {
		return ExecReply{}, err
	}
	var r ExecReply
	err = unmarshal(f.body, &r)
	return r, err
}

// Close closes the connection, which kills the command if it is still running.
func (e *ExecConn) Close() error {
	// The supervisor must see the end of the connection before the command's terminal hangs up.
	// Close alone does not guarantee this order, because a forked child of this process may still
	// have a copy of the descriptor. CloseWrite ends the connection for all copies.
	_ = e.conn.CloseWrite()
	return e.conn.Close()
}
