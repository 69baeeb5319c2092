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

// watchBuffer is the number of batches of changes that are buffered for a client. If the client falls further behind, its watch
// fails with ErrWatchTooSlow.
const watchBuffer = 1024

// watcher turns changes in the store into watch responses for one kind.
type watcher struct {
	kind *kind.Kind
	// families lists the types of store records from which the objects are built.
	families []store.Family
	// all returns the names of the objects for the watch's initial list, in order. It may include objects that do not match the
	// request's filter, because watcher.lookup checks them again.
	all func(*store.View) []spec.ObjectName
	// lookup returns an object, or nil if it does not exist or does not match the request's filter.
	lookup func(*store.View, spec.ObjectName) kind.Message
	// affected returns the objects that a change in the store may affect. By default, this is only the object with the same name
	// as the changed record.
	//
	// The last argument contains the objects that the client has received. It is nil if the client resumed an earlier watch,
	// because the server does not remember what that watch sent.
	affected func(v *store.View, c store.Change, sent sentObjects) []spec.ObjectName
}

// sentObjects has the last version of each object that a client has received.
type sentObjects map[spec.ObjectName]kind.Message

// update records the current version of an object and returns the change to send. The caller passes nil if the object is gone. If
// the client is already up to date, the Object field of the result is nil.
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

// run sends the existing objects and then their changes, until ctx is done or the client falls too far behind. If the request
// resumes an earlier watch, only the changes are sent.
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
			// Only the last response of a batch carries the new revision. So if the watch breaks in the middle of a batch, the
			// resumed watch repeats the whole batch.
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

// responses converts a batch of changes to watch responses. It returns at most one response per modified object.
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
				// The client may have received the object before it resumed the watch. Mark the object as already sent, so that
				// the change is reported as MODIFIED or DELETED.
				sent[name] = w.kind.NewMessage(name)
			}
			if resp := sent.update(name, w.lookup(v, name)); resp.Object != nil {
				out = append(out, resp)
			}
		}
	}
	return out
}
