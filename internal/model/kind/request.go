package kind

import (
	"reflect"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// Request combines the request fields of Get, List, Watch, Create, Update and Delete for all kinds.
// Each struct tag names the protobuf fields that correspond to the Go field. The .proto files
// explain these fields. A method ignores any field that does not exist in its request message.
type Request struct {
	// Namespace and Name identify the object in Get and Delete. In List and Watch they are part of
	// the filter.
	Namespace string `proto:"namespace"`
	Name      string `proto:"name,pod"`
	UID       string `proto:"uid"`

	LabelSelector string               `proto:"label_selector"`
	Node          string               `proto:"node"` // pods, events and probes only
	InvolvedKind  string               `proto:"kind"` // events only
	PageSize      int32                `proto:"page_size"`
	PageToken     string               `proto:"page_token"`
	Revision      int64                `proto:"revision"`
	Since         *durationpb.Duration `proto:"since"` // checks, targets and outages only

	// These fields filter probes.
	Container string               `proto:"container"`
	ProbeKind musterv1.ProbeKind   `proto:"kind"`
	Verdict   musterv1.ProbeResult `proto:"verdict"`

	Object       Message
	AllowMissing bool `proto:"allow_missing"`
	ValidateOnly bool `proto:"validate_only"`
}

// Response combines the response fields of Get, List, Watch, Create, Update and Delete for all
// kinds.
type Response struct {
	Object         Message
	Result         musterv1.WriteResult      `proto:"result"`
	Warnings       []string                  `proto:"warnings"`
	WarningDetails []*musterv1.WarningDetail `proto:"warning_details"`

	Objects       []Message
	NextPageToken string              `proto:"next_page_token"`
	Revision      int64               `proto:"revision"`
	Type          musterv1.ChangeType `proto:"type"`
}

// DetailOfWarning returns the detail about the warning with the given index, or nil.
func DetailOfWarning(details []*musterv1.WarningDetail, index int) *musterv1.WarningDetail {
	for _, detail := range details {
		if int(detail.GetIndex()) == index {
			return detail
		}
	}
	return nil
}

// fieldIndexes caches the results of fieldIndex by field descriptor. Without the cache, a watch
// would repeat the search for every message that it sends.
var fieldIndexes sync.Map

// structField returns the field of a *Request or *Response that corresponds to f, or the zero
// Value.
func structField(r any, f protoreflect.FieldDescriptor) reflect.Value {
	v := reflect.ValueOf(r).Elem()
	index, ok := fieldIndexes.Load(f)
	if !ok {
		index = fieldIndex(v.Type(), f)
		fieldIndexes.Store(f, index)
	}
	if index == -1 {
		return reflect.Value{}
	}
	return v.Field(index.(int))
}

// fieldIndex finds the protobuf field f in the struct type t, and returns its index or -1. Most
// fields are matched by name.
// Fields that contain API objects are matched by type, because their names differ for each kind.
// Any message with a "meta" field counts as an API object.
func fieldIndex(t reflect.Type, f protoreflect.FieldDescriptor) int {
	return slices.IndexFunc(reflect.VisibleFields(t), func(field reflect.StructField) bool {
		switch {
		case f.Message() == nil || f.Message().Fields().ByName("meta") == nil:
			// The name alone is ambiguous: the field "kind" is a string for events, and an enum for
			// probes. So also compare the types.
			isEnum := field.Type.Implements(reflect.TypeFor[protoreflect.Enum]())
			return slices.Contains(strings.Split(field.Tag.Get("proto"), ","), f.TextName()) && isEnum == (f.Enum() != nil)
		case f.IsList():
			return field.Name == "Objects"
		}
		return field.Name == "Object"
	})
}

func newMessage(d protoreflect.MessageDescriptor) proto.Message {
	t, err := protoregistry.GlobalTypes.FindMessageByName(d.FullName())
	if err != nil {
		panic(err) // cannot happen, because the generated code registers all its messages
	}
	return t.New().Interface()
}

// pack converts a *Request or *Response to the generated message that d describes.
func pack(d protoreflect.MessageDescriptor, r any) proto.Message {
	m := newMessage(d).ProtoReflect()
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		switch v := structField(r, f); {
		case f.Name() == "filter":
			m.Set(f, protoValue(pack(f.Message(), r)))
		case !v.IsValid() || v.IsZero():
		case f.IsList():
			for _, element := range v.Seq2() {
				m.Mutable(f).List().Append(protoValue(element.Interface()))
			}
		default:
			m.Set(f, protoValue(v.Interface()))
		}
	}
	return m.Interface()
}

func protoValue(v any) protoreflect.Value {
	switch v := v.(type) {
	case proto.Message:
		return protoreflect.ValueOfMessage(v.ProtoReflect())
	case protoreflect.Enum:
		return protoreflect.ValueOfEnum(v.Number())
	}
	return protoreflect.ValueOf(v)
}

// unpack copies the fields of the generated message m to r, which is a *Request or a *Response. It
// is the inverse of pack.
func unpack(m proto.Message, r any) {
	for f, value := range m.ProtoReflect().Range {
		switch v := structField(r, f); {
		case f.Name() == "filter":
			unpack(value.Message().Interface(), r)
		case !v.IsValid():
		case f.IsList():
			for i := range value.List().Len() {
				v.Set(reflect.Append(v, goValue(value.List().Get(i))))
			}
		default:
			v.Set(goValue(value).Convert(v.Type()))
		}
	}
}

func goValue(v protoreflect.Value) reflect.Value {
	if m, ok := v.Interface().(protoreflect.Message); ok {
		return reflect.ValueOf(m.Interface())
	}
	return reflect.ValueOf(v.Interface())
}
