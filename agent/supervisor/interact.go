package supervisor

import (
	"context"
	"errors"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// numStreams is the number of file descriptors passed for an interactive command: stdin, stdout and
// stderr. The client sends them with a one-byte message after the supervisor has accepted the
// request.
const numStreams = 3

// interact runs a command with the standard streams that the client sends, and returns when the
// command exits. If the connection closes, the command and its descendants are killed.
func (in *instance) interact(req *ExecRequest, conn *os.File, connFD int) (ExecReply, error) {
	if err := writeFrame(conn, msgOK, nil); err != nil {
		return ExecReply{}, err
	}
	files, err := receiveFiles(conn, numStreams)
	if err != nil {
		return ExecReply{}, err
	}
	streams := []int{files[1], files[2], files[0]}
	// If the client's stdin is the host's /dev/null, do not pass it on. The command then gets the
	// container's own /dev/null.
	if st := new(unix.Stat_t); unix.Fstat(files[0], st) == nil && st.Rdev == nullDevice {
		streams = streams[:2]
	}
	run, err := in.startExec(req, connFD, streams...)
	for _, fd := range files {
		// Close the supervisor's copy, so that the client sees EOF when the command exits.
		unix.Close(fd)
	}
	if err != nil {
		return ExecReply{}, err
	}
	return run.wait()
}

// receiveFiles receives a message of one byte with exactly count descriptors, which the caller must
// close.
func receiveFiles(conn *os.File, count int) ([]int, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	var b [1]byte
	oob := make([]byte, unix.CmsgSpace(4*count))
	var oobn int
	rerr := raw.Read(func(fd uintptr) bool {
		_, oobn, _, _, err = unix.Recvmsg(int(fd), b[:], oob, unix.MSG_CMSG_CLOEXEC)
		return !errors.Is(err, unix.EAGAIN)
	})
	if err = errors.Join(rerr, err); err != nil {
		return nil, err
	}
	got := TakeFDs(oob[:oobn], count)
	if got == nil {
		return nil, newError(CodeOther, "want "+strconv.Itoa(count)+" descriptors")
	}
	return got, nil
}

// Interact runs a command and waits for it to exit. The given files become the command's standard
// streams. Interact calls started() after it has sent the file descriptors over the connection. The
// caller must close the files and the connection. The connection cannot be reused.
func (e *ExecConn) Interact(ctx context.Context, req ExecRequest, files [numStreams]*os.File, started func()) (ExecReply, error) {
	if _, err := roundTrip(ctx, e.conn, e.in, reqInteract, marshal(&req)); err != nil {
		return ExecReply{}, err
	}
	fds := make([]int, 0, numStreams)
	for _, f := range files {
		fds = append(fds, int(f.Fd()))
	}
	if _, _, err := e.conn.WriteMsgUnix([]byte{0}, unix.UnixRights(fds...), nil); err != nil {
		return ExecReply{}, err
	}
	started()
	f, err := readResponse(ctx, e.conn, e.in)
	if err != nil {
		return ExecReply{}, err
	}
	var r ExecReply
	err = unmarshal(f.body, &r)
	return r, err
}
