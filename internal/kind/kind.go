// Package kind declares the kinds of objects that users read and write, such as Pod and ConfigMap.
//
// Each kind has one file with its names, store key prefix, access roles and table columns. The file also names the kind's
// validation (internal/spec), protobuf conversion (internal/wire) and Kubernetes form (internal/manifest).
//
// The store's codec, access control, the API server and the command line all iterate over [All]. A kind that only stores data
// therefore needs no code outside this directory. docs/extending.md shows how to add a kind.
//
// grpc.go implements the standard gRPC methods of every kind: Create, Update, Get, List, Delete and Watch.
package kind

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/manifest"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// Message is an object in its protobuf form, such as *musterv1.Pod.
type Message interface {
	proto.Message
	GetMeta() *musterv1.ObjectMeta
}

// Info contains the properties of a kind that do not depend on its Go type, such as its names and access roles.
type Info struct {
	// Name and PluralName are spelled as in the gRPC methods: "ConfigMap" and "ConfigMaps".
	Name, PluralName string
	// ShortNames are abbreviations for the command line.
	ShortNames []string
	// Namespaced is false for cluster-wide objects.
	Namespaced bool
	// Family is the prefix of the kind's keys in the store. It must never change.
	Family string
	// Roles controls who may read, write and delete objects of this kind.
	Roles Roles
	// Form decodes and encodes the kind's manifests. It is nil if users can't apply the kind.
	Form *manifest.Form
}

// Roles specifies the minimum role for each operation. An empty role denies the operation to everyone.
type Roles struct{ Read, Write, Delete identity.Role }

var defaultRoles = Roles{Read: identity.RoleViewer, Write: identity.RoleEditor, Delete: identity.RoleEditor}

// For returns the minimum role for a verb, such as Get or Delete.
func (r Roles) For(v Verb) identity.Role {
	switch v {
	case Get, List, Watch:
		return r.Read
	case Create, Update:
		return r.Write
	case Delete:
		return r.Delete
	}
	return ""
}

// Kind describes one kind of API object, such as Pod. Its functions panic if they are passed an object of another kind.
type Kind struct {
	Info
	// ToProto and FromProto convert between the Go value, such as *spec.Pod, and the protobuf message.
	ToProto   func(spec.Object) Message
	FromProto func(Message) (spec.Object, error)
	// Admit applies defaults to an object that a user wrote, validates it, and returns the errors and warnings.
	Admit func(spec.Object, spec.Options) []spec.FieldError
	// AdmitUpdate compares the old object with the updated object, and returns an error for each forbidden change. It may copy
	// values that the server allocated, such as a cluster IP, into the updated object.
	AdmitUpdate func(old, updated spec.Object) []spec.FieldError
	// Encode returns an object as a Kubernetes manifest, including its status.
	Encode func(Message) (manifest.JSON, error)
	// Columns is the header of the table that "muster get" prints.
	Columns []Column
	// Row returns an object's table row, with one cell for each of Columns.
	Row func(Message) []string

	message Message // a nil pointer of the kind's message type
	record  wire.Record
}

// Singular returns the lower-case name, as in "configmap/web".
func (i *Info) Singular() string { return strings.ToLower(i.Name) }

// Plural returns the lower-case plural, as in "muster get configmaps".
func (i *Info) Plural() string { return strings.ToLower(i.PluralName) }

// declaration is like Kind, but its functions use concrete types. T is the kind's Go type, and M is its protobuf message. See
// Kind for the meaning of the fields.
type declaration[T spec.Object, M Message] struct {
	Info
	toProto     func(T) M
	fromProto   func(M) (T, error)
	admit       func(T, spec.Options) []spec.FieldError // nil if users can't write the kind
	admitUpdate func(old, updated T) []spec.FieldError  // if nil, every change is allowed
	encode      func(M) (manifest.JSON, error)          // if nil, Info.Form.Encode is used
	columns     []column[M]
}

var all []*Kind

// declare adds a kind to All. It must be called during initialization.
func declare[T spec.Object, M Message](d declaration[T, M]) *Kind {
	var message M
	k := &Kind{
		Info:      d.Info,
		ToProto:   func(o spec.Object) Message { return d.toProto(o.(T)) },
		FromProto: func(m Message) (spec.Object, error) { return d.fromProto(m.(M)) },
		Admit:     func(o spec.Object, opts spec.Options) []spec.FieldError { return d.admit(o.(T), opts) },
		AdmitUpdate: func(old, updated spec.Object) []spec.FieldError {
			if d.admitUpdate == nil {
				return nil
			}
			return d.admitUpdate(old.(T), updated.(T))
		},
		Encode: func(m Message) (manifest.JSON, error) {
			if d.encode != nil {
				return d.encode(m.(M))
			}
			object, err := d.fromProto(m.(M))
			if err != nil {
				return nil, err
			}
			return d.Form.Encode(object), nil
		},
		Row: func(m Message) (cells []string) {
			for _, c := range d.columns {
				cells = append(cells, c.cell(m.(M)))
			}
			return cells
		},
		message: message,
		record:  wire.NewRecord(d.Family, d.toProto, d.fromProto),
	}
	for _, c := range d.columns {
		k.Columns = append(k.Columns, Column{c.name, c.wide})
	}
	all = append(all, k)
	return k
}

// All returns the declared kinds, sorted by name.
func All() []*Kind {
	return slices.SortedFunc(slices.Values(all), func(a, b *Kind) int { return strings.Compare(a.Name, b.Name) })
}

// Records returns one wire.Record per kind. wire.Codec uses them to encode objects for the store.
func Records() []wire.Record {
	var records []wire.Record
	for _, k := range all {
		records = append(records, k.record)
	}
	return records
}

// NewMessage returns a new protobuf message of this kind. Only its namespace and name are set.
func (k *Kind) NewMessage(name spec.ObjectName) Message {
	m, meta := k.message.ProtoReflect().New(), &musterv1.ObjectMeta{Namespace: name.Namespace, Name: name.Name}
	m.Set(m.Descriptor().Fields().ByName("meta"), protoreflect.ValueOfMessage(meta.ProtoReflect()))
	return m.Interface().(Message)
}
