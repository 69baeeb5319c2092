package handler

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/check"
)

// maxDialogue limits the total number of bytes that an attempt reads during a check's send and
// expect steps.
const maxDialogue = 64 << 10

// dialogue is the state of one attempt at a tcp:// or tls:// target.
type dialogue struct {
	*attempt
	conn  *conn
	limit io.LimitedReader
	lines *bufio.Reader
	// greeting is the first line that the target has sent. sent is the last text that muster has
	// sent to the target.
	greeting, sent string
}

func compileTCP(p *Probe) (runFunc, error) {
	steps := slices.Clone(cmp.Or(p.spec.TCP, &check.TCP{}).QueryResponse)
	var patterns []string
	for i, step := range steps {
		patterns = append(patterns, step.Expect)
		send, err := p.spec.ExpandSend(step.Send, p.env)
		if err != nil {
			return nil, fmt.Errorf("queryResponse[%d].send: %w", i, err)
		}
		if step.Send != "" && !step.NoNewline {
			send += "\n"
		}
		steps[i].Send = send
	}
	expected, err := compilePatterns(patterns)
	return func(a *attempt) error {
		c, err := a.dial(a.target.Host, a.target.Port)
		if err != nil {
			return err
		}
		d := &dialogue{attempt: a, conn: c, limit: io.LimitedReader{R: c, N: maxDialogue}}
		a.passed = "connected"
		if a.target.TLS {
			err = a.handshake(c, a.target.Host, true)
		}
		for i := 0; i < len(steps) && err == nil; i++ {
			a.passed = "the dialogue is complete"
			err = d.step(i, steps[i], expected[i])
		}
		a.responded = d.limit.N < maxDialogue
		inMailSession := strings.HasPrefix(d.greeting, "220") && !strings.EqualFold(strings.TrimSpace(d.sent), "QUIT")
		passed := err == nil || errors.Is(err, errCertificateOnly)
		if passed && inMailSession {
			// A mail server logs a lost connection if the client leaves without QUIT.
			_, _ = io.WriteString(c, "QUIT\r\n")
		}
		// With TLS 1.3, a server refuses a missing client certificate only after the handshake has
		// succeeded on the client's side. So check whether the last read, during the close, has
		// returned a TLS alert.
		if last := a.endAndRead(c); isAlert(last) && !a.tls.CertificateOnly {
			return a.explain("handshake", last)
		}
		return err
	}, err
}

// step runs one step. Its field Send is already expanded, and has its newline.
func (d *dialogue) step(index int, step check.QueryResponse, expected *regexp.Regexp) error {
	if d.lines == nil {
		d.lines = bufio.NewReader(&d.limit)
	}
	// Validation has already refused invalid hex strings.
	send, _ := check.DecodeHex(step.SendHex)
	text := step.Send + string(send)
	want, _ := check.DecodeHex(step.ExpectHex)
	err := d.expectBytes(want)
	if step.Expect != "" {
		err = d.expect(expected, step.NoNewline)
	}
	d.lap(&d.result.Phases.Processing)
	if err != nil {
		return d.explainStep(err, index, text)
	}
	if text != "" {
		d.sent = text
		if _, err := io.WriteString(d.conn, text); err != nil {
			return d.explain("send", err)
		}
	}
	if !step.StartTLS {
		return nil
	}
	// Drop the buffer. Bytes that arrived before the handshake must not count as part of the
	// encrypted dialogue.
	d.lines = nil
	return d.handshake(d.conn, d.target.Host, true)
}

// explainStep converts an error that occurred while a step waited for its expected text. Users
// often write {send: ping, expect: pong} as one step, and assume that the step sends first. But a
// step waits first, and so times out. The message then gets a hint.
func (a *attempt) explainStep(err error, index int, send string) *problem {
	p := a.explain("response", err)
	if index == 0 && send != "" && p.reason == check.ReasonTimeout {
		p.message += " (nothing was sent: within a step, expect comes before send)"
	}
	return p
}

// expectBytes reads exactly the wanted bytes. It fails at the first one that differs.
func (d *dialogue) expectBytes(want []byte) error {
	for n := range want {
		got, err := d.lines.Peek(n + 1)
		if err != nil {
			return d.explainWait(fmt.Sprintf("byte %d of %.32x", n+1, want), err)
		}
		if got[n] != want[n] {
			got, _ = d.lines.Peek(d.lines.Buffered())
			return failure(check.ReasonContent, "the next bytes are not %.32x%s", want, d.evidence(fmt.Sprintf("%x", got)))
		}
	}
	_, err := d.lines.Discard(len(want))
	return err
}

// expect reads lines until one matches. As in blackbox_exporter, a line ends with a newline or with
// the connection. If partial is true, the part of a line that has arrived may match too.
func (d *dialogue) expect(pattern *regexp.Regexp, partial bool) error {
	var line strings.Builder
	last := ""
	for {
		b, err := d.lines.ReadByte()
		if err == nil {
			line.WriteByte(b)
		}
		if line.Len() > 0 {
			last = strings.TrimSuffix(strings.TrimSuffix(line.String(), "\n"), "\r")
		}
		isClosed := errors.Is(err, io.EOF) && d.limit.N > 0
		isPartialLine := partial && d.lines.Buffered() == 0
		mayMatch := b == '\n' || isClosed || isPartialLine
		if mayMatch && line.Len() > 0 {
			if d.greeting == "" {
				d.greeting = last
			}
			if d.match(pattern, last) {
				return nil
			}
		}
		switch {
		case b == '\n':
			line.Reset()
		case err == nil:
		case last == "" || isAlert(err) || d.limit.N == 0:
			return d.explainWait(fmt.Sprintf("%#.100q", pattern), err)
		case d.match(pattern, last):
			return failure(check.ReasonContent, "only an incomplete line matches %#.100q: set newline: false in this step", pattern)
		default:
			return failure(check.ReasonContent, "no complete line matches %#.100q%s", pattern, d.evidence(last))
		}
	}
}

// explainWait converts the error of a read to a problem. The parameter what names the pattern or
// byte that the read has waited for.
func (d *dialogue) explainWait(what string, err error) error {
	if d.limit.N == 0 {
		return errored("wait for %s: muster reads only the first %d KiB", what, maxDialogue>>10)
	}
	return d.explain("wait for "+what, err)
}
