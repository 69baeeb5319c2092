package attempt

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/net/http/httpguts"
	"golang.org/x/net/http2/hpack"
)

// directHTTPS is an http.RoundTripper that sends the first request of an HTTPS attempt without
// http.Transport, for speed. It uses http.Transport for redirects, and for probes that it can't
// handle itself (see errUnusual).
type directHTTPS struct {
	client *httpClient
	q      *Request
}

// specialHeaders lists the request headers that net/http changes or drops. A request with such a
// header is left to net/http.
var specialHeaders = []string{
	"Connection", "Content-Length", "Cookie", "Expect", "Keep-Alive", "Proxy-Connection", "Te", "Trailer", "Transfer-Encoding", "Upgrade",
}

func (d directHTTPS) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.Response == nil && !d.q.unusual {
		resp, err := d.send(req)
		d.q.unusual = errors.Is(err, errUnusual)
		if !d.q.unusual {
			return resp, err
		}
	}
	return d.client.client.Transport.RoundTrip(req)
}

func (d directHTTPS) send(req *http.Request) (resp *http.Response, err error) {
	header, ok := requestFields(req)
	if !ok {
		return nil, errUnusual
	}
	raw, err := d.client.sockets.dialBatched(req.Context(), req.URL.Host)
	if err != nil {
		return nil, err
	}
	conn, err := raw.handshake(req.URL.Hostname(), "h2", "http/1.1")
	if err != nil {
		return nil, err
	}
	if conn.ConnectionState().NegotiatedProtocol == "h2" {
		resp, err = exchangeHTTP2(conn, header)
	} else {
		resp, err = exchangeHTTP1(conn, req)
	}
	if err != nil {
		conn.Close()
		return nil, contextError(req.Context(), err)
	}
	resp.Request = req
	resp.Body = struct {
		io.Reader
		io.Closer
	}{resp.Body, conn}
	return resp, nil
}

// requestFields returns the HTTP/2 header list of a GET request. It returns false if net/http would
// change or refuse a header.
func requestFields(req *http.Request) ([]hpack.HeaderField, bool) {
	host := cmp.Or(req.Host, req.URL.Host)
	list := fields(":authority", host, ":method", "GET", ":path", req.URL.RequestURI(), ":scheme", "https")
	for name, values := range req.Header {
		for i, value := range values {
			if slices.Contains(specialHeaders, name) || !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(value) {
				return nil, false
			}
			// net/http sends only the first User-Agent, and none if that one is empty.
			isUsableAgent := i == 0 && value != ""
			if name != "User-Agent" || isUsableAgent {
				list = append(list, hpack.HeaderField{Name: strings.ToLower(name), Value: value})
			}
		}
	}
	return list, httpguts.ValidHostHeader(host)
}

// exchangeHTTP1 sends a request, and reads the response with net/http's parser. Its errors have the
// same text as those of http.Transport.
func exchangeHTTP1(conn net.Conn, req *http.Request) (*http.Response, error) {
	text, ok := serialize(req)
	if !ok {
		return nil, errUnusual
	}
	// Ignore a write error. If the server has closed the connection, the read below returns the
	// reason; see batchConn.flush.
	_, _ = conn.Write(text)
	limited := &io.LimitedReader{R: conn, N: maxHeader}
	in := bufio.NewReader(limited)
	if _, err := in.Peek(1); err != nil {
		return nil, err
	}
	for {
		switch resp, err := http.ReadResponse(in, req); {
		case limited.N == 0:
			return nil, errUnusual
		case err != nil:
			return nil, fmt.Errorf("net/http: HTTP/1.x transport connection broken: %w", err)
		case resp.StatusCode/100 != 1 || resp.StatusCode == http.StatusSwitchingProtocols:
			limited.N = 1 << 62
			return resp, nil
		}
	}
}

// exchangeHTTP2 sends a request, and reads up to MaxOutput bytes of the body at once. If an error
// has interrupted the body, the response's Body returns that error after the data.
func exchangeHTTP2(conn net.Conn, header []hpack.HeaderField) (*http.Response, error) {
	var x exchange
	err := x.run(conn, header, nil, maxHeader, MaxOutput)
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	if x.header == nil || errors.Is(err, errUnusual) {
		return nil, err
	}
	resp := &http.Response{Header: http.Header{}, Body: io.NopCloser(io.MultiReader(bytes.NewReader(x.body), failingReader{err}))}
	for _, field := range x.header[1:] {
		resp.Header.Add(field.Name, field.Value)
	}
	if text := resp.Header.Get("Content-Length"); text != "" {
		length, _ := strconv.Atoi(text)
		endedEarly := x.ended && len(x.body) < length
		if endedEarly || len(x.body) > length {
			return nil, errUnusual
		}
	}
	if resp.StatusCode, err = strconv.Atoi(x.header[0].Value); err != nil {
		return nil, errUnusual
	}
	return resp, nil
}

// failingReader is a reader without data. Read returns the field err, or io.EOF if that field is
// nil.
type failingReader struct{ err error }

func (r failingReader) Read([]byte) (int, error) { return 0, cmp.Or(r.err, io.EOF) }
