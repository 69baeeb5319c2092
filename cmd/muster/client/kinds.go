package client

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	api "github.com/musterhq/muster/client"
	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind"
)

// item is an object prepared for printing.
type item struct {
	kind            *kind.Kind
	namespace, name string
	uid             string
	// id is unique among the items of one kind.
	id kind.ID
	// object is the API object. It is nil for read-only kinds, such as probes and failovers.
	object kind.Message
	// cells is the object's table row, including the columns that only "-o wide" shows.
	cells []string
	// value returns the object as "-o json" prints it.
	value func() any
}

// ref returns TYPE/NAME, such as "pod/web".
func (i *item) ref() string { return i.kind.Singular() + "/" + i.name }

// meta returns the object's metadata, or nil for a read-only kind.
func (i *item) meta() *musterv1.ObjectMeta {
	if i.object == nil {
		return nil
	}
	return i.object.GetMeta()
}

// query selects objects of one kind.
type query struct {
	// Request has the filter. An empty field matches all objects.
	kind.Request
	// involved, if set, limits a list of events to those about this object.
	involved objectName
}

// change is one event of a watch.
type change struct {
	what api.EventType
	// item is the changed object. It is empty for a Synced event, which marks the end of the initial list.
	item item
}

// gettable reports whether [Client.Get] works for the kind.
func gettable(k *kind.Kind) bool { return k.FullMethod(kind.Get) != "" || k == kind.Coordinator }

// newItem prepares an API object for printing. If the object is nil, it returns an empty item.
func newItem(k *kind.Kind, m proto.Message) item {
	if m == nil {
		return item{kind: k}
	}
	id := k.ID(m)
	i := item{kind: k, namespace: id.Namespace, name: id.Name, id: id, cells: k.Row(m), value: func() any { return jsonValue(k, m) }}
	if object, ok := m.(kind.Message); ok {
		i.object, i.uid = object, object.GetMeta().GetUid()
	}
	return i
}

func (q query) request(k *kind.Kind) kind.Request {
	if k == kind.Event { // events are filtered by the object that they are about
		if q.Name = q.involved.name; q.involved.kind != nil {
			q.InvolvedKind = q.involved.kind.Name
		}
	}
	return q.Request
}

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

// allKinds lists the types that "muster get all" shows.
var allKinds = []*kind.Kind{kind.Pod, kind.Service, kind.Deployment, kind.StatefulSet, kind.DaemonSet, kind.CronJob, kind.Job}

// unbuiltKinds lists the Kubernetes types that muster does not support yet. It maps each name of such a type to its plural name.
var unbuiltKinds = map[string]string{
	"replicasets": "replicasets", "replicaset": "replicasets", "rs": "replicasets",
	"namespaces": "namespaces", "namespace": "namespaces", "ns": "namespaces",
}

// kindOf looks up a type by its singular, plural or short name. It ignores case and a group suffix, as in "deployments.apps".
func kindOf(word string) (*kind.Kind, error) {
	name, _, _ := strings.Cut(strings.ToLower(word), ".")
	for _, k := range kind.Listable() {
		if name == k.Singular() || name == k.Plural() || slices.Contains(k.ShortNames, name) {
			return k, nil
		}
	}
	if plural, ok := unbuiltKinds[name]; ok {
		return nil, cli.NotBuilt("type " + plural)
	}
	return nil, cli.Usagef("unknown type %q: want one of %s", word, strings.Join(typeNames(), ", "))
}

// typeNames returns the plural names of all kinds.
func typeNames() (names []string) {
	for _, k := range kind.Listable() {
		names = append(names, k.Plural())
	}
	return names
}

// objectName is a parsed TYPE or TYPE/NAME argument. An empty name means all objects of the type.
type objectName struct {
	kind *kind.Kind
	name string
}

// parseObjects parses the argument forms "TYPE[,TYPE…] [NAME…]", "TYPE/NAME…" and "all".
func parseObjects(args []string) ([]objectName, error) {
	if len(args) == 0 {
		return nil, cli.Usagef("a type is missing")
	}
	var objects []objectName
	if strings.Contains(args[0], "/") {
		for _, a := range args {
			word, name, ok := strings.Cut(a, "/")
			if !ok || word == "" || name == "" {
				return nil, cli.Usagef("%q: want TYPE/NAME for every argument", a)
			}
			k, err := kindOf(word)
			if err != nil {
				return nil, err
			}
			objects = append(objects, objectName{k, name})
		}
		return objects, nil
	}
	for word := range strings.SplitSeq(args[0], ",") {
		if strings.EqualFold(word, "all") {
			if len(args) > 1 {
				return nil, cli.Usagef(`"all" cannot be used with a name: want TYPE NAME or TYPE/NAME`)
			}
			for _, k := range allKinds {
				objects = append(objects, objectName{k, ""})
			}
			continue
		}
		k, err := kindOf(word)
		if err != nil {
			return nil, err
		}
		if len(args) == 1 {
			objects = append(objects, objectName{k, ""})
		}
		for _, name := range args[1:] {
			if name == "" || strings.Contains(name, "/") {
				return nil, cli.Usagef("%q: a name has no slash: want TYPE NAME or TYPE/NAME", name)
			}
			objects = append(objects, objectName{k, name})
		}
	}
	return objects, nil
}

// find fetches an object. If the object does not exist, it returns a [notFoundError].
func (c *client) find(ctx context.Context, k *kind.Kind, namespace, name string) (item, error) {
	i, err := c.get(ctx, k, namespace, name)
	return i, objectRef{k, namespace, name}.wrapNotFound(err)
}

// notFoundError is the error for a missing object. Its message suggests how to list the existing ones.
type notFoundError struct {
	kind            *kind.Kind
	namespace, name string
}

func (e *notFoundError) Error() string {
	if !e.kind.Namespaced {
		return fmt.Sprintf(`%s %q not found: "muster get %s" lists them`, e.kind.Singular(), e.name, e.kind.Plural())
	}
	return fmt.Sprintf(`%s %q not found in namespace %q: "muster get %s -A" lists them`,
		e.kind.Singular(), e.name, e.namespace, e.kind.Plural())
}

// GRPCStatus gives the error the code NotFound, like the API error that it replaces.
func (e *notFoundError) GRPCStatus() *status.Status { return status.New(codes.NotFound, e.Error()) }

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

func listPods(ctx context.Context, c *client, req kind.Request) ([]*musterv1.Pod, int64, error) {
	return listAll[*musterv1.Pod](ctx, c, kind.Pod, req)
}

// podName parses NAME or pod/NAME.
func podName(word string) (string, error) {
	obj, err := parsePodOrObject(word)
	if err == nil && obj.kind != kind.Pod {
		err = cli.Usagef("%s: want a pod", word)
	}
	return obj.name, err
}

// parsePodOrObject parses TYPE/NAME, or NAME for a pod.
func parsePodOrObject(word string) (objectName, error) {
	if !strings.Contains(word, "/") {
		return objectName{kind.Pod, word}, nil
	}
	objects, err := parseObjects([]string{word})
	if err != nil {
		return objectName{}, err
	}
	return objects[0], nil
}

// objectRef identifies an object by kind, namespace and name.
type objectRef struct {
	kind            *kind.Kind
	namespace, name string
}

// String returns TYPE/NAME.
func (t objectRef) String() string { return t.kind.Singular() + "/" + t.name }

// wrapNotFound replaces a NotFound error with one that names the object and suggests a command. Other errors are unchanged.
func (t objectRef) wrapNotFound(err error) error {
	if status.Code(err) == codes.NotFound {
		return &notFoundError{kind: t.kind, namespace: t.namespace, name: t.name}
	}
	return err
}
