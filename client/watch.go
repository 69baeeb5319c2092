package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/wake"
)

// EventType is the type of an [Event].
type EventType string

// The types of events.
const (
	// Added means that the object is new to the caller: it is in the first list, was created, or
	// started to match the filter.
	Added EventType = "Added"
	// Modified means that the object differs from the last event about it.
	Modified EventType = "Modified"
	// Deleted means that the object is gone or no longer matches the filter. The event has its last
	// known state.
	Deleted EventType = "Deleted"
	// Synced means that the caller has received all events that lead to the server's current state.
	// Watch sends it after the first list of objects. After a Disconnected event, Watch lists the
	// objects again, and sends Synced again.
	Synced EventType = "Synced"
	// Disconnected means that the caller's view may be out of date until the next Synced. It
	// repeats for each failed retry.
	Disconnected EventType = "Disconnected"
)

// Event is an element of a [Watch].
type Event[T proto.Message] struct {
	Type EventType
	// Key identifies the object within the watch, for use as a map key. Its format may change.
	Key string
	// Object is set for Added, Modified and Deleted. The watch keeps it for comparison, so clone it
	// before you modify it.
	Object T
	// Err is the cause of Disconnected.
	Err error
}

// Watch returns an Added event for each matching object, then Synced, and then the changes. The
// request selects the method, and T is the type of its objects:
//
//	for event, err := range client.Watch[*musterv1.ProbeState](ctx, c, &musterv1.WatchProbesRequest{}) {
//
// It accepts the request of every Watch method except WatchProbeResults. The request's revision
// must be 0.
//
// If a stream breaks, Watch first tries to resume it, without an event for the caller. This has
// three conditions. The API must be able to resume this kind of watch. The same coordinator process
// must accept a new stream within 1 s. The leadership must not have changed since the old stream
// began.
//
// Otherwise Watch reports Disconnected, and retries without limit after pauses of 50 ms to 2 s. It
// then lists the objects again, and reports the differences to the last known state, deletions
// first. The last of these events is Synced. To find the differences, Watch keeps all objects in
// memory.
//
// An object that was replaced by one with the same name is Deleted and then Added. A probe causes
// no Modified event if only its latest attempts or its RunLength (the number of equal results in a
// row) have changed. Several changes of an object may be merged into one event.
//
// An error is the last element of the sequence. It is the error of ctx, or one that a retry can't
// fix, such as [ErrInvalid] or [ErrDenied]. Leaving the loop closes the stream.
func Watch[T proto.Message](ctx context.Context, conn grpc.ClientConnInterface, req proto.Message) iter.Seq2[Event[T], error] {
	return func(yield func(Event[T], error) bool) {
		m, err := findMethod[T]("Watch", req)
		if err == nil && revisionOf(req) != 0 {
			err = errors.New("client.Watch: revision: must be 0, because the watch starts with a list")
		}
		if err == nil {
			w := &watcher[T]{conn: conn, method: m, req: proto.Clone(req), yield: yield, view: map[string]T{}}
			err = w.run(ctx)
		}
		if !errors.Is(err, errStopped) {
			yield(Event[T]{}, err)
		}
	}
}

// resumeTimeout limits how long a watch tries to resume before it reports Disconnected.
const resumeTimeout = time.Second

var (
	errStopped     = errors.New("the caller has left the loop")
	errOtherServer = status.Error(codes.Unavailable, "the coordinator has restarted, or another one has taken over")
	errSlowResume  = status.Errorf(codes.Unavailable, "the stream broke, and the coordinator did not respond within %v", resumeTimeout)
)

// watcher is the state of one call of Watch. It is in one of two states:
//   - listing (revision is 0): the next stream starts with a list of all objects. The view changes
//     only when that list is complete.
//   - following (revision is not 0): the view has all changes up to that revision, and the next
//     stream resumes from there.
//
// The end of a list leads to following. Each Disconnected event leads back to listing. A watch that
// the API can't resume never gets a revision, so each of its streams starts with a list.
type watcher[T proto.Message] struct {
	conn   grpc.ClientConnInterface
	method method
	req    proto.Message
	yield  func(Event[T], error) bool
	// view has the objects that the caller knows, by key.
	view map[string]T
	// revision is the point from which the next stream resumes. If it is 0, the next stream starts
	// with a list.
	revision int64
	// server identifies the coordinator process that has sent the objects in view. See serverOf.
	server string
}

// run opens one stream after the other. It always returns an error.
func (w *watcher[T]) run(ctx context.Context) error {
	for pause := minBackoff; ; pause = min(2*pause, maxBackoff) {
		from := w.revision
		began := time.Now()
		err := w.stream(ctx)
		switch {
		case errors.Is(err, errStopped):
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		case !retryable(err):
			return err
		}
		lasted := time.Since(began) > maxBackoff
		if lasted {
			pause = minBackoff
		}
		// Give up resuming if the last stream ended soon and without progress, or if the server
		// can't continue from the revision.
		madeNoProgress := w.revision == from && !lasted
		cannotResume := w.revision == 0 || errors.Is(err, ErrRevisionCompacted) || errors.Is(err, ErrNotLeader)
		if cannotResume || madeNoProgress {
			// After Disconnected, the caller waits for Synced. The server sends that only at the
			// end of a list, and not when a resumed stream has caught up. So the next stream must
			// start with a list.
			w.revision = 0
			if err := w.emit(Event[T]{Type: Disconnected, Err: err}); err != nil {
				return err
			}
		}
		if !wake.Sleep(ctx, pause/2+rand.N(pause/2)) {
			return ctx.Err()
		}
	}
}

func retryable(err error) bool {
	return errors.Is(err, io.EOF) || status.Code(err) == codes.Unavailable ||
		errors.Is(err, ErrWatchTooSlow) || errors.Is(err, ErrRevisionCompacted) || errors.Is(err, ErrCanceled)
}

// stream opens a stream and delivers its events until it fails.
func (w *watcher[T]) stream(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s, err := w.open(ctx, cancel)
	if err != nil {
		return err
	}
	// A watch of Endpoints can't be resumed: its request has a field for the revision, but the
	// server ignores that field.
	_, isEndpoints := w.req.(*musterv1.WatchEndpointsRequest)
	// Without a revision, the stream starts with a list of all objects. Collect the whole list
	// before passing it to the caller, so that w.view stays unchanged if the stream breaks in the
	// middle.
	listing := w.revision == 0
	listed := map[string]T{}
	order := []string{}
	for {
		resp := w.method.response.New()
		if err := s.RecvMsg(resp.Interface()); err != nil {
			return err
		}
		change := resp.Interface().(interface{ GetType() musterv1.ChangeType }).GetType()
		object := resp.Get(w.method.objects).Message().Interface().(T)
		switch key := keyOf(object); change {
		case musterv1.ChangeType_CHANGE_TYPE_ADDED, musterv1.ChangeType_CHANGE_TYPE_MODIFIED:
			if listing {
				listed[key] = object
				order = append(order, key)
			} else {
				err = w.put(key, object)
			}
		case musterv1.ChangeType_CHANGE_TYPE_DELETED:
			delete(listed, key)
			if !listing {
				err = w.remove(key)
			}
		case musterv1.ChangeType_CHANGE_TYPE_SYNCED:
			if listing {
				err = w.replace(listed, order)
				listing = false
				listed, order = nil, nil
			}
		}
		if err != nil {
			return err
		}
		if !listing && !isEndpoints {
			w.revision = max(w.revision, revisionOf(resp.Interface()))
		}
	}
}

// open starts a stream at w.revision. The function cancel must cancel ctx.
func (w *watcher[T]) open(ctx context.Context, cancel func()) (grpc.ClientStream, error) {
	inTime := func() bool { return true }
	if w.revision != 0 {
		inTime = time.AfterFunc(resumeTimeout, cancel).Stop
	}
	s, err := w.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, w.method.name)
	if !inTime() {
		return nil, errSlowResume
	}
	if err != nil {
		return nil, err
	}
	// Another coordinator process may have a different history, for example if it was started from
	// a copy of the data directory. The same revision would mean another state there, so the watch
	// must not resume.
	server := serverOf(s)
	if w.revision != 0 && server != w.server {
		return nil, errOtherServer
	}
	w.server = server
	if f := field(w.req, "revision"); f != nil {
		w.req.ProtoReflect().Set(f, protoreflect.ValueOfInt64(w.revision))
	}
	if err := s.SendMsg(w.req); err != nil {
		return nil, err
	}
	return s, s.CloseSend()
}

// serverOf returns the certificate of a stream's server. A coordinator creates a new certificate at
// each start, so the result identifies one coordinator process.
func serverOf(s grpc.ClientStream) string {
	if p, ok := peer.FromContext(s.Context()); ok {
		if info, ok := p.AuthInfo.(credentials.TLSInfo); ok && len(info.State.PeerCertificates) > 0 {
			return string(info.State.PeerCertificates[0].Raw)
		}
	}
	return ""
}

// replace replaces w.view, the objects that the caller knows, with a complete list. It sends an
// event for each difference, and then Synced.
func (w *watcher[T]) replace(listed map[string]T, order []string) error {
	for _, key := range slices.Sorted(maps.Keys(w.view)) {
		if object, ok := listed[key]; !ok || uidOf(object) != uidOf(w.view[key]) {
			if err := w.remove(key); err != nil {
				return err
			}
		}
	}
	for _, key := range order {
		if object, ok := listed[key]; ok {
			if err := w.put(key, object); err != nil {
				return err
			}
		}
	}
	return w.emit(Event[T]{Type: Synced})
}

// put stores an object in w.view. If the object is new or has changed, put sends an event to the
// caller.
func (w *watcher[T]) put(key string, object T) error {
	if old, ok := w.view[key]; ok && uidOf(old) != uidOf(object) {
		if err := w.remove(key); err != nil {
			return err
		}
	}
	old, known := w.view[key]
	w.view[key] = object
	switch {
	case !known:
		return w.emit(Event[T]{Type: Added, Key: key, Object: object})
	case !proto.Equal(withoutAttempts(old), withoutAttempts(object)):
		return w.emit(Event[T]{Type: Modified, Key: key, Object: object})
	}
	return nil
}

func (w *watcher[T]) remove(key string) error {
	old, known := w.view[key]
	// A resumed stream may report the deletion of an object that never matched the filter. The
	// caller does not know that object.
	if !known {
		return nil
	}
	delete(w.view, key)
	return w.emit(Event[T]{Type: Deleted, Key: key, Object: old})
}

func (w *watcher[T]) emit(e Event[T]) error {
	if !w.yield(e, nil) {
		return errStopped
	}
	return nil
}

// metaOf returns an object's metadata, or nil for a probe.
func metaOf(object proto.Message) *musterv1.ObjectMeta {
	if o, ok := object.(interface{ GetMeta() *musterv1.ObjectMeta }); ok {
		return o.GetMeta()
	}
	return nil
}

func uidOf(object proto.Message) string { return metaOf(object).GetUid() }

func keyOf(object proto.Message) string {
	if p, ok := object.(*musterv1.ProbeState); ok {
		return fmt.Sprintf("%s/%s/%s/%s/%d", p.GetPod().GetNamespace(), p.GetPod().GetName(), p.GetPod().GetUid(), p.GetContainer(), p.GetKind())
	}
	if t, ok := object.(*musterv1.CheckTarget); ok {
		return t.GetNamespace() + "/" + t.GetCheck() + "/" + t.GetNode() + "/" + t.GetTarget()
	}
	return metaOf(object).GetNamespace() + "/" + metaOf(object).GetName()
}

// withoutAttempts returns a probe or target without the fields that change with every attempt. It
// returns other objects unchanged.
func withoutAttempts(object proto.Message) proto.Message {
	if t, ok := object.(*musterv1.CheckTarget); ok {
		t = proto.CloneOf(t)
		t.Last = nil
		t.Uptime = nil
		t.UptimeStart = nil
		t.Measured = nil
		t.History = nil
		t.HistoryTime = nil
		for _, v := range t.GetVotes() {
			v.Cause = nil
		}
		return t
	}
	p, ok := object.(*musterv1.ProbeState)
	if !ok {
		return object
	}
	p = proto.CloneOf(p)
	p.Last = nil
	p.Recent = nil
	p.RunLength = 0
	return p
}
