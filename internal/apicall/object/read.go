package object

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	api "github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
)

// Query selects objects of one kind.
type Query struct {
	// Request has the filter. An empty field matches all objects.
	kind.Request
	// Involved, if set, limits a list of events to those about this object.
	Involved Name
}

func (q Query) request(k *kind.Kind) kind.Request {
	// In a request for events, Name selects the object that the events are about. It is not the
	// name of an event.
	if k == kind.Event {
		q.Name = q.Involved.Name
		if q.Involved.Kind != nil {
			q.InvolvedKind = q.Involved.Kind.Name
		}
	}
	return q.Request
}

// Gettable reports whether [Client.Get] works for the kind.
func Gettable(k *kind.Kind) bool { return k.FullMethod(kind.Get) != "" || k == kind.Coordinator }

// Get fetches an object. Unlike Find, it returns the error of the API unchanged.
func (c *Client) Get(ctx context.Context, k *kind.Kind, namespace, name string) (Item, error) {
	// The API has no Get method for coordinators, so search their list.
	if k == kind.Coordinator {
		found, _, err := c.List(ctx, k, Query{Request: kind.Request{Name: name}})
		if err != nil {
			return Item{}, err
		}
		if len(found) == 0 {
			return Item{}, &NotFoundError{Kind: k, Namespace: "", Name: name}
		}
		return found[0], nil
	}
	r, err := k.Call(ctx, c, kind.Get, kind.Request{Namespace: namespace, Name: name})
	return NewItem(k, r.Object), err
}

// Find fetches an object. If the object does not exist, it returns a [NotFoundError].
func (c *Client) Find(ctx context.Context, k *kind.Kind, namespace, name string) (Item, error) {
	i, err := c.Get(ctx, k, namespace, name)
	return i, Ref{k, namespace, name}.WrapNotFound(err)
}

// List returns the matching objects in display order, and the revision after which a watch can
// start.
func (c *Client) List(ctx context.Context, k *kind.Kind, q Query) ([]Item, int64, error) {
	objects, revision, err := ListAll[proto.Message](ctx, c, k, q.request(k))
	items := make([]Item, 0, len(objects))
	for _, m := range objects {
		// Filter by name here, because the API can't do that for lists of events, nodes and
		// members. For outages, the API also lets "web" match "deployment/web".
		if q.Name == "" || k == kind.Outage || k.ID(m).Name == q.Name {
			items = append(items, NewItem(k, m))
		}
	}
	return items, revision, err
}

// PageSize is the number of objects that one List request asks for.
const PageSize = 1000

// ListPages returns the objects of all pages of a List request, and the newest revision among the
// pages.
func ListPages[M proto.Message](ctx context.Context, c *Client, req proto.Message) (objects []M, revision int64, err error) {
	for page, err := range api.Pages[M](ctx, c, req) {
		if err != nil {
			return nil, 0, err
		}
		objects = append(objects, page.Objects...)
		revision = max(revision, page.Revision)
		// Write to c.Warnings only if there are warnings, because c.Warnings has no lock. Some
		// commands list objects from several goroutines at the same time. The responses to those
		// requests have no warnings, so this condition avoids a data race.
		if page.Warnings != nil {
			c.Warnings = append(c.Warnings, page.Warnings...)
		}
	}
	return objects, revision, nil
}

// ListAll is like ListPages, for the standard List method of a kind.
func ListAll[M proto.Message](ctx context.Context, c *Client, k *kind.Kind, req kind.Request) (objects []M, revision int64, err error) {
	req.PageSize = PageSize
	return ListPages[M](ctx, c, k.RequestMessage(kind.List, req))
}

// Change is one event of a watch.
type Change struct {
	Type api.EventType
	// Item is the changed object. It is empty for a Synced event, which marks the end of the
	// initial list.
	Item Item
}

// reconnectTimeout is how long a watch retries while the coordinator is unreachable.
const reconnectTimeout = time.Minute

// Follow watches objects and calls the function handle for each change, and once for the end of the
// initial list. It stops when that function returns true or an error, or when ctx is canceled.
//
// If the connection is lost, Follow reconnects, and fails only if that takes longer than
// reconnectTimeout. There is one exception: before the initial list is complete, Follow reconnects
// only if the coordinator was not the leader. Any other cause makes it fail at once.
func Follow(ctx context.Context, conn grpc.ClientConnInterface, k *kind.Kind, q Query, handle func(Change) (done bool, err error)) error {
	synced := false
	lost := time.Time{}
	for e, err := range api.Watch[proto.Message](ctx, conn, k.RequestMessage(kind.Watch, q.request(k))) {
		if err != nil {
			return err
		}
		switch e.Type {
		case api.Disconnected:
			if lost.IsZero() {
				lost = time.Now()
			}
			mayReconnect := synced || errors.Is(e.Err, api.ErrNotLeader)
			if !mayReconnect || time.Since(lost) > reconnectTimeout {
				return e.Err
			}
			continue
		case api.Synced:
			lost = time.Time{}
			if synced {
				continue
			}
			synced = true
		}
		if done, err := handle(Change{e.Type, NewItem(k, e.Object)}); done || err != nil {
			return err
		}
	}
	return nil
}

// PingAddress returns the address at which the leader receives the pings of push checks. It returns
// "" if there is none.
// The address is only a hint for the user, so a failed request also gives "".
func (c *Client) PingAddress(ctx context.Context) string {
	cluster, _ := c.Cluster.GetStatus(ctx, &musterv1.GetStatusRequest{})
	return cluster.GetAddresses()["ping"]
}
