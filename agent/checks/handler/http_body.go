package handler

import (
	"bufio"
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"errors"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

const (
	// maxBody is the number of bytes at the start of a decoded body that assertions see.
	maxBody = 1 << 20
	// smallBody is how many bytes of a body every attempt may keep in memory. maxLargeBodies is how
	// many attempts at a time may keep more than that. Together they limit the memory that endless
	// bodies can take.
	smallBody, maxLargeBodies = 32 << 10, 64
	// maxDownload is the largest Content-Length, in bytes, for which an attempt reads the whole
	// body. If the length is larger or unknown, the attempt stops reading soon after maxBody bytes.
	maxDownload = 16 << 20
	// maxCodings limits how many encodings, such as gzip, one body may have on top of each other.
	maxCodings = 5
	// streamWait is how long an attempt reads a streaming body (see streamType) if the check has no
	// assertions on the body.
	streamWait = time.Second
	// pauseMargin helps to decide whether a body with a Content-Length has stalled. The body has
	// stalled if the final wait for data is longer than every earlier wait by at least this margin.
	pauseMargin = time.Second
	// evidenceWait limits the wait for the body of a response with a wrong status. The body is only
	// needed for the message.
	evidenceWait = 200 * time.Millisecond
)

// streamType matches the media types of streams, which may be idle between events.
var streamType = regexp.MustCompile(`event-stream|x-mixed-replace|ndjson|json-seq|stream=`)

// transfer is the state of one body while it is read.
type transfer struct {
	*attempt
	// kept is the start of the decompressed body. cut is true if the body continues after kept.
	kept strings.Builder
	cut  bool
	// places is 1 while this transfer holds the semaphore Handlers.largeBodies, and otherwise 0.
	// waited is the time that the transfer has waited for the semaphore.
	places int64
	waited time.Duration
}

// readBody reads the body up to its end or to a bound, and applies the assertions.
func (h *httpProbe) readBody(a *attempt, c *conn, resp *http.Response) error {
	t := &transfer{attempt: a}
	defer func() { a.largeBodies.Release(t.places) }()
	mayBeEndless := resp.ContentLength < 0
	isStream := mayBeEndless && streamType.MatchString(strings.ToLower(resp.Header.Get("Content-Type")))
	deadline, _ := a.ctx.Deadline()
	if isStream && !h.needsBody {
		deadline = a.shortenRead(c, streamWait)
	}
	// Compression can make a body slightly larger, so the limit has a margin.
	raw := &meter{Reader: resp.Body, left: maxBody + smallBody}
	if resp.ContentLength <= maxDownload {
		raw.left += resp.ContentLength
	}
	err := t.read(raw, resp, h.needsBody)

	// The read may have ended at the deadline. That is a failure only if the body has stalled. If
	// data was still arriving, or if the body is a stream that may be idle, the part that has
	// arrived is judged as a truncated body.
	isIncomplete := err != nil || t.cut
	timedOut := isIncomplete && time.Now().After(deadline)
	// Decide whether data was still arriving at the deadline. At any steady pace, some data arrives
	// in the second half of the read. So the final pause is normal if it is shorter than the time
	// from the start of the read to the last data. If the body has a Content-Length, the final
	// pause must also be shorter than the longest earlier pause plus pauseMargin.
	usualPause := raw.arrived.Sub(a.lapStart)
	if !mayBeEndless {
		usualPause = min(usualPause, raw.pause+pauseMargin)
	}
	keepsArriving := deadline.Sub(raw.arrived) < usualPause
	// A body without a length or chunks has no end marker. Once some of it has arrived, it may
	// already be complete.
	mayBeComplete := resp.Close && !raw.arrived.IsZero()
	isHealthy := keepsArriving || isStream || mayBeComplete
	isCutByDeadline := timedOut && isHealthy
	isCut := errors.Is(err, errBound) || isCutByDeadline
	a.result.Duration = a.lapStart.Sub(a.result.Time)
	// Add the transfer time to the attempt's duration, unless muster has stopped reading a body of
	// unknown length. In that case the time depends on muster's limits, and not on the target's
	// speed.
	if !isCut || !mayBeEndless {
		a.result.Phases.Transfer = time.Since(a.lapStart) - t.waited
		a.result.Duration += a.result.Phases.Transfer
	}
	switch {
	case timedOut && t.waited > a.spec.Timeout/10:
		return errored("the node is busy with the large bodies of other targets")
	case err != nil && !isCut:
		return a.explain("body", err)
	case !h.needsBody:
		return nil
	}
	body := decodeText(t.kept.String(), resp.Header, isCut || t.cut)
	if h.step != nil {
		return h.judgeStepBody(a, body)
	}
	return h.judgeBody(a, body)
}

// read decompresses the start of a body, and discards the rest of raw.
func (t *transfer) read(raw io.Reader, resp *http.Response, keep bool) error {
	body, err := t.decompress(raw, resp)
	_, isUnknownCoding := errors.AsType[*problem](err)
	switch {
	case isUnknownCoding && !keep:
		err = nil
	case err == nil && keep:
		err = t.keep(body)
	case err == nil:
		_, err = io.Copy(io.Discard, body)
	}
	if err != nil && !errors.Is(err, errBound) {
		return err
	}
	t.cut = err != nil || t.kept.Len() > maxBody
	_, err = io.Copy(io.Discard, raw)
	return err
}

// keep stores the start of a body. It stores up to maxBody+1 bytes, and the last of them shows that
// the body is longer than maxBody.
func (t *transfer) keep(body io.Reader) error {
	n, err := io.CopyBuffer(&t.kept, io.LimitReader(body, smallBody), make([]byte, 512))
	if err != nil || n < smallBody {
		return err
	}
	asked := time.Now()
	err = t.largeBodies.Acquire(t.ctx, 1)
	t.waited = time.Since(asked)
	if err != nil {
		// The attempt has timed out while it waited for the semaphore. If the wait was long,
		// readBody reports a fault of the node instead of a failure of the target.
		return errBound
	}
	t.places = 1
	_, err = io.Copy(&t.kept, io.LimitReader(body, maxBody+1-smallBody))
	return err
}

// shortenRead sets the read deadline to now plus wait, or to the attempt's deadline if that is
// earlier. It returns the new deadline.
func (a *attempt) shortenRead(c *conn, wait time.Duration) time.Time {
	deadline := a.result.Time.Add(min(time.Since(a.result.Time)+wait, a.spec.Timeout))
	_ = c.SetReadDeadline(deadline) // fails only for a closed socket
	return deadline
}

// wrongStatus returns the failure for an unexpected status code. The message quotes the start of
// the body if the body arrives within evidenceWait. For a redirect that the check does not follow,
// it names the location instead.
func (a *attempt) wrongStatus(c *conn, resp *http.Response, want string) *problem {
	a.stopClock()
	if to := a.unfollowedRedirect(resp); to != nil {
		// The body of a redirect usually repeats the location, with its tokens.
		return failure(check.ReasonStatus, "got %d, want %s%s", resp.StatusCode, want, a.evidence("it redirects to "+withoutTokens(to)))
	}
	a.shortenRead(c, evidenceWait)
	var start []byte
	if body, err := a.decompress(resp.Body, resp); err == nil {
		// The message needs only a part of the body, so an error does not matter.
		start, _ = io.ReadAll(io.LimitReader(body, 1<<10))
	}
	text := decodeText(string(start), resp.Header, true).text
	return failure(check.ReasonStatus, "got %d, want %s%s", resp.StatusCode, want, a.textEvidence(text))
}

// decompress returns a reader for the decompressed body. A target compresses if the check sends
// Accept-Encoding, and some targets always do. If muster does not support the coding, the error is
// a *problem.
func (a *attempt) decompress(body io.Reader, resp *http.Response) (io.Reader, error) {
	codings := listItems(slices.Concat(resp.Header["Content-Encoding"], resp.Header["Transfer-Encoding"]))
	for _, coding := range slices.Backward(codings) {
		// These codings need no decompression. The last three are not valid, but some servers send
		// them.
		if slices.Contains([]string{"chunked", "aws-chunked", "identity", "none", "utf-8"}, coding) {
			continue
		}
		packed := bufio.NewReader(body)
		magic, err := packed.Peek(1)
		switch {
		case errors.Is(err, io.EOF):
			// Servers also send Content-Encoding for an empty body.
			return packed, nil
		case err != nil:
		case len(codings) > maxCodings || !slices.Contains([]string{"gzip", "x-gzip", "deflate"}, coding):
			err = errored("muster can't decode the body, so set Accept-Encoding to gzip%s", a.evidence("it is "+strings.Join(codings, ", ")))
		case magic[0]&0x0f == 8:
			// The data has a zlib header. The low four bits of its first byte are the compression
			// method, which is always 8 (deflate).
			body, err = zlib.NewReader(packed)
		case coding == "deflate":
			// Some servers send deflate data without the zlib header.
			body = flate.NewReader(packed)
		default:
			members := &gzipMembers{packed: packed}
			body = members
			err = members.Reset(packed)
		}
		if err != nil {
			return nil, err
		}
		body = &meter{Reader: body, left: maxBody + 1}
	}
	return body, nil
}

// gzipMembers reads a gzip stream, which consists of one or more compressed parts ("members"). Like
// browsers, it ignores other data after the last member. Server scripts often print a newline
// there.
type gzipMembers struct {
	gzip.Reader
	packed *bufio.Reader
}

func (g *gzipMembers) Read(p []byte) (int, error) {
	g.Multistream(false)
	n, err := g.Reader.Read(p)
	if !errors.Is(err, io.EOF) {
		return n, err
	}
	magic, err := g.packed.Peek(2)
	if string(magic) != "\x1f\x8b" {
		if err == nil {
			err = io.EOF
		}
		return n, err
	}
	return n, g.Reset(g.packed)
}
