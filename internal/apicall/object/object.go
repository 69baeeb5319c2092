// Package object reads, edits and watches the objects of a cluster, whatever their kind. It has no
// flags and prints nothing.
package object

import (
	"google.golang.org/protobuf/proto"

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
	// Cells returns the object's table row, including the columns that only "-o wide" shows.
	Cells func() []string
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
	i := Item{Kind: k, Namespace: id.Namespace, Name: id.Name, ID: id}
	i.Cells = func() []string { return k.Row(m) }
	i.Value = func() any { return JSONValue(k, m) }
	if object, ok := m.(kind.Message); ok {
		i.Object = object
		i.UID = object.GetMeta().GetUid()
	}
	return i
}

// Name is a parsed TYPE or TYPE/NAME argument. An empty name means all objects of the type.
type Name struct {
	Kind *kind.Kind
	Name string
}

// Ref identifies an object by kind, namespace and name.
type Ref struct {
	Kind            *kind.Kind
	Namespace, Name string
}

// String returns TYPE/NAME.
func (t Ref) String() string { return t.Kind.Singular() + "/" + t.Name }
