package membership

import (
	"bytes"
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"
)

// logWriter forwards memberlist's log to slog. memberlist recovers from its own errors, so
// logWriter lowers the levels: ERR becomes Warn, and WARN becomes Info.
//
// Unauthenticated peers can trigger log lines. To prevent a flood, at most maxLines lines per
// minute are logged above debug level. The first line of the next minute includes the number of
// suppressed lines.
type logWriter struct {
	log *slog.Logger

	mu     sync.Mutex
	minute time.Time
	lines  int
}

// maxLines limits the lines logged per minute above debug level.
const maxLines = 10

// admit reports whether the rate limit allows another line. For the first line of a new minute, it
// also returns the number of lines that were suppressed in the previous minute.
func (w *logWriter) admit(now time.Time) (ok bool, suppressed int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if now.Sub(w.minute) >= time.Minute {
		suppressed = max(0, w.lines-maxLines)
		w.minute, w.lines = now, 0
	}
	w.lines++
	return w.lines <= maxLines, suppressed
}

// routine lists parts of the errors and warnings that memberlist repeats while a member is down,
// coming back or far away. They are logged at debug level, because the member's new state and
// blocked ports are reported separately.
var routine = []string{
	"Failed fallback TCP ping", "Failed to send", "Push/Pull with", "Conflicting address", "Refuting", "Got ping for unexpected node",
	"over TCP but UDP probes failed",
}

// levelOf returns the level for a line of memberlist's log. It must decide by the text, because
// memberlist passes only text to its logger.
func levelOf(line string) slog.Level {
	switch {
	case slices.ContainsFunc(routine, func(part string) bool { return strings.Contains(line, part) }):
	case strings.HasPrefix(line, "[ERR]"):
		return slog.LevelWarn
	case strings.HasPrefix(line, "[WARN]"):
		return slog.LevelInfo
	}
	return slog.LevelDebug
}

func (w *logWriter) Write(line []byte) (int, error) {
	text := string(bytes.TrimSpace(line))
	level := levelOf(text)
	if _, rest, ok := strings.Cut(text, "] "); ok && strings.HasPrefix(text, "[") {
		text = rest
	}
	attrs := []any{"says", strings.TrimPrefix(text, "memberlist: ")}
	if level > slog.LevelDebug {
		ok, suppressed := w.admit(time.Now())
		if !ok {
			level = slog.LevelDebug
		} else if suppressed > 0 {
			attrs = append(attrs, "left_out", suppressed)
		}
	}
	w.log.Log(context.Background(), level, "gossip", attrs...)
	return len(line), nil
}
