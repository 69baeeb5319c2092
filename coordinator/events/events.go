// Package events writes the events of agents and of the coordinator to the store. Events are
// written in batches and expire automatically. Package internal/event aggregates repeated events
// before they arrive here.
package events

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

const (
	// Retention is the minimum time that an event is kept after its last write. The maximum is
	// twice as long.
	Retention = time.Hour
	// queueSize limits the number of events that wait to be written. If the queue is full, new
	// events are dropped, because the oldest events usually show the cause of a problem.
	queueSize = 4096
	// maxEventBytes limits the encoded size of an event. With this limit, the queue needs at most
	// 32 MiB, and a full batch fits into one commit. The events of internal/event are much smaller.
	maxEventBytes = 8 << 10
)

// Writer writes events in the background.
type Writer struct {
	store store.Store
	log   *slog.Logger
	in    chan *spec.Event

	lease   store.LeaseID
	granted time.Time
}

// New returns a Writer. Events stay in its queue until Run is called.
func New(s store.Store, log *slog.Logger) *Writer {
	return &Writer{store: s, log: log, in: make(chan *spec.Event, queueSize)}
}

// Write queues events without blocking. It reports how many were dropped because the queue was full
// or they were too large.
func (w *Writer) Write(events ...spec.Event) (dropped int) {
	for _, e := range events {
		if proto.Size(wire.EventToProto(&e)) > maxEventBytes {
			dropped++
			continue
		}
		select {
		case w.in <- &e:
		default:
			dropped++
		}
	}
	if dropped > 0 {
		w.log.Warn("events dropped", "count", dropped, "queue", queueSize, "max_event_bytes", maxEventBytes)
	}
	return dropped
}

// Run writes queued events until ctx is canceled.
func (w *Writer) Run(ctx context.Context) error {
	for {
		batch := make(map[store.Key]*spec.Event, store.MaxOps)
		select {
		case <-ctx.Done():
			return nil
		case e := <-w.in:
			batch[key(e)] = e
		}
		for len(batch) < store.MaxOps && len(w.in) > 0 { // receiving cannot block, because Run is the only receiver
			e := <-w.in
			batch[key(e)] = e
		}
		if err := w.put(ctx, batch); err != nil && ctx.Err() == nil {
			w.log.Warn("events not written", "count", len(batch), "err", err)
		}
	}
}

func key(e *spec.Event) store.Key {
	return store.Events.Key(e.Key())
}

// put writes a batch of events and attaches them to an etcd lease with a TTL of 2 × Retention.
// Leases are never renewed. Instead, put creates a new lease when the current lease is older than
// Retention.
func (w *Writer) put(ctx context.Context, batch map[store.Key]*spec.Event) error {
	for attempt := 0; ; attempt++ {
		if w.lease == 0 || time.Since(w.granted) > Retention {
			id, err := w.store.Grant(ctx, 2*Retention)
			if err != nil {
				return err
			}
			w.lease = id
			w.granted = time.Now()
		}
		var t store.Txn
		for k, e := range batch {
			t.Then = append(t.Then, store.Write{Key: k, Value: e, Lease: w.lease})
		}
		_, err := w.store.Commit(ctx, t)
		if errors.Is(err, store.ErrNotFound) && attempt == 0 {
			w.lease = 0 // the etcd lease has expired, so retry with a new one
			continue
		}
		return err
	}
}
