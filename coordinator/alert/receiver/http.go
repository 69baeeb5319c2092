package receiver

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"regexp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/version"
)

// request is an HTTP request to a receiver.
type request struct {
	method, url string
	header      http.Header
	body        []byte
	// successPattern is a regular expression that the response's body must match. The status is not
	// enough, because some services also answer 200 when they fail.
	successPattern string
	// insecure is true if the server's TLS certificate is not verified.
	insecure bool
	// maxBody limits what is read of the response, in bytes. 0 means maxResponseBytes.
	maxBody int64
}

// object is a JSON object.
type object map[string]any

// response is a receiver's HTTP response. It is the zero value if no response has arrived.
type response struct {
	status int
	header http.Header
	body   []byte
}

func postJSON(url, successPattern string, value any) request {
	body, _ := json.Marshal(value) // never fails for the types of this package
	header := http.Header{"Content-Type": {"application/json"}}
	return request{method: "POST", url: url, header: header, body: body, successPattern: successPattern}
}

// send returns nil if the receiver accepts the request.
func (r request) send(ctx context.Context) error {
	_, err := r.exchange(ctx)
	return err
}

// exchange is like send, and also returns the response.
func (r request) exchange(ctx context.Context) (answer response, _ error) {
	var connecting atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { connecting.Store(true) },
		GotConn: func(httptrace.GotConnInfo) { connecting.Store(false) },
	})
	req, err := http.NewRequestWithContext(ctx, r.method, r.url, bytes.NewReader(r.body))
	if err != nil {
		return answer, err
	}
	// Don't reuse connections. After an outage of the network, an idle connection may be dead.
	req.Close = true
	req.Header.Set("User-Agent", "muster/"+version.Version)
	maps.Copy(req.Header, r.header)
	client := http.Client{CheckRedirect: keepMethod}
	if r.insecure {
		client.Transport = &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, TLSHandshakeTimeout: Timeout}
	}
	resp, err := client.Do(req)
	if err != nil {
		// Drop the outer error, because it quotes the URL, which may contain secrets.
		err = errors.Unwrap(err)
		netErr, _ := errors.AsType[*net.OpError](err)
		dialFailed := netErr != nil && netErr.Op == "dial"
		if dialFailed || connecting.Load() {
			err = unreachable(err)
		}
		return answer, err
	}
	defer resp.Body.Close()
	// A read error is ignored, because the status and a part of the body may be enough to judge the
	// response.
	body, _ := io.ReadAll(io.LimitReader(resp.Body, cmp.Or(r.maxBody, maxResponseBytes)))
	answer = response{resp.StatusCode, resp.Header, bytes.TrimSpace(body)}
	if answer.status/100 != 2 || !regexp.MustCompile(r.successPattern).Match(answer.body) {
		if ctx.Err() != nil {
			return answer, ctx.Err()
		}
		return answer, answer.failure()
	}
	return answer, nil
}

func unreachable(err error) error {
	if errors.Is(err, http.ErrSchemeMismatch) || errors.As(err, new(tls.RecordHeaderError)) {
		return &Error{Text: "the server has no TLS: use http://, or add ?scheme=http for ntfy and ?disabletls=yes for others"}
	}
	return &Error{Text: "cannot connect: " + err.Error(), Unreachable: true}
}

// keepMethod is the redirect policy. It refuses a redirect that would turn a POST into a GET or
// drop the body, because the message would be lost.
func keepMethod(req *http.Request, via []*http.Request) error {
	if req.Method != via[0].Method || req.ContentLength != via[0].ContentLength || len(via) > 5 {
		return http.ErrUseLastResponse
	}
	return nil
}

var (
	// explanation finds the cause of a failure in a response. It matches the usual JSON fields, or
	// a whole body that is one short line without markup.
	explanation = regexp.MustCompile(`"(?:description|error|errorMessage|message|msg|errmsg)": *"([^"]+)|^([^<{\n]{1,200})$`)
	// pauseInBody finds the pause before a retry, which Telegram and Discord also put into the
	// body. The alternative "$" makes it match every text, so FindSubmatch never returns nil.
	pauseInBody = regexp.MustCompile(`"retry_after": *([\d.]+)|$`)
)

// failure returns the error for a response that does not accept the message.
func (r response) failure() error {
	failure := &Error{Text: fmt.Sprint("status ", r.status), Refused: slices.Contains([]int{400, 413, 414, 422}, r.status)}
	switch r.status / 100 {
	case 2:
		failure.Text += ", but no confirmation"
	case 3:
		failure.Text += ": use the URL that it redirects to"
	}
	if found := explanation.FindSubmatch(r.body); found != nil {
		failure.quote = fmt.Sprintf(": %s%s", found[1], found[2])
	}
	after := cmp.Or(r.header.Get("Retry-After"), string(pauseInBody.FindSubmatch(r.body)[1]))
	pause, _ := time.ParseDuration(after + "s")
	if date, err := http.ParseTime(after); err == nil {
		pause = date.Sub(r.date())
	}
	failure.RetryAfter = min(max(pause, 0), time.Hour)
	return failure
}

// date returns the time on the receiver's clock. If the response has no valid Date header, it
// returns the local time.
func (r response) date() time.Time {
	date, _ := http.ParseTime(r.header.Get("Date"))
	return cmp.Or(date, time.Now())
}
