// Package leanrpc is a gRPC client for simulated agents. It needs less CPU time and memory than
// grpc-go: a connection has one goroutine, and callers write to the socket themselves.
//
// It has only what an agent's session needs from a grpc-go server:
//   - A broken connection stays broken.
//   - A call reaches the server with its first message. It has no metadata and no options.
//   - A connection receives at most 2 GiB.
//   - Senders obey only the window of their stream, because grpc-go does not enforce that of the
//     connection.
package leanrpc

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"math"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"golang.org/x/net/proxy"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/wake"
)

const (
	// These times are the same as in session.DialOptions, which real agents use. handshakeTimeout
	// limits the time to connect. pingAfter is how long the server may be silent before the client
	// sends a ping. pingTimeout limits the wait for the response.
	handshakeTimeout, pingAfter, pingTimeout = time.Minute, 10 * time.Second, 30 * time.Second
	// These sizes are the defaults of HTTP/2, in bytes. defaultWindow is the initial flow-control
	// window. maxFrame is the largest payload of a frame. headerTable is the size of the table for
	// header compression.
	defaultWindow, maxFrame, headerTable = 65535, 16384, 4096
)

// Conn is a client connection. It is safe for concurrent use.
type Conn struct {
	// alive is a context that ends when the connection breaks. The function in the field fail
	// cancels it. connecting is a context that ends when the connection becomes ready or breaks.
	// The function in the field ready cancels it.
	alive, connecting context.Context
	fail              context.CancelCauseFunc
	ready             context.CancelFunc
	// silence is a timer that calls onSilence when the server has sent nothing for some time.
	// awaited is true while the client waits for the handshake or for the response to a ping.
	silence *time.Timer
	awaited atomic.Bool

	mu sync.Mutex
	// framer writes HTTP/2 frames to the buffer c.out. Its callers ignore write errors, because
	// c.out keeps its first error and flushLocked handles that error. encoder writes compressed
	// header fields to the buffer c.header.
	framer  *http2.Framer
	out     *bufio.Writer
	encoder *hpack.Encoder
	header  bytes.Buffer
	streams map[uint32]*stream
	nextID  uint32
	// window is the send window of a new stream.
	window int
}

// computing is a mutex that lets only one TLS handshake use the CPU at a time. All simulated agents
// share the CPUs, so many parallel handshakes would delay the lease renewals of other agents. Real
// agents don't have this problem, because they run on separate machines.
var computing sync.Mutex

// socket is the TCP connection below TLS. During the TLS handshake, its Read method releases the
// global mutex "computing". So other handshakes can use the CPU while this one waits for the
// server.
type socket struct {
	net.Conn
	established bool
}

func (s *socket) Read(p []byte) (int, error) {
	if !s.established {
		computing.Unlock()
		defer computing.Lock()
	}
	return s.Conn.Read(p)
}

func handshake(conn net.Conn, conf *tls.Config) *tls.Conn {
	computing.Lock()
	defer computing.Unlock()
	s := &socket{Conn: conn}
	secure := tls.Client(s, conf)
	// Ignore the error, because each later read and write returns it again.
	_ = secure.Handshake()
	s.established = true
	return secure
}

// Dial returns at once, and connects in the background. conf must offer the protocol "h2".
func Dial(dialer proxy.ContextDialer, address string, conf *tls.Config) *Conn {
	c := &Conn{streams: map[uint32]*stream{}, nextID: 1, window: defaultWindow}
	c.alive, c.fail = context.WithCancelCause(context.Background())
	c.connecting, c.ready = context.WithCancel(c.alive)
	c.awaited.Store(true)
	c.silence = time.AfterFunc(handshakeTimeout, c.onSilence)
	// This goroutine runs until the connection breaks or Close is called.
	go func() {
		conn, err := dialer.DialContext(c.alive, "tcp", address)
		if err == nil {
			context.AfterFunc(c.alive, func() { conn.Close() })
			err = c.read(handshake(conn, conf))
		}
		c.fail(err)
		c.silence.Stop()
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, s := range c.streams {
			s.endLocked(c.failure())
		}
	}()
	return c
}

// Close breaks the connection.
func (c *Conn) Close() error {
	c.fail(net.ErrClosed)
	return nil
}

func (c *Conn) failure() error {
	return status.Error(codes.Unavailable, context.Cause(c.alive).Error())
}

// GetState returns Connecting, Ready or TransientFailure.
func (c *Conn) GetState() connectivity.State {
	switch {
	case c.connecting.Err() == nil:
		return connectivity.Connecting
	case c.alive.Err() == nil:
		return connectivity.Ready
	}
	return connectivity.TransientFailure
}

// WaitForStateChange waits until the connection has left a state that GetState has returned. It
// returns false if ctx ends first.
func (c *Conn) WaitForStateChange(ctx context.Context, from connectivity.State) bool {
	ends := map[connectivity.State]<-chan struct{}{connectivity.Connecting: c.connecting.Done(), connectivity.Ready: c.alive.Done()}
	return wake.Wait(ctx, ends[from])
}

// onSilence pings the server if a call is open, and breaks the connection if the response is
// overdue.
func (c *Conn) onSilence() {
	if c.awaited.Swap(true) {
		c.fail(os.ErrDeadlineExceeded)
		return
	}
	// Reset the timer before taking the lock, because a sender that is blocked in a write may be
	// holding it.
	c.silence.Reset(pingTimeout)
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.streams) == 0 {
		c.restartSilence()
		return
	}
	_ = c.framer.WritePing(false, [8]byte{})
	c.flushLocked()
}

func (c *Conn) restartSilence() {
	c.awaited.Store(false)
	c.silence.Reset(pingAfter)
}

func (c *Conn) flushLocked() {
	if err := c.out.Flush(); err != nil {
		c.fail(err)
	}
}

// read makes the handshake of HTTP/2, and handles frames until the connection breaks.
func (c *Conn) read(conn net.Conn) error {
	c.out = bufio.NewWriter(conn)
	c.encoder = hpack.NewEncoder(&c.header)
	c.framer = http2.NewFramer(c.out, conn)
	c.framer.ReadMetaHeaders = hpack.NewDecoder(headerTable, nil)
	_, _ = c.out.WriteString(http2.ClientPreface)
	_ = c.framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: math.MaxInt32})
	_ = c.framer.WriteWindowUpdate(0, math.MaxInt32-defaultWindow)
	// The lock is not needed here, because nothing else writes before the connection is ready.
	c.flushLocked()
	for {
		frame, err := c.framer.ReadFrame()
		if err != nil {
			return err
		}
		c.restartSilence()
		c.handle(frame)
	}
}

func (c *Conn) handle(frame http2.Frame) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.streams[frame.Header().StreamID]; s != nil {
		s.handleLocked(frame)
		return
	}
	switch f := frame.(type) {
	case *http2.SettingsFrame:
		if size, ok := f.Value(http2.SettingInitialWindowSize); ok {
			c.window = int(size)
		}
		if !f.IsAck() {
			_ = c.framer.WriteSettingsAck()
			c.ready()
		}
	case *http2.PingFrame:
		if !f.IsAck() {
			_ = c.framer.WritePing(true, f.Data)
		}
	}
	c.flushLocked()
}
