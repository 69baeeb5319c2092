// Package storedtest pins the format of records that another version of muster reads: in the store, in files and on sockets.
//
// Each format has a golden record in the folder testdata/stored of its package. No flag updates these files. Add a new field by hand,
// and never change or remove one, because clusters have stored it.
package storedtest

import (
	"bytes"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// Read returns the content of the golden record testdata/stored/FILE.
func Read(t testing.TB, file string) []byte {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("testdata", "stored", file))
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// JSON checks the type T and its nested types against a golden record. Each field must have an explicit name, the record must set each
// field, and the decoded value must encode to the same text. Call it in the file stored_test.go, where test/structure looks for it.
func JSON[T any](t testing.TB, file string) {
	t.Helper()
	if err := checkJSON(Read(t, file), new(T)); err != nil {
		t.Errorf("testdata/stored/%s: %v", file, err)
	}
}

func checkJSON(golden []byte, value any) error {
	if err := json.Unmarshal(golden, value); err != nil {
		return err
	}
	var problems []error
	for _, f := range Fields(value) {
		if name, _, _ := strings.Cut(f.tag, ","); name == "" {
			problems = append(problems, fmt.Errorf("%s has no explicit name: give it a json tag", f.Name))
		}
		if !f.IsSet {
			problems = append(problems, fmt.Errorf("%s is not set: restore its stored name, or add it to the record if it is new", f.Name))
		}
	}
	got, err := json.Marshal(value)
	if err != nil {
		return err
	}
	if diff := cmp.Diff(lines(golden), lines(got)); diff != "" {
		problems = append(problems, fmt.Errorf("the format has changed (-stored +written):\n%s", diff))
	}
	return errors.Join(problems...)
}

// lines returns valid JSON with one value on each line.
func lines(data []byte) []string {
	var text bytes.Buffer
	_ = json.Indent(&text, bytes.TrimSpace(data), "", " ")
	return strings.Split(text.String(), "\n")
}

// Field describes an exported field of a struct type.
type Field struct {
	// Name includes the type, as in "report.Totals.Down".
	Name string
	// IsSet is true if the field is neither zero nor empty in at least one place.
	IsSet bool
	tag   string
}

// Fields returns the fields of all structs in value, each once. It leaves out those with the tag `json:"-"`.
func Fields(value any) []*Field {
	w := walker{byName: map[string]*Field{}}
	w.walk(reflect.ValueOf(value))
	return w.fields
}

type walker struct {
	fields []*Field
	byName map[string]*Field
}

// walk collects the fields in v, and reports whether v is set. A list or a map is only set if one of its elements is.
func (w *walker) walk(v reflect.Value) (isSet bool) {
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			w.walk(v.Elem())
		}
	case reflect.Slice, reflect.Array, reflect.Map:
		for _, element := range v.Seq2() {
			isSet = w.walk(element) || isSet
		}
		return isSet
	case reflect.Struct:
		if !v.Type().Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
			w.walkStruct(v)
		}
	}
	return !v.IsZero()
}

func (w *walker) walkStruct(v reflect.Value) {
	for field, value := range v.Fields() {
		tag := field.Tag.Get("json")
		switch {
		case tag == "-":
		case field.Anonymous && value.Kind() == reflect.Struct:
			w.walk(value)
		case field.IsExported():
			name := v.Type().String() + "." + field.Name
			if w.byName[name] == nil {
				w.byName[name] = &Field{Name: name, tag: tag}
				w.fields = append(w.fields, w.byName[name])
			}
			if w.walk(value) {
				w.byName[name].IsSet = true
			}
		}
	}
}
