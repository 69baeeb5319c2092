package manifest

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"

	kjson "sigs.k8s.io/json"

	"github.com/musterhq/muster/internal/model/validation"
)

// unmarshalStrict unmarshals the JSON text j into target. v must be the parsed form of j. Each
// unknown field or wrong type is recorded as an error. The result is false if target could not be
// filled.
func (d *decoder) unmarshalStrict(j []byte, v map[string]any, target any) bool {
	before := *d.counts
	if !d.checkType("", v, reflect.TypeOf(target).Elem()) {
		return false
	}
	strict, err := kjson.UnmarshalStrict(j, target)
	if err != nil {
		d.add("", validation.Invalid, nil, err.Error())
		return false
	}
	// The messages of checkType are clearer than those of the JSON decoder. Report the decoder's
	// errors only if checkType found no error.
	if *d.counts == before {
		for _, err := range strict {
			d.add("", validation.Invalid, nil, err.Error())
		}
	}
	return true
}

var unmarshaler = reflect.TypeFor[json.Unmarshaler]()

// quantityPattern limits the number of digits in a quantity and in its exponent. Without this
// limit, parsing a quantity could take very long.
var quantityPattern = regexp.MustCompile(`^[+-]?[0-9.]{1,40}([numkMGTPE]|[KMGTPE]i|[eE][+-]?[0-9]{1,2})?$`)

// aNumber and aString are the JSON types for which checkType has special messages.
const aNumber, aString = "a number", "a string"

// checkType records an error for each part of the JSON value v that does not match type t. It
// returns false if unmarshaling would fail.
func (d *decoder) checkType(path string, v any, t reflect.Type) bool {
	if v == nil {
		return true
	}
	if t.Kind() == reflect.Pointer {
		return d.checkType(path, v, t.Elem())
	}
	wrong := func(want string) bool {
		value, is := describe(v)
		message := "must be " + want
		if is != aNumber || want == aString {
			message += ", not " + is
		}
		if want == aString && value != nil {
			message += ": put it in quotes"
		}
		if _, isObject := v.(JSON); isObject && strings.HasSuffix(path, ".body") {
			message += ": put the JSON in single quotes"
		}
		d.add(path, validation.Invalid, value, message)
		return false
	}
	if reflect.PointerTo(t).Implements(unmarshaler) {
		j, err := json.Marshal(v)
		if err == nil && t.Name() == "Quantity" && !quantityPattern.MatchString(strings.Trim(string(j), `"`)) {
			err = errors.New("no quantity")
		}
		if err == nil {
			err = json.Unmarshal(j, reflect.New(t).Interface())
		}
		if err != nil {
			value, _ := describe(v)
			d.add(path, validation.Invalid, value, unmarshalError(t, err))
		}
		return err == nil
	}
	ok := true
	switch t.Kind() {
	case reflect.Struct:
		object, is := v.(map[string]any)
		if !is {
			return wrong("an object")
		}
		known := fieldTypes(t)
		for _, name := range slices.Sorted(maps.Keys(object)) {
			if f, has := known[name]; has {
				ok = d.checkType(join(path, name), object[name], f) && ok
			} else {
				d.reportUnknown(join(path, name), name, known)
			}
		}
	case reflect.Map:
		object, is := v.(map[string]any)
		if !is {
			return wrong("an object")
		}
		for _, key := range slices.Sorted(maps.Keys(object)) {
			ok = d.checkType(path+"["+key+"]", object[key], t.Elem()) && ok
		}
	case reflect.Slice:
		if t.Elem().Kind() == reflect.Uint8 {
			return d.checkBase64(path, v)
		}
		list, is := v.([]any)
		if !is {
			return wrong("a list")
		}
		for i := range list {
			ok = d.checkType(fmt.Sprintf("%s[%d]", path, i), list[i], t.Elem()) && ok
		}
	case reflect.String:
		if _, is := v.(string); !is {
			return wrong(aString)
		}
	case reflect.Bool:
		if _, is := v.(bool); !is {
			return wrong("a boolean")
		}
	case reflect.Int, reflect.Int32, reflect.Int64:
		n, is := v.(int64)
		if !is {
			return wrong("a whole number")
		}
		if t.Kind() == reflect.Int32 && (n < math.MinInt32 || n > math.MaxInt32) {
			return wrong("within 32 bits")
		}
	case reflect.Float64:
		_, isWhole := v.(int64)
		_, isFraction := v.(float64)
		if !isWhole && !isFraction {
			return wrong("a number, without quotes or a unit")
		}
	}
	return ok
}

// checkBase64 reports whether v is a base64 string, and records an error if it is not. The error
// omits the value, which may be secret.
func (d *decoder) checkBase64(path string, v any) bool {
	text, is := v.(string)
	if is {
		_, err := base64.StdEncoding.DecodeString(text)
		is = err == nil
	}
	if !is {
		d.add(path, validation.Invalid, nil, "must be base64; plain text goes into stringData")
	}
	return is
}

// unmarshalError converts an error from the UnmarshalJSON method of type t to a readable message.
func unmarshalError(t reflect.Type, err error) string {
	switch t.Name() {
	case "Quantity":
		return "must be a quantity such as 500m or 64Mi"
	case "IntOrString":
		return "must be a number within 32 bits or a name"
	case "Time", "MicroTime":
		return "must be a time such as 2006-01-02T15:04:05Z"
	}
	return err.Error()
}

// describe returns the value to show in an error message, and the name of the value's JSON type.
// For objects and lists, the returned value is nil.
func describe(v any) (value any, typeName string) {
	switch v := v.(type) {
	case map[string]any:
		return nil, "an object"
	case []any:
		return nil, "a list"
	case bool:
		return v, "a boolean"
	case string:
		return v, aString
	}
	return v, aNumber
}

func join(path, name string) string {
	if path == "" || name == "" {
		return path + name
	}
	return path + "." + name
}

// fieldTypes returns the types of a struct's fields by JSON name.
func fieldTypes(t reflect.Type) map[string]reflect.Type {
	fields := map[string]reflect.Type{}
	for _, f := range jsonFields(t) {
		fields[f.name] = t.FieldByIndex(f.index).Type
	}
	return fields
}

type field struct {
	name  string
	index []int
}

// jsonFieldCache caches the result of jsonFields for each type.
var jsonFieldCache sync.Map

// jsonFields returns the fields of a struct with their JSON names. It includes the fields of
// inlined structs.
func jsonFields(t reflect.Type) (fields []field) {
	if cached, ok := jsonFieldCache.Load(t); ok {
		return cached.([]field)
	}
	for f := range t.Fields() {
		switch name, _, _ := strings.Cut(f.Tag.Get("json"), ","); {
		case name == "-" || !f.IsExported():
		case name == "" && f.Anonymous && f.Type.Kind() == reflect.Struct:
			for _, inner := range jsonFields(f.Type) {
				fields = append(fields, field{inner.name, slices.Concat(f.Index, inner.index)})
			}
		default:
			fields = append(fields, field{name, f.Index})
		}
	}
	jsonFieldCache.Store(t, fields)
	return fields
}

func (d *decoder) reportUnknown(path, name string, known map[string]reflect.Type) {
	message := "unknown field"
	if d.full() {
		known = nil // the error limit has been reached, so a suggestion would not be shown
	}
	if near := closestName(name, slices.Sorted(maps.Keys(known))); near != "" {
		message += fmt.Sprintf("; did you mean %s?", near)
	}
	d.add(path, validation.Invalid, nil, message)
}

// closestName returns the known name that the user probably meant, or "" if none is similar.
func closestName(name string, known []string) string {
	best := ""
	threshold := max(2, len(name)/3) + 1
	for _, k := range known {
		if strings.EqualFold(k, name) {
			return k
		}
		n := validation.EditDistance(strings.ToLower(name), strings.ToLower(k))
		if len(name) >= 3 && strings.HasPrefix(strings.ToLower(k), strings.ToLower(name)) {
			// The user wrote only the start of a known name. Count that as one typo, even if many
			// letters are missing.
			n = min(n, 1)
		}
		if len(name) >= 5 && strings.HasSuffix(strings.ToLower(k), strings.ToLower(name)) {
			// The user wrote only the end of a known name, such as "headers" for "httpHeaders".
			// Count that as at most two typos.
			n = min(n, 2)
		}
		if n < threshold && n < min(len(k), len(name)) {
			best, threshold = k, n
		}
	}
	return best
}
