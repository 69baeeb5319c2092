package handler

import (
	"bytes"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// A proxy or a web server may respond to a gRPC call with plain HTTP. grpc-go then converts the
// status to a gRPC code, so that 404 looks like a server without the health service. It has no API
// for the status, so this file reads the status from the received bytes.

const (
	// maxRecording limits the bytes that a recordedConn keeps. That is enough for the first frames
	// and for the header of an error page.
	maxRecording = 32 << 10
	// hpackTableSize is the initial size of HTTP/2's header table, in bytes (RFC 9113, 6.5.2).
	// grpc-go does not change it.
	hpackTableSize = 4096
)

// recordedConn keeps the first bytes that are read from a connection. It is safe for concurrent
// use.
type recordedConn struct {
	net.Conn

	mu    sync.Mutex
	start []byte
}

func (c *recordedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.start = append(c.start, p[:min(n, maxRecording-len(c.start))]...)
	return n, err
}

func (c *recordedConn) isEmpty() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.start) == 0
}

// plainResponse returns the status code and the HTTP version of the response. Both are 0 for a gRPC
// response, and if there is none.
func (c *recordedConn) plainResponse() (code int32, version float32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if parts := statusLine.FindSubmatch(c.start); parts != nil {
		// statusLine allows only numbers.
		number, _ := strconv.ParseFloat(string(parts[1]), 32)
		status, _ := strconv.ParseInt(string(parts[2]), 10, 32)
		return int32(status), float32(number)
	}
	frames := http2.NewFramer(nil, bytes.NewReader(c.start))
	frames.SetMaxReadFrameSize(maxRecording)
	frames.MaxHeaderListSize = maxHeader
	frames.ReadMetaHeaders = hpack.NewDecoder(hpackTableSize, nil)
	for {
		frame, err := frames.ReadFrame()
		if err != nil {
			return 0, 0
		}
		header, isHeader := frame.(*http2.MetaHeadersFrame)
		if !isHeader {
			continue
		}
		status, err := strconv.ParseInt(header.PseudoValue("status"), 10, 16)
		isGRPC := status == http.StatusOK && slices.ContainsFunc(header.Fields, isGRPCContentType)
		switch {
		case err != nil || isGRPC:
			return 0, 0
		case status >= http.StatusOK:
			return int32(status), 2
		}
	}
}

func isGRPCContentType(field hpack.HeaderField) bool {
	return field.Name == "content-type" && strings.HasPrefix(field.Value, "application/grpc")
}
