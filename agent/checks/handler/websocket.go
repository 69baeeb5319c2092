package handler

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/coder/websocket"

	"github.com/musterhq/muster/internal/model/check"
)

// webSocketProbe upgrades a connection to WebSocket (RFC 6455), and then runs the check's send and
// expect steps.
type webSocketProbe struct {
	options websocket.DialOptions
	steps   []check.WebSocketStep
	// expected has the pattern of each step.
	expected []*regexp.Regexp
	// messages has the expanded text that each step sends.
	messages []string
}

func compileWebSocket(p *Probe) (runFunc, error) {
	settings := cmp.Or(p.spec.WebSocket, &check.WebSocket{})
	header, err := p.compileHeaders(settings.Headers, p.env)
	if err != nil {
		return nil, err
	}
	w := &webSocketProbe{options: websocket.DialOptions{HTTPHeader: header, Host: header.Get("Host")}, steps: settings.QueryResponse}
	// The library refuses a subprotocol that is not in its options.
	for _, offered := range header.Values("Sec-WebSocket-Protocol") {
		w.options.Subprotocols = append(w.options.Subprotocols, strings.Fields(strings.ReplaceAll(offered, ",", " "))...)
	}
	var patterns []string
	for i, step := range w.steps {
		patterns = append(patterns, step.Expect)
		message, err := p.spec.ExpandSend(step.Send, p.env)
		if err != nil {
			return nil, fmt.Errorf("queryResponse[%d].send: %w", i, err)
		}
		w.messages = append(w.messages, message)
	}
	w.expected, err = compilePatterns(patterns)
	return w.run, err
}

// run makes one attempt. It passes no deadline to the library, because the connection already has
// the attempt's deadline.
func (w *webSocketProbe) run(a *attempt) error {
	session := &webSocketSession{attempt: a}
	a.cookies = slices.Clone(w.options.HTTPHeader["Cookie"])
	defer session.finish()
	if err := session.open(w.options); err != nil {
		return err
	}
	a.passed = "upgraded to WebSocket"
	defer a.lap(&a.result.Phases.Transfer)
	for i, step := range w.steps {
		if step.Expect != "" {
			if err := session.expect(w.expected[i]); err != nil {
				return a.explainStep(err, i, step.Send)
			}
		}
		if step.Send != "" {
			err := session.messages.Write(context.Background(), websocket.MessageText, []byte(w.messages[i]))
			if err == nil {
				err = session.writeErr
			}
			if err != nil {
				return a.explain("send", err)
			}
		}
		a.passed = "the dialogue is complete"
	}
	return nil
}

// webSocketSession is the state of one attempt at a ws:// or wss:// target. The library uses it as
// its transport and connection.
type webSocketSession struct {
	*attempt
	conn     *conn // nil until the target is connected
	limit    meter
	reader   *bufio.Reader
	messages *websocket.Conn // nil until the upgrade is verified
	writeErr error
}

func (s *webSocketSession) open(options websocket.DialOptions) error {
	options.HTTPClient = &http.Client{Transport: s}
	messages, resp, err := websocket.Dial(context.Background(), s.target.URL.String(), &options)
	if err != nil && resp != nil {
		return failure(check.ReasonContent, "the upgrade is invalid%s", s.evidence(causeOf(err).Error()))
	}
	if err != nil {
		return err
	}
	messages.SetReadLimit(maxDialogue)
	s.limit.left = int64(maxDialogue - s.reader.Buffered())
	s.messages = messages
	return nil
}

// RoundTrip connects and sends the upgrade request. Any status other than 101 is a failure. As in
// browsers, redirects are not followed.
func (s *webSocketSession) RoundTrip(req *http.Request) (*http.Response, error) {
	if err := s.connect(req); err != nil {
		return nil, err
	}
	// Go writes "Sec-Websocket-Key", but small servers may look for the spelling of the RFC.
	sent := *req
	sent.Header = http.Header{}
	for name, values := range req.Header {
		sent.Header[strings.Replace(name, "Sec-Websocket-", "Sec-WebSocket-", 1)] = values
	}
	// If the write fails, the read gives a better error.
	_ = sent.Write(s.conn)
	s.limit.Reader = s.conn
	s.reader = bufio.NewReader(&s.limit)
	resp, err := s.readResponse(req, s.reader, &s.limit)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusSwitchingProtocols {
		p := s.wrongStatus(s.conn, resp, "101")
		if isRefusalStatus(s.result.StatusCode) && s.hasCredentials() {
			p.reason = check.ReasonLogin
		}
		return nil, p
	}
	resp.Body = s
	return resp, nil
}

func (s *webSocketSession) hasCredentials() bool {
	headers := cmp.Or(s.spec.WebSocket, &check.WebSocket{}).Headers
	return s.sentCertificate() || slices.ContainsFunc(headers, s.isCredential)
}

// Read returns the bytes after the response's header.
func (s *webSocketSession) Read(p []byte) (int, error) {
	// The upgrade is not verified yet. If it is invalid, the WebSocket library reads the response
	// body for its error message. Return EOF at once, so that the library does not wait for data.
	if s.messages == nil {
		return 0, io.EOF
	}
	n, err := s.reader.Read(p)
	// The library would treat io.EOF as the end of the current message.
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

// Write never fails, and stores its error in writeErr instead. Otherwise the library would stop
// after a failed pong, and would not read the messages that have already arrived.
func (s *webSocketSession) Write(p []byte) (int, error) {
	if s.writeErr == nil {
		_, s.writeErr = s.conn.Write(p)
	}
	return len(p), nil
}

// Close does nothing. The method finish closes the connection later.
func (s *webSocketSession) Close() error { return nil }

// connect opens the connection to the target. Through a proxy, it always uses a CONNECT tunnel,
// even for ws:// (RFC 6455, 4.1).
func (s *webSocketSession) connect(req *http.Request) (err error) {
	if proxy, _ := s.proxy(req.URL); proxy != nil { // New has validated the proxy
		s.conn, err = s.tunnel(proxy, s.target.Host, s.target.Port)
	} else {
		s.conn, err = s.dial(s.target.Host, s.target.Port)
	}
	if err != nil || !s.target.TLS {
		return err
	}
	return s.handshakeHTTP(s.conn, req, true, "http/1.1")
}

// expect reads text and binary messages until one matches.
func (s *webSocketSession) expect(pattern *regexp.Regexp) error {
	last := ""
	for {
		kind, message, err := s.messages.Read(context.Background())
		if err != nil {
			return s.explainWait(pattern, last, err)
		}
		// RFC 6455, 8.1, requires valid UTF-8, but the library does not check that.
		if kind == websocket.MessageText && !utf8.Valid(message) {
			return failure(check.ReasonContent, "a text message is not valid UTF-8")
		}
		last = string(message)
		if s.match(pattern, last) {
			return nil
		}
	}
}

// explainWait converts the error that has ended the wait for a pattern. last is the last message
// before it, or "".
func (s *webSocketSession) explainWait(pattern *regexp.Regexp, last string, err error) *problem {
	phase := fmt.Sprintf("wait for %#.100q", pattern)
	closed, isClosed := errors.AsType[websocket.CloseError](err)
	switch {
	case errors.Is(err, errBound):
		return errored("%#.100q is undecided: muster reads only the first %d KiB%s", pattern, maxDialogue>>10, s.evidence(last))
	case last != "":
		return failure(check.ReasonContent, "no message matches %#.100q%s", pattern, s.evidence(last))
	case isClosed:
		return failure(check.ReasonRefused, "%s: the target closed with the code %d%s", phase, closed.Code, s.evidence(closed.Reason))
	}
	return s.explain(phase, err)
}

// finish exchanges close frames, so that the server logs no abnormal closure. It then closes the
// connection. It ignores all errors.
func (s *webSocketSession) finish() {
	if s.conn == nil {
		return
	}
	s.stopClock()
	// The library would wait longer for the target's close frame.
	defer time.AfterFunc(closeWait, s.conn.abort).Stop()
	if s.messages != nil {
		s.limit.left = closeBytes
		_ = s.messages.Close(websocket.StatusNormalClosure, "")
	}
	s.end(s.conn)
}
