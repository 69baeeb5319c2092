package manifest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strings"

	yamlv3 "go.yaml.in/yaml/v3"

	"github.com/musterhq/muster/internal/model/validation"
)

// Kubernetes' parser decides the type of a scalar without looking at its field. So "off" becomes
// false, 010 becomes 8, and 1.10 becomes 1.1. Kubernetes' kinds must be read in that way, but
// muster's own kinds need not. This file reads them in two steps:
//
//  1. The parser keeps the spelling of each key, and of each scalar that is not a string.
//  2. decoder.interpret decides by the type of the field what the spelling means. It refuses a
//     spelling that has two plausible meanings.

// ownAPIVersion is the apiVersion of the kinds that Kubernetes lacks.
const ownAPIVersion = "muster.dev/v1"

// unquoted is a scalar that Kubernetes' parser does not read as a string.
type unquoted struct {
	text string
	// value is nil, a bool, an int64 or a float64.
	value any
}

func (u unquoted) String() string { return u.text }

// unknownTag is a scalar with a YAML tag that has no meaning for muster, such as "!secret".
// Kubernetes' parser drops such a tag.
type unknownTag string

// asWritten is the reading that keeps the spelling.
var asWritten = reading{key: func(n *yamlv3.Node) (string, error) { return n.Value, nil }, value: writtenValue}

var scalarTags = []string{"!!str", "!!int", "!!float", "!!bool", "!!null", "!!timestamp", "!!binary", "!!merge"}

func writtenValue(n *yamlv3.Node) (any, error) {
	if !slices.Contains(scalarTags, n.Tag) {
		return unknownTag(n.Tag), nil
	}
	value, err := kubernetesValue(n)
	if text, isString := value.(string); isString {
		return text, err
	}
	return unquoted{text: n.Value, value: value}, err
}

// parseOwnYAML returns the value of a document that checkYAML has accepted. The objects of muster's
// own kinds keep their spelling. The result is nil if the document can't have such an object.
func parseOwnYAML(doc []byte) (any, error) {
	if !bytes.Contains(doc, []byte(ownAPIVersion)) {
		return nil, nil
	}
	written, err := asWritten.read(doc)
	switch {
	case err != nil:
		return nil, err
	case isOwnObject(written):
		return written, nil
	case Lookup(written, "items") == nil:
		return nil, nil
	}
	list, err := asKubernetes.read(doc)
	if err != nil {
		return nil, err
	}
	copyOwnItems(list, written)
	return list, nil
}

// keepJSONSpelling returns v, which is the value of the valid JSON text doc. In the objects of
// muster's own kinds, each number becomes a json.Number.
func keepJSONSpelling(v any, doc []byte) (any, error) {
	numbers := json.NewDecoder(bytes.NewReader(doc))
	numbers.UseNumber()
	var written any
	if err := numbers.Decode(&written); err != nil {
		return nil, err
	}
	if isOwnObject(written) {
		return written, nil
	}
	copyOwnItems(v, written)
	return v, nil
}

// isOwnObject reports whether a document is one object of muster's own kinds, and not a list.
func isOwnObject(doc any) bool {
	return Lookup(doc, "apiVersion") == ownAPIVersion && Lookup(doc, "items") == nil
}

// copyOwnItems replaces the items of muster's own kinds in a list. The parameter written is another
// reading of the same document.
func copyOwnItems(list, written any) {
	items, _ := Lookup(list, "items").([]any)
	writtenItems, _ := Lookup(written, "items").([]any)
	for i, item := range writtenItems[:min(len(items), len(writtenItems))] {
		version := Lookup(item, "apiVersion")
		// The items of a typed list, such as a CheckList, may omit the version.
		if version == nil {
			version = Lookup(written, "apiVersion")
		}
		if version == ownAPIVersion {
			items[i] = item
		}
	}
}

// interpret returns v as plain JSON, and records an error for each unclear spelling. It changes the
// maps and lists of v in place. t is the type of the field at path. Wrong types and unknown fields
// are left to checkType.
func (d *decoder) interpret(path string, v any, t reflect.Type) any {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	switch v := v.(type) {
	case JSON:
		for _, name := range slices.Sorted(maps.Keys(v)) {
			if t.Kind() == reflect.Map {
				v[name] = d.interpretItem(path+"["+name+"]", v[name], t.Elem())
			} else {
				v[name] = d.interpret(join(path, name), v[name], typeOfField(t, name))
			}
		}
	case []any:
		itemType := reflect.TypeFor[any]()
		if t.Kind() == reflect.Slice {
			itemType = t.Elem()
		}
		for i := range v {
			v[i] = d.interpretItem(fmt.Sprintf("%s[%d]", path, i), v[i], itemType)
		}
	case json.Number:
		return d.interpretScalar(path, unquoted{text: v.String(), value: valueOfNumber(v)}, t)
	case unquoted:
		return d.interpretScalar(path, v, t)
	case unknownTag:
		d.add(path, validation.Invalid, nil, `YAML reads a word that begins with "!" as a tag, and drops it: put the text in quotes`)
		return ""
	}
	return v
}

// typeOfField returns the type of a struct's field by its JSON name. It returns the type any if
// there is no such field.
func typeOfField(t reflect.Type, name string) reflect.Type {
	if t.Kind() == reflect.Struct {
		for _, f := range jsonFields(t) {
			if f.name == name {
				return t.FieldByIndex(f.index).Type
			}
		}
	}
	return reflect.TypeFor[any]()
}

func valueOfNumber(n json.Number) any {
	if whole, err := n.Int64(); err == nil {
		return whole
	}
	value, _ := n.Float64() // parse has already read the number as a float64
	return normalizeNumber(value)
}

// interpretItem is like interpret, for an item of a list or a value of a map. A field that is null
// is absent, but an item can't be absent. Among strings, it would become the empty text.
func (d *decoder) interpretItem(path string, v any, t reflect.Type) any {
	scalar, isUnquoted := v.(unquoted)
	isYAMLNull := isUnquoted && scalar.value == nil
	isNull := v == nil || isYAMLNull
	if isNull && t.Kind() == reflect.String {
		d.add(path, validation.Invalid, nil, "must be a string, not null: put it in quotes")
		return nil
	}
	return d.interpret(path, v, t)
}

// leadingZero matches a whole number that is octal in YAML 1.1, and decimal in YAML 1.2.
var leadingZero = regexp.MustCompile(`^[-+]?0[0-9_]+$`)

func (d *decoder) interpretScalar(path string, s unquoted, t reflect.Type) any {
	number, _ := s.value.(float64)
	isNumber := t.Kind() == reflect.Int32 || t.Kind() == reflect.Int64 || t.Kind() == reflect.Float64
	switch {
	case t == reflect.TypeFor[operand]():
		return d.interpretOperand(path, s)
	case math.IsInf(number, 0) || math.IsNaN(number):
		d.add(path, validation.Invalid, s.text, "YAML reads this as a number that JSON lacks: put a text in quotes")
		return nil
	case isNumber && leadingZero.MatchString(s.text):
		d.add(path, validation.Invalid, s.text, "YAML may read this number as octal: remove the leading zero")
	case s.value == nil && mayBeText(s.text, t):
		d.add(path, validation.Invalid, s.text, "YAML reads this as no value: put it in quotes, or remove the field")
	}
	return s.value
}

// mayBeText reports whether a spelling of null may be meant as a text in a field of the type t.
// Tools write an absent field only as "null", as "~" or as nothing.
func mayBeText(null string, t reflect.Type) bool {
	if t == reflect.TypeFor[headerText]() {
		return null != ""
	}
	return t.Kind() == reflect.String && strings.HasPrefix(null, "N")
}

// decimal matches the numbers that package jsonassert compares by their value.
var decimal = regexp.MustCompile(`^[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?$`)

// interpretOperand returns the text that the user wrote. The assertion compares a string with that
// text, and any other JSON value with the text's value as JSON. So it refuses a text that YAML
// gives a value and JSON does not, such as "True" or "0x1F".
func (d *decoder) interpretOperand(path string, s unquoted) string {
	_, isBool := s.value.(bool)
	isBoolKeyword := strings.EqualFold(s.text, "true") || strings.EqualFold(s.text, "false")
	refuse := func(alternative string) {
		d.add(path, validation.Invalid, s.text, "put it in quotes to compare a text, or write "+alternative)
	}
	switch {
	case s.text == "true" || s.text == "false" || s.text == "null" || decimal.MatchString(s.text):
	case s.value == nil:
		refuse("null")
	case isBoolKeyword:
		refuse(strings.ToLower(s.text))
	case isBool:
		// A word such as "off" is a boolean only in YAML 1.1.
		d.warn(path, fmt.Sprintf("%s is compared as a text: put it in quotes, or write %v for the boolean", s.text, s.value))
	default:
		refuse("a decimal number")
	}
	return s.text
}
