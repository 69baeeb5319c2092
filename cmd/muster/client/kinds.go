package client

import (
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
	kind            *objectType
	namespace, name string
	uid             string
	// object is the API object. It is nil for the types in views.go, such as probes and failovers.
	object kind.Message
	// cells is the object's table row, including the columns that only "-o wide" shows.
	cells []string
	// value returns the object as "-o json" prints it.
	value func() any
}

// ref returns TYPE/NAME, such as "pod/web".
func (i *item) ref() string { return i.kind.singular + "/" + i.name }

// id returns a key that is unique among the items of one kind.
func (i *item) id() string {
	id := i.namespace + "/" + i.name
	if i.kind == probeKind { // all probes of a pod have the same name, so add the container and the probe kind
		id += "/" + i.cells[1] + "/" + i.cells[2]
	}
	return id
}

// query selects objects of one kind.
type query struct {
	// An empty namespace, name or selector matches all objects.
	namespace string
	name      string
	selector  string
	// The next three fields apply only to queries for probes.
	failing   bool
	container string
	probe     musterv1.ProbeKind
	// involved, if set, limits a list of events to those about this object.
	involved objectName
}

// change is one event of a watch.
type change struct {
	what api.EventType
	// item is the changed object. It is empty for a Synced event, which marks the end of the initial list.
	item item
}

// objectType describes a TYPE argument of a command. It is either a kind that is declared in internal/kind, or one of the
// read-only types in views.go.
type objectType struct {
	// title is the type's name in the API, such as "Pod".
	title string
	// singular and plural are the type's names on the command line.
	singular, plural string
	short            []string
	namespaced       bool
	columns          []kind.Column
	// declared is the kind's declaration in internal/kind. It is nil for the types in views.go, which instead set listFunc.
	declared *kind.Kind
	listFunc func(context.Context, *client, query) ([]item, int64, error)
}

var kinds = append(each(kind.All(), func(k *kind.Kind) *objectType {
	return &objectType{
		title: k.Name, singular: k.Singular(), plural: k.Plural(), short: k.ShortNames, namespaced: k.Namespaced, columns: k.Columns, declared: k,
	}
}), memberKind, probeKind, failoverKind)

// These are the kinds from internal/kind that some commands treat specially.
var (
	podKind, deploymentKind         = typeOf(kind.Pod), typeOf(kind.Deployment)
	serviceKind, endpointsKind      = typeOf(kind.Service), typeOf(kind.Endpoints)
	secretKind, nodeKind, eventKind = typeOf(kind.Secret), typeOf(kind.Node), typeOf(kind.Event)
)

func typeOf(k *kind.Kind) *objectType {
	return kinds[slices.IndexFunc(kinds, func(t *objectType) bool { return t.declared == k })]
}

// supports reports whether the API has the standard method v for the type.
func (k *objectType) supports(v kind.Verb) bool {
	return k.declared != nil && k.declared.FullMethod(v) != "" || v == kind.Watch && k == probeKind
}

// call calls a standard API method, such as Get or Update. The type must be declared in internal/kind.
func (k *objectType) call(ctx context.Context, c *client, v kind.Verb, req kind.Request) (kind.Response, error) {
	return k.declared.Call(ctx, c, v, req)
}

// item prepares an API object for printing. If the object is nil, it returns an empty item.
func (k *objectType) item(object kind.Message) item {
	if object == nil {
		return item{kind: k}
	}
	m := object.GetMeta()
	return item{
		kind: k, namespace: m.GetNamespace(), name: m.GetName(), uid: m.GetUid(), object: object,
		cells: k.declared.Row(object), value: func() any { return kubernetesValue(k.declared, object) },
	}
}

func (k *objectType) request(q query) kind.Request {
	req := kind.Request{Namespace: q.namespace, Name: q.name, LabelSelector: q.selector}
	if k == eventKind { // events are filtered by the object that they are about
		if req.Name = q.involved.name; q.involved.kind != nil {
			req.InvolvedKind = q.involved.kind.title
		}
	}
	return req
}

func (k *objectType) get(ctx context.Context, c *client, namespace, name string) (item, error) {
	r, err := k.call(ctx, c, kind.Get, kind.Request{Namespace: namespace, Name: name})
	return k.item(r.Object), err
}

// list returns the matching objects in display order, and the revision after which a watch can start.
func (k *objectType) list(ctx context.Context, c *client, q query) ([]item, int64, error) {
	if k.declared != nil {
		objects, revision, err := listAll[kind.Message](ctx, c, k.declared, k.request(q))
		// Filter by name here, because the API can't do that for lists of events and nodes.
		return slices.DeleteFunc(each(objects, k.item), func(i item) bool { return q.name != "" && i.name != q.name }), revision, err
	}
	items, revision, err := k.listFunc(ctx, c, q)
	for i := range items {
		items[i].kind = k
	}
	return items, revision, err
}

// allKinds lists the types that "muster get all" shows.
var allKinds = []*objectType{podKind, serviceKind, deploymentKind}

// unbuiltKinds lists the Kubernetes types that muster does not support yet. It maps each name of such a type to its plural name.
var unbuiltKinds = map[string]string{
	"daemonsets": "daemonsets", "daemonset": "daemonsets", "ds": "daemonsets",
	"statefulsets": "statefulsets", "statefulset": "statefulsets", "sts": "statefulsets",
	"namespaces": "namespaces", "namespace": "namespaces", "ns": "namespaces",
}

// kindOf looks up a type by its singular, plural or short name. It ignores case and a group suffix, as in "deployments.apps".
func kindOf(word string) (*objectType, error) {
	name, _, _ := strings.Cut(strings.ToLower(word), ".")
	for _, k := range kinds {
		if name == k.singular || name == k.plural || slices.Contains(k.short, name) {
			return k, nil
		}
	}
	if plural, ok := unbuiltKinds[name]; ok {
		return nil, cli.NotBuilt("type " + plural)
	}
	return nil, cli.Usagef("unknown type %q: want one of %s", word, strings.Join(typeNames(), ", "))
}

func typeNames() []string { return each(kinds, func(k *objectType) string { return k.plural }) }

// objectName is a parsed TYPE or TYPE/NAME argument. An empty name means all objects of the type.
type objectName struct {
	kind *objectType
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
func (k *objectType) find(ctx context.Context, c *client, namespace, name string) (item, error) {
	i, err := k.get(ctx, c, namespace, name)
	return i, objectRef{k, namespace, name}.wrapNotFound(err)
}

// notFoundError is the error for a missing object. Its message suggests how to list the existing ones.
type notFoundError struct {
	kind            *objectType
	namespace, name string
}

func (k *objectType) notFound(namespace, name string) error {
	return &notFoundError{k, namespace, name}
}

func (e *notFoundError) Error() string {
	if !e.kind.namespaced {
		return fmt.Sprintf(`%s %q not found: "muster get %s" lists them`, e.kind.singular, e.name, e.kind.plural)
	}
	return fmt.Sprintf(`%s %q not found in namespace %q: "muster get %s -A" lists them`, e.kind.singular, e.name, e.namespace, e.kind.plural)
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

// listAll is like listPages, for a kind that is declared in internal/kind.
func listAll[M kind.Message](ctx context.Context, c *client, k *kind.Kind, req kind.Request) (objects []M, revision int64, err error) {
	req.PageSize = pageSize
	return listPages[M](ctx, c, k.RequestMessage(kind.List, req))
}

func listPods(ctx context.Context, c *client, req kind.Request) ([]*musterv1.Pod, int64, error) {
	return listAll[*musterv1.Pod](ctx, c, kind.Pod, req)
}

// podName parses NAME or pod/NAME.
func podName(word string) (string, error) {
	obj, err := parsePodOrObject(word)
	if err == nil && obj.kind != podKind {
		err = cli.Usagef("%s: want a pod", word)
	}
	return obj.name, err
}

// parsePodOrObject parses TYPE/NAME, or NAME for a pod.
func parsePodOrObject(word string) (objectName, error) {
	if !strings.Contains(word, "/") {
		return objectName{podKind, word}, nil
	}
	objects, err := parseObjects([]string{word})
	if err != nil {
		return objectName{}, err
	}
	return objects[0], nil
}

// objectRef identifies an object by kind, namespace and name.
type objectRef struct {
	kind            *objectType
	namespace, name string
}

// wrapNotFound replaces a NotFound error with one that names the object and suggests a command. Other errors are unchanged.
func (t objectRef) wrapNotFound(err error) error {
	if isCode(err, codes.NotFound) {
		return t.kind.notFound(t.namespace, t.name)
	}
	return err
}
