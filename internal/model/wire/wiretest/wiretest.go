// Package wiretest builds the messages that a newer version of muster might send.
package wiretest

import (
	"iter"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Unknown is a number that no enum declares.
const Unknown = 99

// WithUnknownEnum yields one copy of base for each enum field that base can have, also in nested
// messages. In that copy, the field has the value Unknown. The key is the field's path, such as
// "attempt.reason". Missing parent messages are created, and their other enums get the first value.
// Of a list, the first element is changed. Maps are left out.
func WithUnknownEnum[M proto.Message](base M) iter.Seq2[string, M] {
	return func(yield func(string, M) bool) {
		for _, path := range enumPaths(base.ProtoReflect().Descriptor(), nil) {
			changed := proto.CloneOf(base)
			setUnknown(changed.ProtoReflect(), path)
			var names []string
			for _, field := range path {
				names = append(names, field.TextName())
			}
			if !yield(strings.Join(names, "."), changed) {
				return
			}
		}
	}
}

type fieldPath = []protoreflect.FieldDescriptor

func enumPaths(message protoreflect.MessageDescriptor, parents fieldPath) (paths []fieldPath) {
	for i := range message.Fields().Len() {
		field := message.Fields().Get(i)
		path := append(slices.Clone(parents), field)
		switch {
		case field.IsMap() || slices.Contains(parents, field):
		case field.Enum() != nil:
			paths = append(paths, path)
		case field.Message() != nil:
			paths = append(paths, enumPaths(field.Message(), path)...)
		}
	}
	return paths
}

func setUnknown(m protoreflect.Message, path fieldPath) {
	last := len(path) - 1
	for _, field := range path[:last] {
		m = child(m, field)
	}
	if field := path[last]; field.IsList() {
		m.Mutable(field).List().Append(protoreflect.ValueOfEnum(Unknown))
	} else {
		m.Set(field, protoreflect.ValueOfEnum(Unknown))
	}
}

// child returns the message in a field, or the first message of a list. It creates the message if
// necessary.
func child(m protoreflect.Message, field protoreflect.FieldDescriptor) protoreflect.Message {
	switch {
	case field.IsList() && m.Has(field):
		return m.Mutable(field).List().Get(0).Message()
	case field.IsList():
		return withFirstValues(m.Mutable(field).List().AppendMutable().Message())
	case m.Has(field):
		return m.Mutable(field).Message()
	}
	return withFirstValues(m.Mutable(field).Message())
}

func withFirstValues(m protoreflect.Message) protoreflect.Message {
	for i := range m.Descriptor().Fields().Len() {
		if field := m.Descriptor().Fields().Get(i); field.Enum() != nil && !field.IsList() {
			m.Set(field, protoreflect.ValueOfEnum(1))
		}
	}
	return m
}
