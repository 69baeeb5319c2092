package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/musterhq/muster/internal/wake"
)

const (
	// maxAttempts limits the consecutive requests for one object that bring no new data.
	maxAttempts = 4
	// resumeDelay is the pause before a broken download continues. It limits the rate of requests
	// to a server that sends tiny parts.
	resumeDelay = 20 * time.Millisecond
)

var errWrongRange = errors.New("the registry did not send the requested range")

// Blob opens the blob with the given digest, like BlobFrom at offset 0.
func (s *Session) Blob(ctx context.Context, digest string) (io.ReadCloser, error) {
	return s.BlobFrom(ctx, digest, 0, 0), nil
}

// BlobFrom returns the content of a blob from the given offset on. size is the blob's expected size
// in bytes, or 0 if it is unknown.
// The first Read sends the request.
//
// After a broken connection or a server error, Read continues with a range request. It fails after
// four requests without new data, or if the requests together are slower than the minimum speed
// (see Config.StallTimeout).
func (s *Session) BlobFrom(ctx context.Context, digest string, offset, size int64) io.ReadCloser {
	return &blobReader{ctx: ctx, session: s, digest: digest, offset: offset, size: size, checkedOffset: offset, checkedAt: time.Now()}
}

// blobReader reads one blob through as many requests as necessary.
type blobReader struct {
	ctx          context.Context
	session      *Session
	digest       string
	offset, size int64

	// body is the current response, or nil between two requests.
	body io.ReadCloser
	// failures counts the requests that were sent since the last new data.
	failures int
	// noRange is true if the server refused the last request with a Range header, or sent a wrong
	// range. The next request then asks for the whole blob.
	noRange bool
	// checkedOffset and checkedAt are the offset and the time at which the current measurement of
	// the download speed started.
	checkedOffset int64
	checkedAt     time.Time
}

func (r *blobReader) Read(p []byte) (n int, err error) {
	for n == 0 && err == nil && len(p) > 0 {
		if r.body == nil && r.size > 0 && r.offset >= r.size {
			return 0, io.EOF
		}
		n, err = r.readOnce(p)
	}
	return n, err
}

// readOnce reads from the current response, or from a new one. It returns an error only if the
// download must end.
func (r *blobReader) readOnce(p []byte) (n int, err error) {
	if r.body == nil {
		r.failures++
		err = r.open()
	}
	if err == nil {
		n, err = r.body.Read(p)
	}
	if n > 0 {
		r.offset += int64(n)
		r.failures = 0
	}
	if err == nil {
		return n, nil
	}
	r.Close()
	cfg := &r.session.client.cfg
	if r.offset-r.checkedOffset >= cfg.minBytes() {
		r.checkedOffset = r.offset
		r.checkedAt = time.Now()
	}
	// A proxy may end a response early without an error. So after an EOF before the expected size,
	// send another request. Return the EOF to the caller only if that request brings no new data
	// either.
	ended := err == io.EOF //nolint:errorlint // a wrapped io.EOF is a broken connection
	atEnd := ended && (r.offset >= r.size || r.failures > 0)
	if atEnd || !isTemporary(err) || r.failures == maxAttempts {
		return n, err
	}
	if time.Since(r.checkedAt) >= cfg.StallTimeout {
		// The download is too slow. If the last request brought no data, its error explains the
		// cause best.
		if r.failures > 0 {
			return n, err
		}
		return n, cfg.timeoutError(r.offset - r.checkedOffset)
	}
	wake.Sleep(r.ctx, resumeDelay+time.Duration(r.failures)*cfg.RetryDelay)
	return n, r.ctx.Err()
}

// open sends a request for the blob from r.offset on, and skips any earlier bytes in the response.
// Such bytes can arrive because a server may ignore the Range header (RFC 9110, section 14.2), and
// some caches send a larger range than requested.
func (r *blobReader) open() error {
	byteRange := ""
	if r.offset > 0 && !r.noRange {
		byteRange = fmt.Sprintf("bytes=%d-", r.offset)
	}
	r.noRange = false
	resp, err := r.session.request(r.ctx, http.MethodGet, "blobs", r.digest, byteRange)
	if status, ok := errors.AsType[*statusError](err); ok && byteRange != "" && refusesRange(status.code) {
		r.noRange = true
		return errWrongRange
	}
	if err != nil {
		return err
	}
	r.body = resp.Body
	var start int64
	_, err = fmt.Sscanf(resp.Header.Get("Content-Range"), "bytes %d-", &start)
	rangeUnknown := err != nil && resp.StatusCode == http.StatusPartialContent
	if rangeUnknown || start < 0 || start > r.offset {
		r.noRange = true
		return errWrongRange
	}
	_, err = io.CopyN(io.Discard, r.body, r.offset-start)
	return err
}

func refusesRange(code int) bool {
	return code == http.StatusRequestedRangeNotSatisfiable || code == http.StatusBadRequest || code == http.StatusNotImplemented
}

func (r *blobReader) Close() (err error) {
	if r.body != nil {
		err = r.body.Close()
		r.body = nil
	}
	return err
}
