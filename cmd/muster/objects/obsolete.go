package objects

import (
	"context"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/apply"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// obsoleteFilter keeps a directory valid as time passes. A manifest is obsolete if its object has
// ended by the coordinator's clock, and the cluster does not keep such an object. It then gives a
// warning, and means that the object is absent. The filter is safe for concurrent use.
type obsoleteFilter struct {
	client *object.Client
	dryRun bool
	// notices lists the cluster's notices, at most once.
	notices func() ([]*musterv1.Notice, error)
}

func newObsoleteFilter(ctx context.Context, c *object.Client, dryRun bool) obsoleteFilter {
	return obsoleteFilter{client: c, dryRun: dryRun, notices: sync.OnceValues(func() ([]*musterv1.Notice, error) {
		notices, _, err := object.ListAll[*musterv1.Notice](ctx, c, kind.Notice, kind.Request{})
		return notices, err
	})}
}

// run calls write, unless the manifest is obsolete. live is the stored object, or nil.
func (f obsoleteFilter) run(ctx context.Context, x object.Manifest, live kind.Message, write func() outcome) outcome {
	if r, handled := f.handle(ctx, x, live); handled {
		return r
	}
	written := write()
	// The object may have ended just before the write, which the coordinator then refuses.
	if status.Code(written.err) == codes.InvalidArgument {
		if r, handled := f.handle(ctx, x, live); handled {
			return r
		}
	}
	return written
}

// handle returns the outcome for an obsolete manifest, or for a failed call. Otherwise it returns
// false.
func (f obsoleteFilter) handle(ctx context.Context, x object.Manifest, live kind.Message) (r outcome, handled bool) {
	end := apply.EndOf(x.Value)
	if end.IsZero() {
		return outcome{}, false
	}
	now, err := f.client.Now(ctx)
	if err != nil {
		return outcome{err: err}, true
	}
	if end.After(now) {
		return outcome{}, false
	}
	if notice, ok := x.Value.(*musterv1.Notice); ok {
		stored, err := f.notices()
		if err != nil {
			return outcome{err: err}, true
		}
		if live != nil || apply.HasRoom(notice, stored) {
			return outcome{}, false
		}
	}
	text := "spec.endTime: has passed, so there is nothing to create, and you can remove the manifest; the coordinator's clock shows " +
		spec.FormatUTC(now)
	r = outcome{done: "unchanged", warnings: []warning{{text: text}}}
	// A user can end a silence early, by moving the end in its manifest to the past.
	if apply.EndOf(live).After(now) {
		r.done = "deleted"
		if !f.dryRun {
			r.err = deleteUnchanged(ctx, f.client, apply.Object{Kind: x.Kind, Value: live})
		}
	}
	return r, true
}
