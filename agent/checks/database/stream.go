package database

import (
	"cmp"
	"errors"
	"io"
	"net"
	"time"
)

// maxBytes limits the bytes that one session reads. A login and one row need a few KiB.
const maxBytes = 64 << 10

// stream limits the bytes that a session reads. It also keeps the first error, because drivers
// replace errors with their own.
type stream struct {
	Conn
	// left is the number of bytes that the session may still read.
	left     int
	loggedIn bool
	err      error
}

func (s *stream) Read(p []byte) (int, error) {
	if s.left == 0 {
		return 0, s.fail(s.tooLarge())
	}
	n, err := s.Conn.Read(p[:min(len(p), s.left)])
	s.left -= n
	return n, s.fail(err)
}

func (s *stream) Write(p []byte) (int, error) {
	n, err := s.Conn.Write(p)
	return n, s.fail(err)
}

// fail keeps err if it is the first error, and returns it.
func (s *stream) fail(err error) error {
	s.err = cmp.Or(s.err, err)
	return err
}

// override makes err the first error, and returns it. It hides the errors of the work that was done
// after err had occurred.
func (s *stream) override(err error) error {
	s.err = err
	return err
}

// tooLarge returns the error for a size above a limit. No real server sends much before the login,
// so that is invalid data.
func (s *stream) tooLarge() error {
	if s.loggedIn {
		return errTooLarge
	}
	return errors.New("the response is too large for a login")
}

// cause returns the error that explains a driver's error best. It returns nil if err is nil.
func (s *stream) cause(err error) error {
	if err == nil || isServerError(err) {
		return err
	}
	return cmp.Or(s.err, err)
}

// driverConn is the net.Conn for a driver. The driver reads only complete messages that have passed
// the tests of the function next. It can't close the real connection or change its deadline.
type driverConn struct {
	io.Writer
	next func() ([]byte, error)
	// unread is the rest of the current message.
	unread []byte
}

func (c *driverConn) Read(p []byte) (n int, err error) {
	if len(c.unread) == 0 {
		if c.unread, err = c.next(); err != nil {
			return 0, err
		}
	}
	n = copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

func (*driverConn) Close() error                     { return nil }
func (*driverConn) LocalAddr() net.Addr              { return &net.TCPAddr{} }
func (*driverConn) RemoteAddr() net.Addr             { return &net.TCPAddr{} }
func (*driverConn) SetDeadline(time.Time) error      { return nil }
func (*driverConn) SetReadDeadline(time.Time) error  { return nil }
func (*driverConn) SetWriteDeadline(time.Time) error { return nil }
