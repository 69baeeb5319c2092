package handler

import (
	"compress/gzip"
	"compress/zlib"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

const (
	// Assertions see the first maxBody bytes of a decoded body. Only maxLargeBodies attempts at a time may keep more than smallBody,
	// which limits the memory that endless bodies can take.
	maxBody, smallBody, maxLargeBodies = 1 << 20, 32 << 10, 64
)

// readBody reads the body and applies the assertions.
func (h *httpProbe) readBody(a *attempt, resp *http.Response) error {
	var body strings.Builder
	decoded, err := decode(resp)
	if err == nil {
		_, err = io.CopyBuffer(&body, io.LimitReader(decoded, smallBody), make([]byte, 4<<10))
	}
	if err == nil && body.Len() == smallBody {
		asked := time.Now()
		admitted := a.largeBodies.Acquire(a.ctx, 1) == nil
		waited := time.Since(asked)
		if admitted {
			defer a.largeBodies.Release(1)
			_, err = io.Copy(&body, io.LimitReader(decoded, maxBody-smallBody))
		}
		lackedTime := err != nil && waited > a.spec.Timeout/10
		if !admitted || lackedTime {
			return errored("the node is busy with the large bodies of other targets")
		}
		a.lapStart = a.lapStart.Add(waited)
		a.result.Duration = time.Since(a.result.Time) - waited
	}
	a.lap(&a.result.Phases.Transfer)
	a.stopClock()
	if err != nil {
		return a.explain("body", err)
	}
	return h.judgeBody(a, body.String())
}

// decode undoes the Content-Encoding. A target uses one if the check sends Accept-Encoding, and some use one unasked.
func decode(resp *http.Response) (io.Reader, error) {
	switch strings.ToLower(resp.Header.Get("Content-Encoding")) {
	case "gzip", "x-gzip":
		return gzip.NewReader(resp.Body)
	case "deflate":
		return zlib.NewReader(resp.Body)
	case "br", "zstd":
		return nil, errored("muster can decode only gzip and deflate: change the check's Accept-Encoding header")
	}
	return resp.Body, nil
}

func (h *httpProbe) judgeBody(a *attempt, body string) error {
	subject := "the body"
	if len(body) == maxBody {
		subject = "the first MiB of the body"
	}
	start := body[:min(len(body), 100)]
	for _, pattern := range h.forbidden {
		if a.match(pattern, body) {
			return failure(spec.CheckContent, "%s matches %#.100q", subject, pattern)
		}
	}
	for _, pattern := range h.required {
		if !a.match(pattern, body) {
			return failure(spec.CheckContent, "%s does not match %#.100q%s", subject, pattern, a.evidence(start))
		}
	}
	return h.judgeJSON(a, body)
}
