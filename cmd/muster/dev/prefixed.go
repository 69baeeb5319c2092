package dev

import (
	"bytes"
	"fmt"
	"io"
	"sync"
)

// maxLine is where an overlong line is broken.
const maxLine = 64 << 10

// prefixWriter is one writer of several that share an output: it passes on whole lines only, each with its prefix.
type prefixWriter struct {
	mu     *sync.Mutex // of the output
	out    io.Writer
	prefix string

	pendingMu sync.Mutex
	pending   []byte
}

// colors are those of the terminal that tell best on dark and light.
var colors = []int{36, 33, 32, 35, 34, 31}

// named is a writer to the same output whose lines begin with the name.
func (p *prefixWriter) named(name string, n int, color bool) *prefixWriter {
	prefix := fmt.Sprintf("%-11s | ", name)
	if color {
		prefix = fmt.Sprintf("\x1b[%dm%s\x1b[0m", colors[n%len(colors)], prefix)
	}
	return &prefixWriter{mu: p.mu, out: p.out, prefix: prefix}
}

// Write never fails: a log that nobody reads must not stop a cluster.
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

// emit writes what is pending as a line.
func (p *prefixWriter) emit() {
	line := append(append([]byte(p.prefix), p.pending...), '\n')
	p.pending = p.pending[:0]
	p.mu.Lock()
	defer p.mu.Unlock()
	_, _ = p.out.Write(line) // see Write
}

// flush ends a last line without a newline.
func (p *prefixWriter) flush() {
	p.pendingMu.Lock()
	defer p.pendingMu.Unlock()
	if len(p.pending) > 0 {
		p.emit()
	}
}
