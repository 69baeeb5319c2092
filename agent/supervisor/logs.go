package supervisor

import (
	"bytes"
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// MaxLogLine is the maximum length in bytes of the text of one log entry. Longer lines are
	// split into partial entries, which have the tag P.
	MaxLogLine = 16 << 10
	// MaxLogFile is the size in bytes at which a log is rotated. One rotated file is kept, so an
	// instance's logs use about twice this size at most.
	MaxLogFile = 10 << 20
	// LogRate limits the bytes per second that a pod adds to its log files. The pod's CPU limit
	// does not cover the supervisor, so this rate bounds the supervisor's work. Above the rate, the
	// containers' writes block, and no output is lost.
	LogRate = 4 << 20
	// LogBurst is the number of bytes that a pod may log at once before LogRate applies.
	LogBurst = 2 * MaxLogFile
	// entryCost is the maximum number of bytes that the log format adds to a line.
	entryCost = 40
	// readCost is a fixed number of bytes that each read of a pipe counts against LogRate, in
	// addition to the bytes that were read. LogRate therefore also limits a container that makes
	// many small writes.
	readCost = 1 << 10
	// DiscardFactor sets the rate limit for output that the supervisor reads from execs, such as
	// probes, and then discards. Discarding takes less work than logging, so the rate and the burst
	// are DiscardFactor times LogRate and LogBurst. Discarded output has its own budget, so that a
	// flood of logs does not delay probes.
	DiscardFactor = 8
)

// logFile writes the output of one container instance in the CRI log format, "TIME stdout|stderr
// F|P TEXT". If a write fails, for example on a full disk, the entries are dropped and counted
// instead of blocking the container.
type logFile struct {
	path, old string
	max       int64

	mu      sync.Mutex
	f       *os.File
	size    int64
	dropped int64
	// unreported counts the dropped lines that the log does not mention yet. The next successful
	// write adds a notice about them.
	unreported int64
	buf        []byte
}

// logStream splits stdout or stderr into log entries.
type logStream struct {
	log  *logFile
	name string
	// part buffers an incomplete line of at most MaxLogLine bytes.
	part []byte
	// throttle is called to wait when the pod is above LogRate.
	throttle func(pause time.Duration, behind bool)
}

// maxFinalReads limits how often a container's output pipe is read after the read deadline has
// passed. This number of reads is enough to empty a full pipe of the default size, 64 KiB.
const maxFinalReads = 3

// consume copies a pipe to the log until EOF or the pipe's read deadline. After the deadline it
// still reads the buffered data, because a container's last output often explains its exit.
func (s *logStream) consume(pipe *os.File, buf *readBuffer) {
	defer pipe.Close()
	rc, err := pipe.SyscallConn()
	if err != nil {
		return
	}
	var end, behind bool
	var pause time.Duration
	read := func(fd uintptr) bool {
		buf.mu.Lock()
		defer buf.mu.Unlock()
		n, err := unix.Read(int(fd), buf.b[:])
		switch {
		case err == unix.EAGAIN:
			return false
		case err == unix.EINTR:
		case err != nil || n == 0:
			end = true
		default:
			now := time.Now()
			s.write(now, buf.b[:n])
			pause = buf.charge(now, readCost+n+entryCost*bytes.Count(buf.b[:n], []byte{'\n'}))
			behind = n == len(buf.b)
		}
		return true
	}
	for err == nil && !end {
		pause = 0
		if err = rc.Read(read); pause > 0 {
			s.throttle(pause, behind)
		}
	}
	if err != nil {
		rc.Control(func(fd uintptr) {
			for i := 0; i < maxFinalReads && !end; i++ {
				if !read(fd) {
					break
				}
			}
		})
	}
	s.log.mu.Lock()
	defer s.log.mu.Unlock()
	if len(s.part) > 0 {
		s.entry(time.Now(), 'F', s.part)
		s.part = nil
		s.log.flush()
	}
}

// readBuffer is shared by all pipes of a supervisor, so that idle pipes use no memory.
type readBuffer struct {
	mu sync.Mutex
	b  [32 << 10]byte
	budget
}

// budget is a rate limiter. It allows a burst of LogBurst bytes, and then LogRate bytes per second.
type budget struct {
	// paidUntil is the time at which all output so far would be written, if it were written at
	// exactly LogRate.
	paidUntil time.Time
}

// charge counts size bytes against the budget, and returns how long to wait before the next read.
func (b *budget) charge(now time.Time, size int) time.Duration {
	const burst = LogBurst / LogRate * time.Second
	debt := max(b.paidUntil.Sub(now), 0) + time.Duration(size)*time.Second/LogRate
	b.paidUntil = now.Add(debt)
	return debt - burst
}

// write logs the complete lines in b and buffers the rest.
func (s *logStream) write(now time.Time, b []byte) {
	s.log.mu.Lock()
	defer s.log.mu.Unlock()
	for len(b) > 0 {
		i := bytes.IndexByte(b, '\n')
		room := MaxLogLine - len(s.part)
		switch {
		case i >= 0 && i <= room:
			line := b[:i]
			if len(s.part) > 0 {
				line = append(s.part, line...)
				s.part = nil
			}
			// A terminal ends each line with CR LF. Drop the CR, as containerd does.
			s.entry(now, 'F', bytes.TrimSuffix(line, []byte{'\r'}))
			b = b[i+1:]
		case len(b) >= room:
			s.part = append(s.part, b[:room]...)
			s.entry(now, 'P', s.part)
			s.part = s.part[:0]
			b = b[room:]
		default:
			s.part = append(s.part, b...)
			b = nil
		}
	}
	s.log.flush()
}

// entry buffers one log entry for the next flush.
func (s *logStream) entry(now time.Time, tag byte, text []byte) {
	l := s.log
	if len(l.buf) > 0 && len(l.buf)+len(text) > 64<<10 {
		l.flush()
	}
	l.buf = appendEntry(l.buf, now, s.name, tag, text)
}

func appendEntry(b []byte, now time.Time, stream string, tag byte, text []byte) []byte {
	b = now.UTC().AppendFormat(b, time.RFC3339Nano)
	b = append(b, ' ')
	b = append(b, stream...)
	b = append(b, ' ', tag, ' ')
	b = append(b, text...)
	return append(b, '\n')
}

// flush writes the buffered entries. If the write fails, all of them are dropped.
func (l *logFile) flush() {
	if len(l.buf) == 0 {
		return
	}
	entries := int64(bytes.Count(l.buf, []byte{'\n'}))
	b := l.buf
	if l.unreported > 0 {
		text := strconv.FormatInt(l.unreported, 10) + " lines of output were dropped: they could not be written"
		b = append(appendEntry(nil, time.Now(), "stderr", 'F', []byte(text)), b...)
	}
	if err := l.write(b); err != nil {
		l.dropped += entries
		l.unreported += entries
	} else {
		l.unreported = 0
	}
	if cap(l.buf) > 16<<10 {
		l.buf = nil
	} else {
		l.buf = l.buf[:0]
	}
}

func (l *logFile) write(b []byte) error {
	if l.f != nil && l.size > 0 && l.size+int64(len(b)) > l.max {
		l.f.Close()
		l.f = nil
		if err := os.Rename(l.path, l.old); err != nil {
			return err
		}
	}
	if l.f == nil {
		f, err := os.OpenFile(l.path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
		if err != nil {
			return err
		}
		fi, err := f.Stat()
		if err != nil {
			f.Close()
			return err
		}
		l.f, l.size = f, fi.Size()
	}
	if _, err := l.f.Write(b); err != nil {
		l.f.Truncate(l.size) // remove a partially written entry
		return err
	}
	l.size += int64(len(b))
	return nil
}

func (l *logFile) droppedLines() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.dropped
}

func (l *logFile) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.f != nil {
		l.f.Close()
		l.f = nil
	}
}

// LogEntry is one entry in the CRI log format.
type LogEntry struct {
	Time time.Time
	// Stream is stdout or stderr.
	Stream string
	// Full is false if the line continues in the stream's next entry.
	Full bool
	Text []byte
}

// ParseLogEntry parses a log entry, which may end with a newline, and reports whether the entry is
// valid. The returned Text shares its memory with b.
func ParseLogEntry(b []byte) (LogEntry, bool) {
	b = bytes.TrimSuffix(b, []byte{'\n'})
	when, rest, ok1 := bytes.Cut(b, []byte{' '})
	stream, rest, ok2 := bytes.Cut(rest, []byte{' '})
	tag, text, ok3 := bytes.Cut(rest, []byte{' '})
	t, err := time.Parse(time.RFC3339Nano, string(when))
	validTag := len(tag) == 1 && (tag[0] == 'F' || tag[0] == 'P')
	if !ok1 || !ok2 || !ok3 || err != nil || !validTag {
		return LogEntry{}, false
	}
	return LogEntry{Time: t, Stream: string(stream), Full: tag[0] == 'F', Text: text}, true
}
