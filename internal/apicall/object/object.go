// Package object names, reads, edits and watches the objects of a cluster, whatever their kind. It has no flags and prints nothing.
package object

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
)

// Item is an object prepared for printing.
type Item struct {
	Kind            *kind.Kind
	Namespace, Name string
	UID             string
	// ID is unique among the items of one kind.
	ID kind.ID
	// Object is the API object. It is nil for read-only kinds, such as probes and failovers.
	Object kind.Message
	// Cells is the object's table row, including the columns that only "-o wide" shows.
	Cells []string
	// Value returns the object as "-o json" prints it.
	Value func() any
}

// Ref returns TYPE/NAME, such as "pod/web".
func (i *Item) Ref() string { return i.Kind.Singular() + "/" + i.Name }

// Meta returns the object's metadata, or nil for a read-only kind.
func (i *Item) Meta() *musterv1.ObjectMeta {
	if i.Object == nil {
		return nil
	}
	return i.Object.GetMeta()
}

// NewItem prepares an API object for printing. If the object is nil, it returns an empty item.
func NewItem(k *kind.Kind, m proto.Message) Item {
	if m == nil {
		return Item{Kind: k}
	}
	id := k.ID(m)
	i := Item{Kind: k, Namespace: id.Namespace, Name: id.Name, ID: id, Cells: k.Row(m), Value: func() any { return JSONValue(k, m) }}
	if object, ok := m.(kind.Message); ok {
		i.Object = object
		i.UID = object.GetMeta().GetUid()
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

// KindOf looks up a type by its singular, plural or short name. It ignores case and a group suffix, as in "deployments.apps".
func KindOf(word string) (*kind.Kind, error) {
	name, _, _ := strings.Cut(strings.ToLower(word), ".")
	for _, k := range kind.Listable() {
		if name == k.Singular() || name == k.Plural() || slices.Contains(k.ShortNames, name) {
			return k, nil
		}
	}
	if plural, ok := unbuiltKinds[name]; ok {
		return nil, cli.NotBuilt("type " + plural)
	}
	return nil, cli.Usagef("unknown type %q: want one of %s", word, strings.Join(TypeNames(), ", "))
}

// TypeNames returns the plural names of all kinds.
func TypeNames() (names []string) {
	for _, k := range kind.Listable() {
		names = append(names, k.Plural())
	}
	return names
}

// Name is a parsed TYPE or TYPE/NAME argument. An empty name means all objects of the type.
type Name struct {
	Kind *kind.Kind
	Name string
}

// ParseNames parses the argument forms "TYPE[,TYPE…] [NAME…]", "TYPE/NAME…" and "all".
func ParseNames(args []string) ([]Name, error) {
	if len(args) == 0 {
		return nil, cli.Usagef("a type is missing")
	}
	var objects []Name
	if strings.Contains(args[0], "/") {
		for _, a := range args {
			word, name, ok := strings.Cut(a, "/")
			if !ok || word == "" || name == "" {
				return nil, cli.Usagef("%q: want TYPE/NAME for every argument", a)
			}
			k, err := KindOf(word)
			if err != nil {
				return nil, err
			}
			objects = append(objects, Name{k, name})
		}
		return objects, nil
	}
	for word := range strings.SplitSeq(args[0], ",") {
		if strings.EqualFold(word, "all") {
			if len(args) > 1 {
				return nil, cli.Usagef(`"all" cannot be used with a name: want TYPE NAME or TYPE/NAME`)
			}
			for _, k := range allKinds {
				objects = append(objects, Name{k, ""})
			}
			continue
		}
		k, err := KindOf(word)
		if err != nil {
			return nil, err
		}
		if len(args) == 1 {
			objects = append(objects, Name{k, ""})
		}
		for _, name := range args[1:] {
			if name == "" || strings.Contains(name, "/") {
				return nil, cli.Usagef("%q: a name has no slash: want TYPE NAME or TYPE/NAME", name)
			}
			objects = append(objects, Name{k, name})
		}
	}
	return objects, nil
}

// PodName parses NAME or pod/NAME.
func PodName(word string) (string, error) {
	obj, err := ParsePodOrObject(word)
	if err == nil && obj.Kind != kind.Pod {
		err = cli.Usagef("%s: want a pod", word)
	}
	return obj.Name, err
}

// ParsePodOrObject parses TYPE/NAME, or NAME for a pod.
func ParsePodOrObject(word string) (Name, error) {
	if !strings.Contains(word, "/") {
		return Name{kind.Pod, word}, nil
	}
	objects, err := ParseNames([]string{word})
	if err != nil {
		return Name{}, err
	}
	return objects[0], nil
}

// Ref identifies an object by kind, namespace and name.
type Ref struct {
	Kind            *kind.Kind
	Namespace, Name string
}

// String returns TYPE/NAME.
func (t Ref) String() string { return t.Kind.Singular() + "/" + t.Name }
