package registry

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/wake"
)

const (
	// maxRetryAfter limits the pause that a server can demand, so that one wrong header can't block
	// an image for days.
	maxRetryAfter = 15 * time.Minute
	// maxWait limits how long a pull waits because of Retry-After. If the server demands a longer
	// pause, the pull fails, so that the user sees the reason.
	maxWait = 30 * time.Second
	// maxMirrorWait limits how long a pull waits because of Retry-After if it can still try another
	// server. It is used instead of maxWait.
	maxMirrorWait = 2 * time.Second
)

// pause is a time during which a server wants no requests, as stated in a Retry-After header. It
// applies to all sessions with the same server, repository and credential, including the sessions
// of later pulls.
type pause struct {
	// code is the status of the response.
	code  int
	until time.Time
}

// retryAfter returns the pause that a response with status 429 or 503 demands in its Retry-After
// header (RFC 9110, section 10.2.3). The result is at most maxRetryAfter. It returns false for any
// other status, or if the header is missing or invalid.
func retryAfter(resp *http.Response) (time.Duration, bool) {
	if resp.StatusCode != http.StatusTooManyRequests && resp.StatusCode != http.StatusServiceUnavailable {
		return 0, false
	}
	value := resp.Header.Get("Retry-After")
	if seconds, err := strconv.ParseUint(value, 10, 32); err == nil || errors.Is(err, strconv.ErrRange) {
		return min(time.Duration(seconds)*time.Second, maxRetryAfter), true
	}
	until, err := http.ParseTime(value)
	// The server's clock may differ from the node's, so compare the date with the server's own
	// time.
	now, dateErr := http.ParseTime(resp.Header.Get("Date"))
	if dateErr != nil {
		now = time.Now()
	}
	return min(until.Sub(now), maxRetryAfter), err == nil
}

// recordPause stores the pause that a response demands, if any.
func (s *Session) recordPause(resp *http.Response) {
	delay, ok := retryAfter(resp)
	if !ok {
		return
	}
	c := s.client
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.pauses, func(_ sessionKey, p pause) bool { return p.until.Before(now) })
	if until := now.Add(max(delay, c.cfg.RetryDelay)); until.After(c.pauses[s.key()].until) {
		c.pauses[s.key()] = pause{resp.StatusCode, until}
	}
}

// pause returns the latest pause that the session's server has demanded with Retry-After. The pause
// may have ended already.
func (s *Session) pause() pause {
	s.client.mu.Lock()
	defer s.client.mu.Unlock()
	return s.client.pauses[s.key()]
}

// request is like requestOnce, but honours the server's Retry-After header. If the server demands a
// pause of at most s.maxWait, request waits and tries again. If the pause is longer, request fails
// without sending anything more.
func (s *Session) request(ctx context.Context, method, kind, id, byteRange string) (*http.Response, error) {
	var refusal *statusError
	for attempts := 0; ; {
		p := s.pause()
		wait := time.Until(p.until)
		switch {
		case wait > s.maxWait || attempts == maxAttempts:
			if refusal == nil {
				refusal = &statusError{code: p.code}
			}
			refusal.retryAt = p.until
			return nil, refusal
		case wait > 0:
			if !wake.Sleep(ctx, wait) {
				return nil, ctx.Err()
			}
			continue // a parallel request may have extended the pause
		}
		attempts++
		resp, err := s.requestOnce(ctx, method, kind, id, byteRange)
		if next := s.pause(); !errors.As(err, &refusal) || next == p || next.code != refusal.code {
			return resp, err
		}
	}
}
