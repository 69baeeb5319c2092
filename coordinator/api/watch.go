package api

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
	"unique"
	"weak"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// watchBuffer is the number of batches of changes that are buffered for a client. If the client
// falls further behind, or by more than 64 MiB of writes, its watch fails with ErrWatchTooSlow.
const watchBuffer = 1024

// watcher turns changes in the store into watch responses for one kind.
type watcher struct {
	kind *kind.Kind
	// families lists the types of store records from which the objects are built.
	families []store.Family
	// all returns the names of the objects for the watch's initial list, in order. It may include
	// objects that do not match the request's filter, because watcher.lookup checks them again.
	// Its list may be newer than the start of the watch, because the watch gets all later changes.
	all func() []spec.ObjectName
	// lookup returns an object, or nil if it does not exist or does not match the request's filter.
	// The object must include what has happened until the time changed.
	lookup func(v *store.View, name spec.ObjectName, changed time.Time) *version
	// affected returns the objects that a change in the store may affect. By default, this is only
	// the object with the same name as the changed record.
	//
	// The last argument contains the objects that the client has received. It is nil if the client
	// resumed an earlier watch, because the server does not remember what that watch sent.
	affected func(v *store.View, c store.Change, sent sentObjects) []spec.ObjectName
}

// version is one state of an object, as clients see it. Watches share it, so its object must not be
// modified.
type version struct {
	object kind.Message
	// checked says when the object was last known to be up to date. versions.mu guards it.
	checked freshness
}

// freshness says which changes a version includes.
type freshness struct {
	// revision identifies the records from which the object is built.
	revision int64
	// time is for objects that can change without a write to the store. The version includes all
	// changes before that time.
	time time.Time
}

// shared lets watches share values. It has only weak pointers, so a value is freed when no watch
// uses it.
type shared[K comparable, V any] struct {
	mu     sync.Mutex
	latest map[K]weak.Pointer[V]
}

// update calls refresh with the latest value of a key, or with nil. It keeps and returns the
// result.
// The calls of refresh don't overlap.
func (s *shared[K, V]) update(key K, refresh func(latest *V) *V) *V {
	s.mu.Lock()
	defer s.mu.Unlock()
	latest := s.latest[key].Value()
	value := refresh(latest)
	if value == nil || value == latest {
		return value
	}
	if s.latest == nil {
		s.latest = map[K]weak.Pointer[V]{}
	}
	s.latest[key] = weak.Make(value)
	runtime.AddCleanup(value, s.forget, key)
	return value
}

func (s *shared[K, V]) forget(key K) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.latest[key].Value() == nil {
		delete(s.latest, key)
	}
}

// versions lets the watches of one kind share their objects, and the work of building them.
type versions struct {
	shared[spec.ObjectName, version]
}

// get returns a version of an object. It calls convert only if the latest version lacks the needed
// changes. If the object is still the same, get returns that version. It returns nil if convert
// does.
func (s *versions) get(name spec.ObjectName, needed freshness, convert func() kind.Message) *version {
	return s.update(name, func(v *version) *version {
		if v != nil && v.checked.revision == needed.revision && v.checked.time.After(needed.time) {
			return v
		}
		checked := freshness{needed.revision, time.Now()}
		object := convert()
		if object == nil {
			return nil
		}
		if v == nil || !proto.Equal(v.object, object) {
			v = &version{object: object}
		}
		v.checked = checked
		return v
	})
}

// sentObjects has the last version of each object that a client has received. The names are
// interned, so an entry has only two pointers.
type sentObjects map[unique.Handle[spec.ObjectName]]*version

// update records the current version of an object and returns the change to send. The caller passes
// nil if the object is gone. If the client is already up to date, the Object field of the result is
// nil.
func (s sentObjects) update(name spec.ObjectName, current *version) kind.Response {
	key := unique.Make(name)
	old := s[key]
	if current == nil {
		delete(s, key)
	} else {
		s[key] = current
	}
	switch {
	case old == current:
	case current == nil:
		return kind.Response{Type: musterv1.ChangeType_CHANGE_TYPE_DELETED, Object: old.object}
	case old == nil:
		return kind.Response{Type: musterv1.ChangeType_CHANGE_TYPE_ADDED, Object: current.object}
	case !proto.Equal(old.object, current.object):
		return kind.Response{Type: musterv1.ChangeType_CHANGE_TYPE_MODIFIED, Object: current.object}
	}
	return kind.Response{}
}

// run sends the existing objects and then their changes, until ctx is done or the client falls too
// far behind. If the request resumes an earlier watch, only the changes are sent.
//
// If a client stops reading, the function send blocks without a time limit. Such a client must not
// keep much memory in use. So run holds no view of the store while it sends. When the cache drops
// the subscription of a slow client, run also frees its record of the sent objects at once.
func (w watcher) run(ctx context.Context, cache *store.Cache, req kind.Request, send func(kind.Response) error) (err error) {
	interest := store.Interest{Families: w.families, Namespace: req.Namespace}
	last := req.Revision // the client has all changes up to this revision
	var sub *store.Subscription
	var existing []spec.ObjectName
	if last > 0 {
		if sub, err = cache.SubscribeAfter(interest, last, watchBuffer); err != nil {
			return fmt.Errorf("watch after revision %d: %w", last, err)
		}
	} else {
		var v *store.View
		v, sub = cache.SubscribeTo(interest, watchBuffer)
		last = v.Revision()
		existing = w.initial(req)
	}
	defer sub.Close()
	var sent atomic.Pointer[sentObjects]
	sent.Store(&sentObjects{})
	sub.OnDrop(func() { sent.Store(nil) })
	if req.Revision <= 0 {
		// Send the whole list even if the subscription is dropped in between. The client can only
		// resume a watch after a complete list.
		subscribed := time.Now()
		for _, name := range existing {
			resp := cmp.Or(sent.Load(), &sentObjects{}).update(name, w.lookup(cache.View(), name, subscribed))
			if resp.Object != nil {
				if err := send(resp); err != nil {
					return err
				}
			}
		}
		if err := send(kind.Response{Type: musterv1.ChangeType_CHANGE_TYPE_SYNCED, Revision: last}); err != nil {
			return err
		}
	}
	for batch := range sub.C(ctx) {
		objects := sent.Load()
		if objects == nil {
			break
		}
		responses := w.responses(cache.View(), req, batch, *objects)
		for i, resp := range responses {
			// Only the last response of a batch carries the new revision. So if the watch breaks in
			// the middle of a batch, the resumed watch repeats the whole batch.
			resp.Revision = last
			if i == len(responses)-1 {
				resp.Revision = batch.Revision
			}
			if err := send(resp); err != nil {
				return err
			}
		}
		last = batch.Revision
	}
	if sub.Err() != nil {
		return fmt.Errorf("%w: resume after revision %d", ErrWatchTooSlow, last)
	}
	return ctx.Err()
}

// initial returns the names for the initial list. A watch of one object visits no other.
func (w watcher) initial(req kind.Request) []spec.ObjectName {
	knowsNamespace := req.Namespace != "" || !w.kind.Namespaced
	if req.Name != "" && knowsNamespace {
		return []spec.ObjectName{{Namespace: req.Namespace, Name: req.Name}}
	}
	return w.all()
}

// responses converts a batch of changes to watch responses. It returns at most one response per
// modified object.
func (w watcher) responses(v *store.View, req kind.Request, batch store.Changes, sent sentObjects) (out []kind.Response) {
	resumed := req.Revision > 0
	seen := map[spec.ObjectName]bool{}
	known := sent
	if resumed {
		known = nil
	}
	for _, c := range batch.Changes {
		names := []spec.ObjectName{{Namespace: c.Key.Namespace, Name: c.Key.Name}}
		if w.affected != nil {
			names = w.affected(v, c, known)
		}
		for _, name := range names {
			if seen[name] || !matchesName(req, name) {
				continue
			}
			seen[name] = true
			if resumed && sent[unique.Make(name)] == nil {
				// The client may have received the object before it resumed the watch. Mark the
				// object as already sent, so that the change is reported as MODIFIED or DELETED.
				sent.update(name, &version{object: w.kind.NewMessage(name)})
			}
			if resp := sent.update(name, w.lookup(v, name, batch.Time)); resp.Object != nil {
				out = append(out, resp)
			}
		}
	}
	return out
}

// After a change of the leader, all agents reconnect. The new leader needs its CPU time to renew
// their leases before they expire, so it slows down large watches. A watch sends its first
// freeMessages messages at full speed. After that, it sleeps for pacePause after every
// pacedMessages messages. Only the watches of pods, probes and events are large enough to need
// this.
const (
	freeMessages, pacedMessages = 2000, 100
	pacePause                   = 100 * time.Millisecond
)

// paced wraps the send function of one watch. The wrapper slows the watch down until the agents
// have come to a new leader.
// The function returning reports whether agents are still missing. It may be nil.
func paced[M any](ctx context.Context, returning func() bool, send func(M) error) func(M) error {
	sent := 0
	return func(m M) error {
		sent++
		if sent > freeMessages && sent%pacedMessages == 0 && returning != nil && returning() {
			wake.Sleep(ctx, pacePause)
		}
		return send(m)
	}
}
