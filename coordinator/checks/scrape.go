package checks

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"strings"

	"github.com/klauspost/compress/gzip"
)

// ServeHTTP serves /metrics/checks in Prometheus' text format. It sends the text only when it is
// complete, so a client that does not read delays no other client. Until the client has read the
// text, it stays in memory in compressed form.
func (c *Checks) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	compressed, ok := c.compressedMetrics(r.Context())
	if !ok {
		return
	}
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	body := io.Reader(compressed)
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		w.Header().Set("Content-Encoding", "gzip")
	} else {
		body, _ = gzip.NewReader(compressed) // the data is valid
	}
	_, _ = io.Copy(w, body) // fails only if the client has disconnected
}

// compressedMetrics returns the text of /metrics/checks in the format gzip. Callers take turns,
// because each needs a copy of the status of all targets. It returns false if ctx ends before this
// caller's turn.
func (c *Checks) compressedMetrics(ctx context.Context) (*bytes.Buffer, bool) {
	select {
	case c.scraping <- struct{}{}:
		defer func() { <-c.scraping }()
	case <-ctx.Done():
		return nil, false
	}
	var compressed bytes.Buffer
	text, _ := gzip.NewWriterLevel(&compressed, gzip.BestSpeed) // the level is valid
	c.writeMetrics(text)
	text.Close()
	return &compressed, true
}
