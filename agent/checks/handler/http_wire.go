package handler

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/textproto"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// This file reads HTTP responses. It does not use http.ReadResponse, which refuses many responses
// that curl accepts, removes headers, and quotes cookies in its errors. http.ReadResponse is strict
// in order to protect proxies and reused connections. An attempt does not need that protection,
// because it forwards nothing and reuses no connection.

const (
	// maxHeader limits the headers of an HTTP/1 response, including informational responses before
	// it, in bytes.
	maxHeader = 64 << 10
	// http2Buffer limits the header and the unread body of an HTTP/2 response, in bytes. Chromium
	// has the same limit for headers.
	http2Buffer = 256 << 10
)

var (
	statusLine = regexp.MustCompile(`^(?i:HTTP)/(\d(?:\.\d)?)\s+([1-9]\d\d)(?:\D|$)`)

	errBound = errors.New("more data than muster reads")
)

// meter limits the bytes of a reader, and measures its pauses. At the limit, it returns errBound.
// io.LimitedReader would return io.EOF, which looks like the end of the data.
type meter struct {
	io.Reader
	left int64
	// arrived is the time of the last data, or zero.
	arrived time.Time
	// pause is the longest time that a Read call has waited before it received data.
	pause time.Duration
}

func (m *meter) Read(p []byte) (int, error) {
	if m.left <= 0 {
		return 0, errBound
	}
	start := time.Now()
	n, err := m.Reader.Read(p[:min(int64(len(p)), m.left)])
	m.left -= int64(n)
	if n > 0 {
		m.arrived = time.Now()
		m.pause = max(m.pause, m.arrived.Sub(start))
	}
	return n, err
}

// readResponse reads the status line and the header of an HTTP/1 response. It skips informational
// (1xx) responses before it. The parameter reader must be a buffer on top of the parameter wire.
func (a *attempt) readResponse(req *http.Request, reader *bufio.Reader, wire *meter) (*http.Response, error) {
	wire.left = maxHeader
	resp, err := a.readHead(reader)
	for err == nil && resp.StatusCode < http.StatusOK && resp.StatusCode != http.StatusSwitchingProtocols {
		resp, err = a.readHead(reader)
	}
	a.lap(&a.result.Phases.Processing)
	if err != nil && wire.left == 0 {
		return nil, errored("response: the header is larger than muster's limit of %d KiB", maxHeader>>10)
	}
	if err != nil {
		return nil, a.explain("response", err)
	}
	a.noteResponse(resp)
	if req.Method != http.MethodHead && check.StatusHasBody(a.result.StatusCode) {
		err = frameBody(resp, reader)
	}
	// A chunked body also contains the sizes of its chunks, so the limit has a margin.
	wire.left = max(resp.ContentLength, 2*maxBody)
	return resp, err
}

// noteResponse records the status code of a final response. It also records the response's cookies,
// so that messages can hide them.
func (a *attempt) noteResponse(resp *http.Response) {
	a.result.StatusCode = int32(resp.StatusCode)
	for _, line := range resp.Header["Set-Cookie"] {
		a.cookies = append(a.cookies, cookieValue.FindString(line))
	}
}

// readHead reads a status line and its header. Like browsers, it accepts any value, and ignores
// lines without a colon.
func (a *attempt) readHead(reader *bufio.Reader) (*http.Response, error) {
	lines := textproto.NewReader(reader)
	line, err := lines.ReadLine()
	parts := []string{line, "1.1", "200"}
	// Fast path: skip the regexp for the most common status line.
	if !strings.HasPrefix(line, "HTTP/1.1 200 ") {
		parts = statusLine.FindStringSubmatch(line)
	}
	switch {
	case err != nil:
		return nil, err
	case strings.HasPrefix(line, "\x00\x00"):
		// An HTTP/2 server begins with a SETTINGS frame, whose length begins with two zero bytes.
		return nil, failure(check.ReasonContent, `response: binary data (for HTTP/2, muster needs https:// and http.version "2")`)
	case parts == nil:
		return nil, failure(check.ReasonContent, "response: invalid status line%s", a.evidence(line))
	}
	version, _ := strconv.ParseFloat(parts[1], 32) // statusLine allows only numbers
	a.result.HTTPVersion = float32(version)
	code, _ := strconv.Atoi(parts[2])
	header := http.Header{}
	for {
		line, err := lines.ReadContinuedLine()
		if line == "" {
			return &http.Response{StatusCode: code, Header: header, Body: http.NoBody}, err
		}
		if name, value, ok := strings.Cut(line, ":"); ok {
			header.Add(textproto.TrimString(name), textproto.TrimString(value))
		}
	}
}

// listItems splits the values of a header at commas and spaces, and converts them to lower case.
func listItems(values []string) []string {
	return strings.Fields(strings.ToLower(strings.ReplaceAll(strings.Join(values, " "), ",", " ")))
}

// frameBody sets a response's Body and ContentLength. It sets Close if the body ends only with the
// connection.
func frameBody(resp *http.Response, reader *bufio.Reader) error {
	body := &framedBody{reader: reader, chunked: slices.Contains(listItems(resp.Header["Transfer-Encoding"]), "chunked")}
	resp.Body = io.NopCloser(body)
	resp.ContentLength = -1
	lengths := slices.Compact(listItems(resp.Header["Content-Length"]))
	switch {
	case body.chunked:
	case len(lengths) == 0:
		resp.Body = io.NopCloser(reader)
		resp.Close = true
	default:
		// The response may have several Content-Length values that differ. ParseInt then fails on
		// the joined text, so the response is invalid, as in browsers.
		text := strings.Join(lengths, ", ")
		length, err := strconv.ParseInt(text, 10, 64)
		if err != nil || length < 0 {
			return errors.New("the Content-Length is " + text)
		}
		body.left = length
		resp.ContentLength = length
	}
	return nil
}

// framedBody reads a body that has a length or chunks. It returns io.ErrUnexpectedEOF if the body
// breaks off.
type framedBody struct {
	reader *bufio.Reader
	// left is the rest of the body or of the current chunk, in bytes.
	left int64
	// chunked is true while more chunks follow.
	chunked bool
}

func (b *framedBody) Read(p []byte) (n int, err error) {
	for b.left == 0 && err == nil {
		if !b.chunked {
			return 0, io.EOF
		}
		err = b.nextChunk()
	}
	if err == nil {
		n, err = b.reader.Read(p[:min(int64(len(p)), b.left)])
		b.left -= int64(n)
	}
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

// nextChunk reads one line between chunks. It ignores the trailer, because the body is complete
// without it.
func (b *framedBody) nextChunk() error {
	line, err := b.reader.ReadSlice('\n')
	text, _, _ := strings.Cut(string(line), ";")
	text = strings.TrimSpace(text)
	if err != nil || text == "" {
		return err
	}
	size, err := strconv.ParseUint(text, 16, 63)
	if err != nil {
		return errors.New("a chunk has no valid size")
	}
	b.left = int64(size)
	b.chunked = size > 0
	return nil
}

// roundTripHTTP2 makes a request after a handshake that has chosen h2. The client's goroutines end
// when the connection is closed.
func (a *attempt) roundTripHTTP2(c *conn, req *http.Request) (*http.Response, error) {
	defer a.lap(&a.result.Phases.Processing)
	transport := &http.Transport{
		DialContext: func(context.Context, string, string) (net.Conn, error) {
			return meteredConn{lentConn{c}, &meter{Reader: c, left: 2 * maxDownload}}, nil
		},
		Protocols: new(http.Protocols), DisableCompression: true, MaxResponseHeaderBytes: http2Buffer,
		HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: http2Buffer},
	}
	// The TLS handshake is already done, so the transport must not make another one.
	transport.Protocols.SetUnencryptedHTTP2(true)
	// The client writes its preface at once. The request or the client's first read follows.
	c.holdNextWrite()
	// The address is a placeholder, because DialContext ignores it.
	client, err := transport.NewClientConn(a.ctx, "http", "target:80")
	if err != nil {
		return nil, err
	}
	resp, err := client.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	a.result.HTTPVersion = 2
	a.noteResponse(resp)
	if !check.StatusHasBody(a.result.StatusCode) {
		resp.Body = http.NoBody
	}
	return resp, nil
}

// meteredConn limits all bytes that the HTTP/2 client reads. A limit on the body alone would miss
// frames that have no data.
type meteredConn struct {
	lentConn
	io.Reader
}
