package gateway

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/musterhq/muster/proto/httpapi"
)

// parameter is a field of a request that the query may set.
type parameter struct {
	field protoreflect.FieldDescriptor
	// parent is "filter." for a field of the request's filter, and otherwise empty.
	parent string
}

// queryParameters returns the fields of a route's request that come from neither the path nor the
// body.
func queryParameters(r httpapi.Route) []parameter {
	if r.Body == httpapi.WholeRequest {
		return nil
	}
	var parameters []parameter
	for _, field := range fieldsOf(r.RPC.Input()) {
		name := string(field.Name())
		switch {
		case name == r.Body || strings.Contains(r.Path, "{"+name+"}"):
		case name == "filter":
			for _, inner := range fieldsOf(field.Message()) {
				parameters = append(parameters, parameter{field: inner, parent: "filter."})
			}
		default:
			parameters = append(parameters, parameter{field: field})
		}
	}
	return parameters
}

func fieldsOf(message protoreflect.MessageDescriptor) []protoreflect.FieldDescriptor {
	fields := make([]protoreflect.FieldDescriptor, message.Fields().Len())
	for i := range fields {
		fields[i] = message.Fields().Get(i)
	}
	return fields
}

// hasName reports whether a query may use this name for the parameter. It accepts
// filter.labelSelector, filter.label_selector, labelSelector and label_selector.
func (p parameter) hasName(name string) bool {
	name = strings.TrimPrefix(name, p.parent)
	return name == p.field.JSONName() || name == string(p.field.Name())
}

// fullQuery checks a raw query, and returns it with the full names of fields and enum values, which
// grpc-gateway needs.
func (r *route) fullQuery(raw string) (url.Values, error) {
	given, err := url.ParseQuery(raw)
	if err != nil {
		return nil, invalid("query", err.Error())
	}
	full := url.Values{}
	for _, name := range slices.Sorted(maps.Keys(given)) {
		i := slices.IndexFunc(r.parameters, func(p parameter) bool { return p.hasName(name) })
		if i < 0 {
			return nil, invalid(name, "unknown field in the query: "+r.queryHint(name))
		}
		p := r.parameters[i]
		fullName := p.parent + string(p.field.Name())
		for _, text := range given[name] {
			if full.Has(fullName) && !p.field.IsList() {
				return nil, invalid(name, "the query has it more than once")
			}
			value, err := p.fullValue(text)
			if err != nil {
				return nil, invalid(name, err.Error())
			}
			full.Add(fullName, value)
		}
	}
	return full, nil
}

// queryHint says what to write in place of an unknown name.
func (r *route) queryHint(unknown string) string {
	var names []string
	for _, p := range r.parameters {
		names = append(names, p.field.JSONName())
	}
	switch {
	case unknown == "watch":
		return "a watch has its own path, such as " + httpapi.Root + "watch/probes"
	case len(names) == 0:
		return "this request takes its fields from the path and the body"
	default:
		return "want one of " + strings.Join(names, ", ")
	}
}

// fullValue checks the text of a value. For an enum, it returns the value's full name.
func (p parameter) fullValue(text string) (string, error) {
	if !utf8.ValidString(text) {
		return "", fmt.Errorf("%q: want UTF-8", text)
	}
	if enum := p.field.Enum(); enum != nil {
		return fullEnumName(enum.Values(), text)
	}
	if err := runtime.PopulateFieldFromPath(newMessage(p.field.ContainingMessage()), string(p.field.Name()), text); err != nil {
		return "", fmt.Errorf("%q: want %s", text, describeType(p.field))
	}
	return text, nil
}

// fullEnumName returns CHECK_VERDICT_DOWN for that name itself, and for "down" in any case.
func fullEnumName(values protoreflect.EnumValueDescriptors, text string) (string, error) {
	// The first value of each enum is PREFIX_UNSPECIFIED.
	prefix := strings.TrimSuffix(string(values.Get(0).Name()), "UNSPECIFIED")
	var known []string
	for i := range values.Len() {
		name := string(values.Get(i).Name())
		short := strings.TrimPrefix(name, prefix)
		if text == name || strings.EqualFold(text, short) {
			return name, nil
		}
		known = append(known, strings.ToLower(short))
	}
	return "", fmt.Errorf("%q: want one of %s", text, strings.Join(known[1:], ", "))
}
