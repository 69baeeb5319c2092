package client

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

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
