package dev

import (
	"bytes"
	"fmt"
	"io"
	"sync"
)

// maxLine limits the bytes that are buffered for an incomplete line.
const maxLine = 64 << 10

// prefixWriter adds a prefix to each line. It writes only whole lines, so that several writers can share an output.
type prefixWriter struct {
	mu     *sync.Mutex // shared by all writers that use the same output
	out    io.Writer
	prefix string
	// width is the length to which prefixWriter.named pads names.
	width int

	pendingMu sync.Mutex
	pending   []byte
}

// colors are ANSI colors that are readable on dark and light backgrounds.
var colors = []int{36, 33, 32, 35, 34, 31}

// named returns a new writer that shares p's output and prefixes each line with the given name. The number n selects the color.
func (p *prefixWriter) named(name string, n int, color bool) *prefixWriter {
	prefix := fmt.Sprintf("%-*s | ", p.width, name)
	if color {
		prefix = fmt.Sprintf("\x1b[%dm%s\x1b[0m", colors[n%len(colors)], prefix)
	}
	return &prefixWriter{mu: p.mu, out: p.out, prefix: prefix}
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
	p.pending = p.pending[:0]
	p.mu.Lock()
	defer p.mu.Unlock()
	_, _ = p.out.Write(line) // a closed log output must not stop the cluster
}

// flush writes the last line if it did not end in a newline.
func (p *prefixWriter) flush() {
	p.pendingMu.Lock()
	defer p.pendingMu.Unlock()
	if len(p.pending) > 0 {
		p.emit()
	}
}
