package devcluster

import (
	"bytes"
	"encoding/json"
	"io"
	"log/slog"
	"regexp"
	"strings"
	"sync"

	"github.com/musterhq/muster/coordinator"
)

// maxLine limits the bytes that are buffered for an incomplete line.
const maxLine = 64 << 10

// maxTail limits how many of a server's last log lines are shown if it fails to start. Ten are
// enough for an error and the warnings before it.
const maxTail = 10

// prefixWriter adds a prefix to each line. It writes only whole lines, so that several writers can
// share an output.
type prefixWriter struct {
	// mu protects out. All prefixWriters that use the same output share this mutex.
	mu     *sync.Mutex
	out    io.Writer
	prefix string
	// terminal is the user's terminal, or nil. Only one log line is copied to it: the coordinator's
	// warning that flags of the previous start are missing.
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
	record := string(p.pending)
	p.tail = append(p.tail[max(0, len(p.tail)+1-maxTail):], record)
	p.pending = p.pending[:0]
	p.mu.Lock()
	defer p.mu.Unlock()
	// Ignore the error, because a closed log output must not stop the cluster.
	_, _ = p.out.Write(line)
	if p.terminal != nil && warnsOfFlags(record) {
		_, _ = p.terminal.Write(line)
	}
}

// warnsOfFlags reports whether a line of a server's log is a warning with the attribute
// coordinator.FlagsKey.
func warnsOfFlags(line string) bool {
	// Fast path: most lines need no parsing.
	if !strings.Contains(line, coordinator.FlagsKey) {
		return false
	}
	attributes := attributesOf(line)
	return attributes[slog.LevelKey] == slog.LevelWarn.String() && attributes[coordinator.FlagsKey] != nil
}

// textAttribute matches key=value in the text format of package slog. A value with spaces or quotes
// is a quoted string.
var textAttribute = regexp.MustCompile(`([^\s=]+)=("(?:[^"\\]|\\.)*"|\S*)`)

// attributesOf returns the attributes of a log record in the format text or json. Values in the
// text format keep their quotes.
func attributesOf(line string) map[string]any {
	attributes := map[string]any{}
	if json.Unmarshal([]byte(line), &attributes) == nil {
		return attributes
	}
	for _, match := range textAttribute.FindAllStringSubmatch(line, -1) {
		attributes[match[1]] = match[2]
	}
	return attributes
}

// flush writes the last line if it did not end in a newline.
func (p *prefixWriter) flush() {
	p.pendingMu.Lock()
	defer p.pendingMu.Unlock()
	if len(p.pending) > 0 {
		p.emit()
	}
}
