package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/wake"
)

func watchObjects(ctx context.Context, o *options, g getFlags, c *client, p *printer, objects []objectName) error {
	k := objects[0].kind
	if len(objects) > 1 {
		return cli.Usagef("-w watches one type, or one object")
	}
	if !k.supports(kind.Watch) {
		return cli.Usagef("-w: %s cannot be watched; run the command again", k.plural)
	}
	q, err := o.query(k, g)
	if err != nil {
		return err
	}
	q.name = objects[0].name
	if k == eventKind && q.name != "" {
		return cli.Usagef("-w: one event cannot be watched: pass --for TYPE/NAME")
	}
	if g.order != nil {
		fmt.Fprintln(o.env.Stderr, "--sort-by orders only the initial list, not later changes")
	}
	w := &watcher{flags: g, printer: p, known: map[string]bool{}}
	err = follow(ctx, c, k, q, func(ch change) (bool, error) { return false, w.handle(ch) })
	if errors.Is(err, context.DeadlineExceeded) {
		return nil // --timeout is the normal end of a watch
	}
	return err
}

// watcher prints the output of "get --watch": the initial list, then each change.
type watcher struct {
	flags   getFlags
	printer *printer
	first   []item
	synced  bool
	// known has the IDs of the objects that currently match --field-selector.
	known map[string]bool
}

func (w *watcher) handle(ch change) error {
	if ch.what == musterv1.ChangeType_CHANGE_TYPE_SYNCED {
		w.synced = true
		return w.printInitial()
	}
	ok, err := matchFields(&ch.item, w.flags.terms)
	if err != nil {
		return err
	}
	id := ch.item.id()
	had := w.known[id]
	if ch.what == musterv1.ChangeType_CHANGE_TYPE_DELETED || !ok {
		delete(w.known, id)
	} else {
		w.known[id] = true
	}
	switch {
	case !ok && !had: // the object does not match --field-selector, and did not match before this change
		return nil
	case !w.synced:
		w.first = append(w.first, ch.item)
		return nil
	}
	return w.printer.one(ch.item)
}

// printInitial prints the initial list of objects. A table is printed as a whole, so that all its rows determine the column widths.
func (w *watcher) printInitial() error {
	if len(w.first) == 0 || w.flags.watchOnly {
		return nil
	}
	if w.flags.order != nil {
		if err := sortItems(w.first, w.flags.order); err != nil {
			return err
		}
	}
	if w.printer.isTable() {
		return w.printer.rows(w.first)
	}
	for _, i := range w.first {
		if err := w.printer.one(i); err != nil {
			return err
		}
	}
	return nil
}

const (
	// reconnectTimeout is how long a watch retries while the coordinator is unreachable.
	reconnectTimeout = time.Minute
	// The delay before a watch reconnects starts at minBackoff and doubles up to maxBackoff.
	minBackoff, maxBackoff = 100 * time.Millisecond, 5 * time.Second
)

// follow watches objects and calls the function handle for each change. It stops when that function returns true or an error,
// when ctx is canceled, or when the coordinator has been unreachable for reconnectTimeout.
//
// If the watch breaks, it resumes at its last revision. If that revision has been compacted, the watch lists all objects again.
// An unchanged object may therefore be reported twice.
func follow(ctx context.Context, c *client, k *objectType, q query, handle func(change) (done bool, err error)) error {
	revision, synced := int64(0), false
	lastContact := time.Now()
	known := map[string]item{}
	gone := func(id string) (done bool, err error) {
		was, ok := known[id]
		if !ok { // a resumed watch may report the deletion of an unknown object
			return false, nil
		}
		delete(known, id)
		// Pass the last known version of the object, because a deletion event may contain only its name.
		return handle(change{what: musterv1.ChangeType_CHANGE_TYPE_DELETED, item: was})
	}
	for pause := minBackoff; ; {
		missing := maps.Clone(known) // known objects that the new watch has not reported yet
		open, err := followOnce(ctx, c, k, q, revision, func(ch change) (bool, error) {
			lastContact, pause = time.Now(), minBackoff
			revision = max(revision, ch.revision)
			switch ch.what {
			case musterv1.ChangeType_CHANGE_TYPE_SYNCED:
				if synced {
					if k == probeKind { // do not report missing probes as deleted: a restarted coordinator may not know them yet
						clear(missing)
					}
					for _, id := range slices.Sorted(maps.Keys(missing)) {
						if done, err := gone(id); done || err != nil {
							return done, err
						}
					}
					return false, nil
				}
				synced = true
			case musterv1.ChangeType_CHANGE_TYPE_DELETED:
				return gone(ch.item.id())
			default:
				known[ch.item.id()] = ch.item
				delete(missing, ch.item.id())
			}
			return handle(ch)
		})
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if isCode(err, codes.DeadlineExceeded) { // the deadline expired on the server before it expired here
			return context.DeadlineExceeded
		}
		// A watch that stayed open for longer than maxBackoff was working, even if it received no changes. So reset the backoff.
		if open > maxBackoff {
			lastContact, pause = time.Now(), minBackoff
		}
		if !retryable(err) || time.Since(lastContact) > reconnectTimeout || !synced {
			return err
		}
		if reason.Of(err) == "REVISION_COMPACTED" {
			revision = 0
		}
		if !wake.Sleep(ctx, pause/2+rand.N(pause/2)) {
			return ctx.Err()
		}
		pause = min(2*pause, maxBackoff)
	}
}

// followOnce runs a single watch, without retries, and returns how long it was open. The error is nil if the callback ended the
// watch by returning true.
func followOnce(ctx context.Context, c *client, k *objectType, q query, revision int64,
	handle func(change) (bool, error)) (open time.Duration, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	next, err := k.watch(ctx, c, q, revision)
	if err != nil {
		return 0, err
	}
	began := time.Now()
	for {
		ch, err := next()
		if err != nil {
			return time.Since(began), err
		}
		if done, err := handle(ch); done || err != nil {
			return time.Since(began), err
		}
	}
}
