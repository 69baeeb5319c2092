package dev

import (
	"bytes"
	"io"
	"sync"

	"github.com/musterhq/muster/coordinator"
)

// maxLine limits the bytes that are buffered for an incomplete line.
const maxLine = 64 << 10

// maxTail limits how many of a server's last log lines are shown if it fails to start. Ten are enough for an error and
// the warnings before it.
const maxTail = 10

// prefixWriter adds a prefix to each line. It writes only whole lines, so that several writers can share an output.
type prefixWriter struct {
	// mu protects out. All prefixWriters that use the same output share this mutex.
	mu     *sync.Mutex
	out    io.Writer
	prefix string
	// terminal is the user's terminal, or nil. Only one log line is copied to it: the coordinator's warning that
	// flags of the previous start are missing.
	terminal io.Writer

	pendingMu sync.Mutex
	pending   []byte
	// tail has the last lines, without the prefix.
	tail []string
}

// Write never fails, because a closed log output must not stop the cluster.
func (p *prefixWriter) Write(b []byte) (int, error) {
	p.pendingMu.Lock()
	defer p.pendingMu.Unlock()
	n := len(b)
	for {
		line, rest, ok := bytes.Cut(b, []byte{'\n'})
		p.pending = append(p.pending, line...)
		if !ok && len(p.pending) < maxLine {
			return n, nil
		}
		p.emit()
		if !ok {
			return n, nil
		}
		b = rest
	}
}

// emit writes the pending bytes as one line.
func (p *prefixWriter) emit() {
	line := append(append([]byte(p.prefix), p.pending...), '\n')
	p.tail = append(p.tail[max(0, len(p.tail)+1-maxTail):], string(p.pending))
	p.pending = p.pending[:0]
	p.mu.Lock()
	defer p.mu.Unlock()
	// Ignore the error, because a closed log output must not stop the cluster.
	_, _ = p.out.Write(line)
	// If the coordinator warns that flags of the previous start are missing, also show that line on the user's terminal. The coordinator is
	// another process, so the warning can only be recognized by its text in the log.
	if p.terminal != nil && bytes.Contains(line, []byte(coordinator.ForgottenFlags)) {
		_, _ = p.terminal.Write(line)
	}
}

// flush writes the last line if it did not end in a newline.
func (p *prefixWriter) flush() {
	p.pendingMu.Lock()
	defer p.pendingMu.Unlock()
	if len(p.pending) > 0 {
		p.emit()
	}
}
