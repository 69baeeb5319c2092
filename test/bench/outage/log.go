package outage

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// Now reads CLOCK_MONOTONIC, which is comparable across the processes of a machine.
func Now() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts) // this clock always exists
	return time.Duration(ts.Nano())
}

// Event is an answer or an error that a client has seen.
type Event struct {
	Client string
	// At is a value of Now.
	At time.Duration
	// Server names the instance that has answered.
	Server string `json:",omitempty"`
	// Row is the ID of a row that PostgreSQL has acknowledged.
	Row string `json:",omitempty"`
	// Error is empty for an answer.
	Error string `json:",omitempty"`
}

// History has the events of one client, oldest first.
type History []Event

// LastAnswer returns the last answer before the given time, or the zero Event.
func (h History) LastAnswer(before time.Duration) Event {
	for _, e := range slices.Backward(h) {
		if e.Error == "" && e.At < before {
			return e
		}
	}
	return Event{}
}

// Recovery returns the first answer from another instance than the one that served the client at
// the time of a fault.
// An answer of the old instance may still arrive just after the fault, and does not end the outage.
func (h History) Recovery(fault time.Duration) (answer Event, found bool) {
	old := h.LastAnswer(fault).Server
	for _, e := range h {
		if e.At >= fault && e.Error == "" && e.Server != old {
			return e, true
		}
	}
	return Event{}, false
}

// Log reads the file that Run writes. It is not safe for concurrent use.
type Log struct {
	Path string
	// Clients has the events that Read has found, by the client's name.
	Clients map[string]History

	offset int64
}

// Read adds the new events to l.Clients. It leaves an incomplete event for the next call. A missing
// file counts as empty.
func (l *Log) Read() error {
	f, err := os.Open(l.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	start, err := f.Seek(l.offset, io.SeekStart)
	if err != nil {
		return err
	}
	if l.Clients == nil {
		l.Clients = map[string]History{}
	}
	decoder := json.NewDecoder(f)
	for {
		var e Event
		err := decoder.Decode(&e)
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("read %s: %w", l.Path, err)
		}
		l.Clients[e.Client] = append(l.Clients[e.Client], e)
		l.offset = start + decoder.InputOffset()
	}
}
