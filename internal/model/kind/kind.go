// Package kind declares the kinds of objects in the API, such as Pod, ConfigMap and Probe.
//
// Each kind has one file with its names, store key prefix, access roles and table columns. The file
// also names the kind's protobuf conversion (internal/model/wire) and its Kubernetes form
// (internal/model/manifest), which includes the defaults and validation.
//
// The store's codec, access control, the API server and the command line all iterate over [All]. A
// kind that only stores data therefore needs no code outside this directory.
// docs/design/extending.md shows how to add a kind.
//
// Read-only kinds, such as Probe, have only names, a table and a JSON form. [Listable] returns them
// together with the others.
//
// grpc.go implements the standard gRPC methods of every kind: Create, Update, Get, List, Delete and
// Watch.
package kind

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
)

// Message is an object in its protobuf form, such as *musterv1.Pod.
type Message interface {
	proto.Message
	GetMeta() *musterv1.ObjectMeta
}

// Info contains the properties of a kind that do not depend on its Go type, such as its names and
// access roles.
type Info struct {
	// Name is the kind's name as the gRPC methods spell it, such as "ConfigMap". PluralName is its
	// plural, such as "ConfigMaps".
	Name, PluralName string
	// ShortNames are abbreviations for the command line.
	ShortNames []string
	// Namespaced is false for cluster-wide objects.
	Namespaced bool
	// Unlabeled means that a list of this kind can't be filtered by labels.
	Unlabeled bool
	// Family is the prefix of the kind's keys in the store. It must never change.
	Family string
	// Roles controls who may read, write and delete objects of this kind.
	Roles Roles
	// Form decodes and encodes the kind's manifests. It also sets the defaults of an object, and
	// validates the object. Form is nil if users can't apply manifests of this kind.
	Form *manifest.Form
}

// Roles specifies the minimum role for each operation. An empty role denies the operation to
// everyone.
type Roles struct{ Read, Write, Delete identity.Role }

var defaultRoles = Roles{Read: identity.RoleViewer, Write: identity.RoleEditor, Delete: identity.RoleEditor}

// responderRoles is for the kinds that a responder may write. The coordinator's API limits what
// such a write may contain.
var responderRoles = Roles{Read: identity.RoleViewer, Write: identity.RoleResponder, Delete: identity.RoleResponder}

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

// ID identifies an object among the objects of its kind.
type ID struct {
	Namespace, Name string
	// Part distinguishes objects that share a name, such as the probes of one pod.
	Part string
}

// Kind describes one kind of API object, such as Pod. Its functions panic if they are passed an
// object of another kind.
type Kind struct {
	Info
	// ID returns the identity of an object.
	ID func(proto.Message) ID
	// Encode returns a value that encoding/json converts to the JSON form of an object. Unless the
	// kind is read-only, the value is a manifest.JSON: the object's Kubernetes manifest, including
	// its status.
	Encode func(proto.Message) (any, error)
	// Columns is the header of the table that "muster get" prints.
	Columns []Column
	// Row returns an object's table row, with one cell for each of Columns.
	Row func(proto.Message) []string
	// ReadOnly is true if clients can only list the objects, and for some kinds also watch them.
	// Such objects have no metadata. ToProto, FromProto, Admit and AdmitUpdate are then nil.
	ReadOnly bool

	// ToProto converts a Go value, such as *spec.Pod, to its protobuf message.
	ToProto func(spec.Object) Message
	// FromProto converts a protobuf message to its Go value.
	FromProto func(Message) (spec.Object, error)
	// Admit applies defaults to an object that a user wrote, validates it, and returns the errors
	// and warnings.
	Admit func(spec.Object, spec.Options) []validation.FieldError
	// AdmitUpdate compares the old object with the updated object, and returns an error for each
	// forbidden change. It may copy values that the server allocated, such as a cluster IP, into
	// the updated object.
	AdmitUpdate func(old, updated spec.Object) []validation.FieldError

	service protoreflect.ServiceDescriptor
	message Message // a nil pointer of the kind's message type
	record  wire.Record
}

// Singular returns the lower-case name, as in "configmap/web".
func (i *Info) Singular() string { return strings.ToLower(i.Name) }

// Plural returns the lower-case plural, as in "muster get configmaps".
func (i *Info) Plural() string { return strings.ToLower(i.PluralName) }

// declaration is like Kind, but its functions use concrete types. T is the kind's Go type, and M is
// its protobuf message. See Kind for the meaning of the fields.
type declaration[T spec.Object, M Message] struct {
	Info
	toProto   func(T) M
	fromProto func(M) (T, error)
	// admit is optional. Kind.Admit calls it before Info.Form.Check. The decoding of a manifest
	// does not call it.
	admit func(T) []validation.FieldError
	// admitUpdate is optional. If it is nil, an update may change every field.
	admitUpdate func(old, updated T) []validation.FieldError
	// encode is optional. If it is nil, Kind.Encode uses Info.Form.Encode.
	encode  func(M) (manifest.JSON, error)
	columns []column[M]
}

var all []*Kind

// declare adds a kind to All. It must be called during initialization.
func declare[T spec.Object, M Message](d declaration[T, M]) *Kind {
	k := newKind(d.Info, d.Name+"Service", d.columns)
	k.message = *new(M)
	k.record = wire.NewRecord(d.Family, d.toProto, d.fromProto)
	k.ID = func(m proto.Message) ID {
		return ID{Namespace: m.(M).GetMeta().GetNamespace(), Name: m.(M).GetMeta().GetName()}
	}
	k.ToProto = func(o spec.Object) Message { return d.toProto(o.(T)) }
	k.FromProto = func(m Message) (spec.Object, error) { return d.fromProto(m.(M)) }
	k.Admit = func(o spec.Object, opts spec.Options) (errs []validation.FieldError) {
		if d.admit != nil {
			errs = d.admit(o.(T))
		}
		if d.Form != nil {
			errs = append(errs, d.Form.Check(o, opts)...)
		}
		return errs
	}
	k.AdmitUpdate = func(old, updated spec.Object) []validation.FieldError {
		if d.admitUpdate == nil {
			return nil
		}
		return d.admitUpdate(old.(T), updated.(T))
	}
	k.Encode = func(m proto.Message) (any, error) {
		if d.encode != nil {
			return d.encode(m.(M))
		}
		object, err := d.fromProto(m.(M))
		if err != nil {
			return nil, err
		}
		return d.Form.Encode(object), nil
	}
	all = append(all, k)
	return k
}

// readOnly declares a read-only kind. M is its protobuf message. See Kind for the meaning of the
// fields.
type readOnly[M proto.Message] struct {
	// Info leaves Family, Roles and Form unset, because a read-only kind does not use them.
	Info
	// service is the name of the gRPC service with the kind's List method. If the kind has a Watch
	// method, it is in the same service.
	service string
	id      func(M) ID
	encode  func(M) any
	columns []column[M]
}

// declareReadOnly returns a read-only kind. The caller must add it to Listable.
func declareReadOnly[M proto.Message](d readOnly[M]) *Kind {
	k := newKind(d.Info, d.service, d.columns)
	k.ReadOnly = true
	k.ID = func(m proto.Message) ID { return d.id(m.(M)) }
	k.Encode = func(m proto.Message) (any, error) { return d.encode(m.(M)), nil }
	return k
}

func newKind[M proto.Message](info Info, service string, columns []column[M]) *Kind {
	desc, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName("muster.v1." + service))
	if err != nil {
		panic(fmt.Sprintf("kind %s: service %s: %v", info.Name, service, err))
	}
	k := &Kind{Info: info, service: desc.(protoreflect.ServiceDescriptor)}
	for _, c := range columns {
		k.Columns = append(k.Columns, Column{c.name, c.wide})
	}
	k.Row = func(m proto.Message) (cells []string) {
		for _, c := range columns {
			cells = append(cells, c.cell(m.(M)))
		}
		return cells
	}
	return k
}

// Listable returns every kind that users can list: first the kinds of All, and then the read-only
// kinds.
func Listable() []*Kind {
	return append(All(), Coordinator, Member, Probe, Failover, CheckTarget, Outage, Alert, Receiver)
}

// All returns the kinds that are not read-only, sorted by name.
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

// NewMessage returns a new protobuf message of this kind. Only its namespace and name are set. The
// kind must not be read-only.
func (k *Kind) NewMessage(name spec.ObjectName) Message {
	m := k.message.ProtoReflect().New()
	meta := &musterv1.ObjectMeta{Namespace: name.Namespace, Name: name.Name}
	m.Set(m.Descriptor().Fields().ByName("meta"), protoreflect.ValueOfMessage(meta.ProtoReflect()))
	return m.Interface().(Message)
}
