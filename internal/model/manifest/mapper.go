package manifest

import (
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"reflect"

	"github.com/musterhq/muster/internal/model/validation"
)

// JSON is a JSON object. Its values are of any type that encoding/json can marshal.
type JSON = map[string]any

// Mapper connects the fields of one JSON object in a manifest to the fields of a Go value.
//
// Each type has one mapping function, such as mapContainer, that names each field once. The
// function runs in three modes:
//   - Decoding copies from the JSON to the value. The JSON has already been checked against its
//     schema.
//   - Encoding copies from the value to the JSON. It must not modify the value.
//   - Listing records the supported fields and their types. It acts like decoding a manifest that
//     has all nested objects but no values.
type Mapper struct {
	*pass
	// object is nil if the manifest lacks this JSON object. During encoding, the first write of a
	// field creates the object.
	object JSON
	path   string // a path such as "spec.containers[0]", used in error messages
	parent *Mapper
	name   string // the key of this JSON object in its parent
}

// pass is the state that all Mappers of one manifest share.
type pass struct {
	decoder *decoder       // collects errors; nil when encoding
	listed  fieldTable     // collects the supported fields; nil when decoding or encoding
	types   fieldTypeTable // collects the types of the listed fields
	// validating is true if the decoded value is used only for validation. Mapping functions must
	// then keep unsupported list items, so that the indexes in error messages match the manifest.
	validating bool
	// quantities remembers how the manifest wrote its amounts, such as "67108864" instead of
	// "64Mi". Decoding fills the list, and encoding reads it. See spec.Meta.Quantities.
	quantities []string
}

// encode returns the JSON of v.
func encode[T any](v *T, mapping func(*Mapper, *T)) JSON {
	m := &Mapper{pass: &pass{}, object: JSON{}}
	mapping(m, v)
	return m.object
}

// Field maps the named JSON field to the variable that p points to. When encoding, it omits zero
// values, empty lists and empty maps. It reports whether it has decoded a value, so that the caller
// can convert or check that value.
func (m *Mapper) Field(name string, p any) (decoded bool) {
	switch {
	case m.listed != nil:
		m.listed.set(m.path, name, supported)
		m.types[join(m.path, name)] = reflect.TypeOf(p).Elem()
	case m.encoding():
		if v := reflect.ValueOf(p).Elem(); !isEmpty(v) {
			m.emit(JSON{name: v.Interface()})
		}
	case m.has(name):
		text, err := json.Marshal(m.object[name])
		if err == nil {
			err = json.Unmarshal(text, p)
		}
		if err != nil {
			m.fail(name, validation.Invalid, nil, err.Error())
		}
		return err == nil
	}
	return false
}

// Object returns the Mapper of a nested object. When encoding, the object is omitted if it stays
// empty.
func (m *Mapper) Object(name string) *Mapper {
	object, _ := m.object[name].(JSON)
	return &Mapper{pass: m.pass, object: object, path: join(m.path, name), parent: m, name: name}
}

// Optional maps a nested object to a pointer, which is nil if the object is absent.
func Optional[T any](m *Mapper, name string, p **T, mapping func(*Mapper, *T)) {
	if child := m.objectIf(name, *p != nil); child != nil {
		if !m.encoding() {
			*p = new(T)
		}
		mapping(child, *p)
	}
}

// List maps a list of objects to a slice.
func List[T any](m *Mapper, name string, p *[]T, mapping func(*Mapper, *T)) {
	switch items, _ := m.object[name].([]any); {
	case m.listed != nil:
		m.types[join(m.path, name)] = objectList
		mapping(m.Object(name), new(T))
	case m.encoding():
		m.Field(name, new(each(*p, func(v *T) JSON {
			item := &Mapper{pass: m.pass, object: JSON{}}
			mapping(item, v)
			return item.object
		})))
	case len(items) > 0:
		*p = make([]T, len(items))
		for i, item := range items {
			object, _ := item.(JSON)
			mapping(&Mapper{pass: m.pass, object: object, path: fmt.Sprintf("%s[%d]", join(m.path, name), i)}, &(*p)[i])
		}
	}
}

// objectIf returns the Mapper of a nested object, or nil if the object is absent. If the parameter
// create is true during encoding, objectIf first adds an empty object.
func (m *Mapper) objectIf(name string, create bool) *Mapper {
	if create {
		m.emit(JSON{name: JSON{}})
	}
	if m.object[name] == nil && m.listed == nil {
		return nil
	}
	return m.Object(name)
}

// oneOf maps mutually exclusive fields, such as the sources of a volume. When decoding, it yields
// the first of these fields that is present in the manifest. When encoding, it yields the field
// that the parameter "selected" names. When listing the supported fields, it yields all of the
// fields.
func (m *Mapper) oneOf(selected string, names ...string) iter.Seq2[string, *Mapper] {
	return func(yield func(string, *Mapper) bool) {
		for _, name := range names {
			if child := m.objectIf(name, name == selected); child != nil && (!yield(name, child) || m.listed == nil) {
				return
			}
		}
	}
}

// Ignore declares fields that are safe to drop with a warning. The argument is a list of paths,
// separated by spaces.
func (m *Mapper) Ignore(names string) {
	if m.listed != nil {
		m.listed.set(m.path, names, ignored)
	}
}

// emit adds fields to the JSON output, unless they are already set. It does nothing when decoding.
// To output a field even if its value is zero, call Mapper.Field and then emit.
func (m *Mapper) emit(fields JSON) {
	if !m.encoding() {
		return
	}
	if m.object == nil {
		m.parent.emit(JSON{m.name: JSON{}})
		m.object = m.parent.object[m.name].(JSON)
	}
	for name, value := range fields {
		if m.object[name] == nil {
			m.object[name] = value
		}
	}
}

func (m *Mapper) encoding() bool { return m.decoder == nil }

// has reports whether the manifest that is being decoded sets the field to a value other than null.
// It returns false during encoding.
func (m *Mapper) has(name string) bool { return !m.encoding() && m.object[name] != nil }

// count returns how many of the named fields are set in the manifest.
func (m *Mapper) count(names ...string) (n int) {
	for _, name := range names {
		if m.has(name) {
			n++
		}
	}
	return n
}

// fail reports an error in a field, or in the whole object if name is empty. It does nothing when
// encoding.
func (m *Mapper) fail(name string, kind validation.ErrorKind, value any, message string) {
	if !m.encoding() {
		m.decoder.add(join(m.path, name), kind, value, message)
	}
}

// WithOptional copies the non-empty fields of the second object into the first object, and returns
// the first object.
func WithOptional(object, optional JSON) JSON {
	maps.Copy(object, nonEmpty(optional))
	return object
}

// nonEmpty removes zero values, empty lists and empty maps from the given object, and returns the
// same object.
func nonEmpty(object JSON) JSON {
	maps.DeleteFunc(object, func(_ string, v any) bool { return v == nil || isEmpty(reflect.ValueOf(v)) })
	return object
}

func each[T any](items []T, convert func(*T) JSON) (out []JSON) {
	for i := range items {
		out = append(out, convert(&items[i]))
	}
	return out
}
