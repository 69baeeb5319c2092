package handler

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	"github.com/musterhq/muster/internal/spec"
)

// maxDialogue limits the bytes that a dialogue reads, in total.
const maxDialogue = 64 << 10

// dialogue is the state of one attempt at a tcp:// or tls:// target.
type dialogue struct {
	*attempt
	conn  *conn
	limit io.LimitedReader
	lines *bufio.Reader
	// greeting is the first line from the target, and sent is the last line to it.
	greeting, sent string
}

func compileTCP(p *Probe) (runFunc, error) {
	steps := cmp.Or(p.spec.TCP, &spec.TCPCheck{}).QueryResponse
	var patterns []string
	for _, step := range steps {
		patterns = append(patterns, step.Expect)
	}
	expected, err := compilePatterns(patterns)
	return func(a *attempt) error {
		c, err := a.dial("tcp", a.target.Host, a.target.Port)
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
		inMailSession := strings.HasPrefix(d.greeting, "220") && !strings.EqualFold(strings.TrimSpace(d.sent), "QUIT")
		if err == nil && inMailSession {
			_, _ = io.WriteString(c, "QUIT\r\n") // otherwise a mail server logs a lost connection
		}
		// With TLS 1.3, a server refuses a missing client certificate only after the client's handshake has succeeded.
		if last := a.end(c); isAlert(last) {
			return a.explain("handshake", last)
		}
		return err
	}, err
}

func (d *dialogue) step(index int, step spec.QueryResponse, expected *regexp.Regexp) error {
	if step.Expect != "" {
		if err := d.expect(expected); err != nil {
			return d.explainStep(err, index, step.Send)
		}
	}
	if step.Send != "" {
		d.sent = step.Send
		if _, err := io.WriteString(d.conn, step.Send+"\n"); err != nil {
			return d.explain("send", err)
		}
	}
	if !step.StartTLS {
		return nil
	}
	d.lines = nil // what the target has sent before the handshake must not count as part of the secured dialogue
	return d.handshake(d.conn, d.target.Host, true)
}

// explainStep adds a hint to the timeout of a first step that also sends. Users often mean {send: ping, expect: pong} in that order.
func (a *attempt) explainStep(err error, index int, send string) *problem {
	p := a.explain("response", err)
	if index == 0 && send != "" && p.reason == spec.CheckTimeout {
		p.message += " (nothing was sent: within a step, expect comes before send)"
	}
	return p
}

// expect reads lines until one matches. As in blackbox_exporter, a line ends with a newline or with the connection.
func (d *dialogue) expect(pattern *regexp.Regexp) error {
	defer d.lap(&d.result.Phases.Processing)
	if d.lines == nil {
		d.lines = bufio.NewReader(&d.limit)
	}
	last := ""
	for {
		line, err := d.lines.ReadString('\n')
		if line != "" {
			last = strings.TrimSuffix(strings.TrimSuffix(line, "\n"), "\r")
			d.greeting = cmp.Or(d.greeting, last)
			isComplete := err == nil || errors.Is(err, io.EOF)
			if isComplete && d.match(pattern, last) {
				return nil
			}
		}
		switch {
		case err == nil:
		case last != "" && !isAlert(err), d.limit.N == 0:
			return failure(spec.CheckContent, "no complete line matches %#.100q%s", pattern, d.evidence(last))
		default:
			return d.explain(fmt.Sprintf("wait for %#.100q", pattern), err)
		}
	}
}
