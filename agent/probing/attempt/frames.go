package attempt

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// This file has the code that gRPC and HTTPS probes share. It opens a connection for one request,
// and sends that request as a fixed series of HTTP/2 frames. This avoids the goroutines, pools and
// buffers of a general client.

const (
	// maxFrame is HTTP/2's default limit for the size of a frame. hpackTable is the default size of
	// the table for header compression. Both are in bytes.
	maxFrame, hpackTable = 16 << 10, 4 << 10
	// connWindow is the HTTP/2 flow-control window for the connection, and streamWindow is the
	// window for the stream. Both are in bytes, and are the same as in net/http. With smaller
	// windows, a server could not finish writing a long response, and would log an error.
	connWindow, streamWindow = 1 << 30, 4 << 20
	// maxFrames limits the number of frames in one response. The limit is high enough for a body
	// that arrives with one byte per frame.
	maxFrames = 2 * MaxOutput
	// closeTimeout limits how long batchConn.Close waits to send the remaining buffered data.
	closeTimeout = 10 * time.Millisecond
)

// errUnusual means that the minimal client in this package can't handle a request or its response.
// grpc-go or net/http then repeats the request on a new connection, and also makes all later
// attempts of the same probe.
var errUnusual = errors.New("unusual exchange")

// batchConn is a connection that buffers writes until the next Read or Close. The end of a TLS
// handshake, a request and HTTP/2 acknowledgements can therefore share one packet. Reads fail when
// the connection's context ends. A batchConn is not safe for concurrent use.
type batchConn struct {
	net.Conn
	ctx  context.Context
	stop func() bool
	out  []byte
}

func (p *socketPool) dialBatched(ctx context.Context, address string) (*batchConn, error) {
	conn, err := p.dial(ctx, "tcp", address)
	if err != nil {
		return nil, contextError(ctx, err)
	}
	c := &batchConn{Conn: conn, ctx: ctx}
	c.stop = context.AfterFunc(ctx, c.interrupt)
	return c, nil
}

// contextError returns the context's error if the context has ended, and otherwise err. It treats
// the context as ended as soon as the deadline has passed, even if the context's timer has not
// fired yet.
func contextError(ctx context.Context, err error) error {
	if deadline, ok := ctx.Deadline(); ok && !time.Now().Before(deadline) {
		return context.DeadlineExceeded
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

// interrupt makes the current and all later reads fail. Any goroutine may call it.
func (c *batchConn) interrupt() { _ = c.SetDeadline(time.Unix(1, 0)) }

func (c *batchConn) Write(b []byte) (int, error) {
	c.out = append(c.out, b...)
	return len(b), nil
}

// flush sends the buffered writes, and ignores errors. A write fails if the server has closed the
// connection. The server may have sent the reason first, such as a TLS alert, and the next read
// returns that reason.
func (c *batchConn) flush() {
	if len(c.out) > 0 {
		_, _ = c.Conn.Write(c.out)
		c.out = c.out[:0]
	}
}

func (c *batchConn) Read(b []byte) (int, error) {
	c.flush()
	n, err := c.Conn.Read(b)
	if err != nil {
		err = contextError(c.ctx, err)
	}
	return n, err
}

func (c *batchConn) Close() error {
	c.stop()
	_ = c.SetWriteDeadline(time.Now().Add(closeTimeout))
	c.flush()
	return c.Conn.Close()
}

// handshake makes a full TLS handshake, and closes c if that fails.
//
// It does not offer Go's hybrid post-quantum key exchange, which causes a quarter of an attempt's
// cost and protects nothing in a probe. A server that requires that exchange sends an alert or
// closes the connection, instead of sending its ServerHello. In both cases handshake returns
// errUnusual, so that the caller retries with a standard client.
func (c *batchConn) handshake(host string, protocols ...string) (*tls.Conn, error) {
	cfg := tlsConfig()
	cfg.ServerName = host
	cfg.NextProtos = protocols
	cfg.CurvePreferences = []tls.CurveID{tls.X25519, tls.CurveP256, tls.CurveP384, tls.CurveP521}
	conn := tls.Client(c, cfg)
	limit := time.AfterFunc(handshakeTimeout, c.interrupt)
	err := conn.Handshake()
	switch late := !limit.Stop(); {
	case late:
		err = errors.New("net/http: TLS handshake timeout")
	case err == nil:
		return conn, nil
	case conn.ConnectionState().Version == 0 && !errors.As(err, new(tls.RecordHeaderError)):
		err = errUnusual
	}
	c.Close()
	return nil, contextError(c.ctx, err)
}

// exchange is one request and its response, on stream 1 of a new HTTP/2 connection.
type exchange struct {
	framer *http2.Framer
	// requestSize is the size of the request's headers, as defined for
	// SETTINGS_MAX_HEADER_LIST_SIZE. bodySize is the size of the request's body. Both are in bytes.
	requestSize, bodySize uint32

	// greeted is true once the server's SETTINGS frame has arrived. acknowledged is true once the
	// server has acknowledged the client's SETTINGS frame.
	greeted, acknowledged bool
	// header has the response's headers, and trailer has its trailers. Each is nil until it has
	// arrived. The headers of informational (1xx) responses are not stored.
	header, trailer []hpack.HeaderField
	// body is nil until a DATA frame has arrived.
	body []byte
	// ended is true if the whole response has arrived.
	ended bool
}

// run sends a request without waiting for the server's settings, which RFC 9113 allows in section
// 3.4. It reads until the response has ended, or its body has at least bodyLimit bytes. conn must
// be a batchConn, or a TLS connection over a batchConn. The caller must close conn.
//
// If the server does not speak HTTP/2, run returns the error from parsing the first frame. Any
// other error is errUnusual or comes from conn.
func (x *exchange) run(conn net.Conn, header []hpack.HeaderField, body []byte, headerLimit uint32, bodyLimit int) error {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for _, field := range header {
		x.requestSize += field.Size()
		// A sensitive field is not added to the compression table. There is no later request that
		// could use the table.
		field.Sensitive = true
		_ = encoder.WriteField(field)
	}
	x.bodySize = uint32(len(body))
	if max(block.Len(), len(body)) > maxFrame {
		return errUnusual
	}
	// Frames are collected in out, because each write to a TLS connection becomes a separate TLS
	// record. Writes to out can't fail.
	in := &errorReader{Conn: conn}
	out := bytes.NewBufferString(http2.ClientPreface)
	x.framer = http2.NewFramer(out, bufio.NewReaderSize(in, 1<<10))
	x.framer.SetMaxReadFrameSize(maxFrame)
	x.framer.ReadMetaHeaders = hpack.NewDecoder(hpackTable, nil)
	x.framer.MaxHeaderListSize = headerLimit
	_ = x.framer.WriteSettings(http2.Setting{ID: http2.SettingEnablePush},
		http2.Setting{ID: http2.SettingInitialWindowSize, Val: streamWindow})
	_ = x.framer.WriteWindowUpdate(0, connWindow)
	_ = x.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndHeaders: true, EndStream: body == nil})
	if body != nil {
		_ = x.framer.WriteData(1, true, body)
	}
	defer func() {
		if !x.ended {
			_ = x.framer.WriteRSTStream(1, http2.ErrCodeCancel)
		}
		_ = x.framer.WriteGoAway(0, http2.ErrCodeNo, nil)
		_, _ = out.WriteTo(conn)
	}()
	for frames := 0; !x.ended && len(x.body) < bodyLimit; frames++ {
		_, _ = out.WriteTo(conn)
		frame, err := x.framer.ReadFrame()
		readHasFailed := errors.Is(err, in.err) || errors.Is(err, io.ErrUnexpectedEOF)
		switch {
		case in.err != nil && readHasFailed:
			return in.err
		case err != nil && !x.greeted:
			return err
		case err != nil || frames == maxFrames || !x.accept(frame):
			return errUnusual
		}
	}
	return nil
}

// errorReader remembers the last error of a connection, so that exchange.run can distinguish a read
// error from an invalid frame.
type errorReader struct {
	net.Conn
	err error
}

func (r *errorReader) Read(b []byte) (n int, err error) {
	n, r.err = r.Conn.Read(b)
	return n, r.err
}

// accept records or acknowledges a frame. It returns false if a server would not send that frame in
// an ordinary response.
func (x *exchange) accept(frame http2.Frame) bool {
	if settings, ok := frame.(*http2.SettingsFrame); ok && !settings.IsAck() {
		x.greeted = true
		return settings.ForeachSetting(x.checkSetting) == nil && x.framer.WriteSettingsAck() == nil
	}
	if !x.greeted || frame.Header().StreamID > 1 {
		return false
	}
	switch f := frame.(type) {
	case *http2.WindowUpdateFrame, *http2.UnknownFrame: // the whole request has been sent, so the windows don't matter
		return true
	case *http2.SettingsFrame:
		x.acknowledged = !x.acknowledged
		// The client sends its settings once, so a second acknowledgement is an error.
		return x.acknowledged
	case *http2.PingFrame:
		return f.IsAck() || x.framer.WritePing(true, f.Data) == nil
	case *http2.GoAwayFrame:
		// A server sends GOAWAY when it shuts down, or if it allows only one request. It may still
		// answer this request.
		includesRequest := f.LastStreamID == 1 || f.LastStreamID == 1<<31-1
		return f.ErrCode == http2.ErrCodeNo && includesRequest
	case *http2.DataFrame:
		if x.body == nil {
			x.body = []byte{}
		}
		x.body = append(x.body, f.Data()...)
		x.ended = f.StreamEnded()
		return x.header != nil
	case *http2.MetaHeadersFrame:
		x.ended = f.StreamEnded()
		switch status := f.PseudoValue("status"); {
		case f.Truncated:
		case x.header != nil:
			x.trailer = f.Fields
			return x.ended && len(f.PseudoFields()) == 0
		case status == "100" || status == "102" || status == "103":
			// Only a gRPC request has a body, and gRPC does not allow informational responses.
			return !x.ended && x.bodySize == 0
		case len(status) == 3 && status >= "200":
			x.header = f.Fields
			return true
		}
	}
	return false
}

// checkSetting returns an error if the request violates a setting of the server. That can happen
// because run sends the request before the settings arrive.
func (x *exchange) checkSetting(s http2.Setting) error {
	allowsNoStream := s.ID == http2.SettingMaxConcurrentStreams && s.Val == 0
	headerTooLarge := s.ID == http2.SettingMaxHeaderListSize && s.Val < x.requestSize
	bodyTooLarge := s.ID == http2.SettingInitialWindowSize && s.Val < x.bodySize
	if allowsNoStream || headerTooLarge || bodyTooLarge {
		return errUnusual
	}
	return s.Valid()
}

// fields builds a header list. Its arguments alternate between a header's name and its value.
func fields(pairs ...string) []hpack.HeaderField {
	list := make([]hpack.HeaderField, 0, len(pairs)/2)
	for i := 0; i < len(pairs); i += 2 {
		list = append(list, hpack.HeaderField{Name: pairs[i], Value: pairs[i+1]})
	}
	return list
}
