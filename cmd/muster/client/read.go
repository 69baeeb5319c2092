package client

import (
	"cmp"
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	api "github.com/musterhq/muster/client"
	"github.com/musterhq/muster/internal/kind"
)

// query selects objects of one kind.
type query struct {
	// Request has the filter. An empty field matches all objects.
	kind.Request
	// involved, if set, limits a list of events to those about this object.
	involved objectName
}

func (q query) request(k *kind.Kind) kind.Request {
	if k == kind.Event { // events are filtered by the object that they are about
		if q.Name = q.involved.name; q.involved.kind != nil {
			q.InvolvedKind = q.involved.kind.Name
		}
	}
	return q.Request
}

// gettable reports whether [Client.Get] works for the kind.
func gettable(k *kind.Kind) bool { return k.FullMethod(kind.Get) != "" || k == kind.Coordinator }

func (c *client) get(ctx context.Context, k *kind.Kind, namespace, name string) (item, error) {
	if k == kind.Coordinator { // the API only lists them
		found, _, err := c.list(ctx, k, query{Request: kind.Request{Name: name}})
		if len(found) == 0 {
			return item{}, cmp.Or[error](err, &notFoundError{kind: k, namespace: "", name: name})
		}
		return found[0], nil
	}
	r, err := k.Call(ctx, c, kind.Get, kind.Request{Namespace: namespace, Name: name})
	return newItem(k, r.Object), err
}

// find fetches an object. If the object does not exist, it returns a [notFoundError].
func (c *client) find(ctx context.Context, k *kind.Kind, namespace, name string) (item, error) {
	i, err := c.get(ctx, k, namespace, name)
	return i, objectRef{k, namespace, name}.wrapNotFound(err)
}

// list returns the matching objects in display order, and the revision after which a watch can start.
func (c *client) list(ctx context.Context, k *kind.Kind, q query) ([]item, int64, error) {
	objects, revision, err := listAll[proto.Message](ctx, c, k, q.request(k))
	var items []item
	for _, m := range objects {
		// Filter by name here, because the API can't do that for lists of events, nodes and members.
		if q.Name == "" || k.ID(m).Name == q.Name {
			items = append(items, newItem(k, m))
		}
	}
	return items, revision, err
}

const pageSize = 1000

// listPages returns the objects of all pages of a List request, and the newest revision among the pages.
func listPages[M proto.Message](ctx context.Context, c *client, req proto.Message) (objects []M, revision int64, err error) {
	for page, err := range api.Pages[M](ctx, c, req) {
		if err != nil {
			return nil, 0, err
		}
		objects, revision = append(objects, page.Objects...), max(revision, page.Revision)
	}
	return objects, revision, nil
}

// listAll is like listPages, for the standard List method of a kind.
func listAll[M proto.Message](ctx context.Context, c *client, k *kind.Kind, req kind.Request) (objects []M, revision int64, err error) {
	req.PageSize = pageSize
	return listPages[M](ctx, c, k.RequestMessage(kind.List, req))
}

// change is one event of a watch.
type change struct {
	what api.EventType
	// item is the changed object. It is empty for a Synced event, which marks the end of the initial list.
	item item
}

// reconnectTimeout is how long a watch retries while the coordinator is unreachable.
const reconnectTimeout = time.Minute

// follow watches objects and calls the function handle for each change, and once for the end of the initial list. It stops when
// that function returns true or an error, or when ctx is canceled. It also fails if the connection is lost before the initial list
// is complete, or later for reconnectTimeout. A change of the leader does not count as such a loss.
func follow(ctx context.Context, conn grpc.ClientConnInterface, k *kind.Kind, q query, handle func(change) (done bool, err error)) error {
	synced, lost := false, time.Time{}
	for e, err := range api.Watch[proto.Message](ctx, conn, k.RequestMessage(kind.Watch, q.request(k))) {
		if err != nil {
			return err
		}
		switch e.Type {
		case api.Disconnected:
			if lost = cmp.Or(lost, time.Now()); !synced && !errors.Is(e.Err, api.ErrNotLeader) || time.Since(lost) > reconnectTimeout {
				return e.Err
			}
			continue
		case api.Synced:
			if lost = (time.Time{}); synced {
				continue
			}
			synced = true
		}
		if done, err := handle(change{e.Type, newItem(k, e.Object)}); done || err != nil {
			return err
		}
	}
	return nil
}
