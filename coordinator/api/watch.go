package api

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/spec"
)

// watchBuffer is the number of change batches by which a client may lag before its watch fails with ErrWatchTooSlow.
const watchBuffer = 1024

// watcher turns changes in the store into watch responses for one kind.
type watcher struct {
	kind *kind.Kind
	// families are the store families from which the objects are built.
	families []store.Family
	// all returns the names of the matching objects in sending order. It may also return objects that do not match.
	all func(*store.View) []spec.ObjectName
	// lookup returns an object, or nil if it does not exist or does not match the filter.
	lookup func(*store.View, spec.ObjectName) kind.Message
	// affected returns the objects that a change may have modified. By default it is the object with the changed key's name.
	// sent is nil in a resumed watch, because the client may have objects from an earlier stream.
	affected func(v *store.View, c store.Change, sent sentObjects) []spec.ObjectName
}

// sentObjects has the last version of each object that a client has received.
type sentObjects map[spec.ObjectName]kind.Message

// update records the current version of an object, nil if it is gone, and returns the change to send.
// The change has no Object if the client is up to date.
func (s sentObjects) update(name spec.ObjectName, current kind.Message) kind.Response {
	old := s[name]
	switch {
	case current == nil:
		delete(s, name)
		return kind.Response{Type: musterv1.ChangeType_CHANGE_TYPE_DELETED, Object: old}
	case old == nil:
		s[name] = current
		return kind.Response{Type: musterv1.ChangeType_CHANGE_TYPE_ADDED, Object: current}
	case proto.Equal(old, current):
		return kind.Response{}
	}
	s[name] = current
	return kind.Response{Type: musterv1.ChangeType_CHANGE_TYPE_MODIFIED, Object: current}
}

// run sends the existing objects, unless req resumes after a revision. It then sends changes until ctx ends or the client lags.
func (w watcher) run(ctx context.Context, cache *store.Cache, req kind.Request, send func(kind.Response) error) (err error) {
	interest, sent := store.Interest{Families: w.families, Namespace: req.Namespace}, sentObjects{}
	last := req.Revision // the client has all changes up to this revision
	var sub *store.Subscription
	if last > 0 {
		if sub, err = cache.SubscribeAfter(interest, last, watchBuffer); err != nil {
			return fmt.Errorf("watch after revision %d: %w", last, err)
		}
	} else {
		var v *store.View
		v, sub = cache.SubscribeTo(interest, watchBuffer)
		last, err = v.Revision(), w.sendExisting(v, sent, send)
	}
	defer sub.Close()
	if err != nil {
		return err
	}
	for batch := range sub.C(ctx) {
		responses := w.responses(cache.View(), req, batch.Changes, sent)
		for i, resp := range responses {
			// A client that resumes in the middle of a batch must receive the whole batch again.
			if resp.Revision = last; i == len(responses)-1 {
				resp.Revision = batch.Revision
			}
			if err := send(resp); err != nil {
				return err
			}
		}
		last = batch.Revision
	}
	if err := sub.Err(); errors.Is(err, store.ErrSlow) {
		return fmt.Errorf("%w: resume after revision %d", ErrWatchTooSlow, max(last, sub.Revision()))
	} else if err != nil {
		return err
	}
	return ctx.Err()
}

func (w watcher) sendExisting(v *store.View, sent sentObjects, send func(kind.Response) error) error {
	for _, name := range w.all(v) {
		if object := w.lookup(v, name); object != nil {
			if err := send(sent.update(name, object)); err != nil {
				return err
			}
		}
	}
	return send(kind.Response{Type: musterv1.ChangeType_CHANGE_TYPE_SYNCED, Revision: v.Revision()})
}

// responses returns at most one response for each object that a batch of changes has modified.
func (w watcher) responses(v *store.View, req kind.Request, changes []store.Change, sent sentObjects) (out []kind.Response) {
	resumed, seen, known := req.Revision > 0, map[spec.ObjectName]bool{}, sent
	if resumed {
		known = nil
	}
	for _, c := range changes {
		names := []spec.ObjectName{{Namespace: c.Key.Namespace, Name: c.Key.Name}}
		if w.affected != nil {
			names = w.affected(v, c, known)
		}
		for _, name := range names {
			if seen[name] {
				continue
			}
			seen[name] = true
			if resumed && sent[name] == nil && matchesName(req, name) {
				sent[name] = w.kind.NewMessage(name) // the client may have the object from an earlier stream
			}
			if resp := sent.update(name, w.lookup(v, name)); resp.Object != nil {
				out = append(out, resp)
			}
		}
	}
	return out
}
