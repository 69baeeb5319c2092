package gateway

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/musterhq/muster/proto/httpapi"
)

// maxBodyBytes limits the body of a request. A check with the most and the longest targets has
// about 1 MiB.
const maxBodyBytes = 2 << 20

// checkBody returns an error unless every part of a body has an effect. pathValues has the fields
// that the request's path sets.
// grpc-gateway would ignore a body where it expects none, text after the first JSON value, and a
// name that differs from the path.
func (r *route) checkBody(body []byte, pathValues map[string]string) error {
	isEmpty := len(bytes.TrimSpace(body)) == 0
	switch {
	case r.Body == "" && isEmpty:
		return nil
	case r.Body == "":
		return invalid("body", "this request has no body: put its fields into the query")
	}
	shape := r.RPC.Input()
	if r.Body != httpapi.WholeRequest {
		shape = shape.Fields().ByName(protoreflect.Name(r.Body)).Message()
	}
	message := newMessage(shape)
	if err := protojson.Unmarshal(body, message); err != nil {
		if field, problem := findBadField(shape, body); field != "" {
			return invalid(field, problem)
		}
		return invalid("body", fmt.Sprintf("want one %s as a JSON object: %v", shape.Name(), err))
	}
	for field, inPath := range pathValues {
		field = strings.TrimPrefix(field, r.Body+".")
		if inBody := stringAt(message.ProtoReflect(), field); inBody != "" && inBody != inPath {
			return invalid(field, fmt.Sprintf("the body has %q, but the path has %q", inBody, inPath))
		}
	}
	return nil
}

// findBadField returns the path of a field that makes a JSON object invalid for a message, and what
// is wrong with it. The errors of protojson have only a line and a column. The path is empty if no
// single field is at fault, as with a syntax error.
func findBadField(shape protoreflect.MessageDescriptor, object []byte) (path, problem string) {
	var members map[string]json.RawMessage
	if json.Unmarshal(object, &members) != nil {
		return "", ""
	}
	for _, name := range slices.Sorted(maps.Keys(members)) {
		field := shape.Fields().ByJSONName(name)
		if field == nil {
			field = shape.Fields().ByTextName(name)
		}
		if field == nil {
			return name, "unknown field: want one of " + strings.Join(jsonNames(shape), ", ")
		}
		alone := fmt.Appendf(nil, "{%q:%s}", name, members[name])
		if protojson.Unmarshal(alone, newMessage(shape)) == nil {
			continue
		}
		if inner, problem := findBadFieldBelow(field, members[name]); inner != "" {
			return name + inner, problem
		}
		return name, "want " + describeField(field)
	}
	return "", ""
}

// findBadFieldBelow is like findBadField for the value of a field. A path begins with "." or with
// an index, as in "[2].name".
func findBadFieldBelow(field protoreflect.FieldDescriptor, value []byte) (path, problem string) {
	hasObjects := field.Message() != nil && !field.IsMap() && field.Message().ParentFile().Package() != "google.protobuf"
	if !hasObjects {
		return "", ""
	}
	if !field.IsList() {
		if path, problem := findBadField(field.Message(), value); path != "" {
			return "." + path, problem
		}
		return "", ""
	}
	var items []json.RawMessage
	if json.Unmarshal(value, &items) != nil {
		return "", ""
	}
	for i, item := range items {
		if path, problem := findBadField(field.Message(), item); path != "" {
			return fmt.Sprintf("[%d].%s", i, path), problem
		}
	}
	return "", ""
}

func jsonNames(shape protoreflect.MessageDescriptor) []string {
	var names []string
	for _, field := range fieldsOf(shape) {
		names = append(names, field.JSONName())
	}
	return names
}

// describeField says which JSON value a field takes.
func describeField(field protoreflect.FieldDescriptor) string {
	switch {
	case field.IsMap():
		return "an object in which each value is " + describeType(field.MapValue())
	case field.IsList():
		return "a list in which each item is " + describeType(field)
	default:
		return describeType(field)
	}
}

// describeType says what a single value of a field looks like.
func describeType(field protoreflect.FieldDescriptor) string {
	switch field.Kind() {
	case protoreflect.StringKind:
		return "a string"
	case protoreflect.BytesKind:
		return "a string in base64"
	case protoreflect.BoolKind:
		return "true or false"
	case protoreflect.FloatKind, protoreflect.DoubleKind:
		return "a number"
	case protoreflect.EnumKind:
		var names []string
		for i := 1; i < field.Enum().Values().Len(); i++ {
			names = append(names, string(field.Enum().Values().Get(i).Name()))
		}
		return "one of " + strings.Join(names, ", ")
	case protoreflect.MessageKind:
		return describeMessage(field.Message())
	default:
		return "an integer (" + field.Kind().String() + ")"
	}
}

func describeMessage(shape protoreflect.MessageDescriptor) string {
	switch shape.FullName() {
	case "google.protobuf.Duration":
		return `a duration in seconds, such as "3600s"`
	case "google.protobuf.Timestamp":
		return `a time such as "2026-11-30T14:00:00Z"`
	default:
		return "a valid " + string(shape.Name()) + " object"
	}
}

// stringAt returns the string field with a path such as "meta.name".
func stringAt(message protoreflect.Message, path string) string {
	name, rest, isNested := strings.Cut(path, ".")
	value := message.Get(message.Descriptor().Fields().ByTextName(name))
	if isNested {
		return stringAt(value.Message(), rest)
	}
	return value.String()
}

// newMessage returns an empty message of a type of the API.
func newMessage(shape protoreflect.MessageDescriptor) proto.Message {
	messageType, err := protoregistry.GlobalTypes.FindMessageByName(shape.FullName())
	if err != nil {
		panic(err) // generated code registers each type together with its descriptor
	}
	return messageType.New().Interface()
}
