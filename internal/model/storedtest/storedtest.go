// Package storedtest pins the format of records that another version of muster reads: in the store,
// in files and on sockets.
//
// Each format has a golden record in the folder testdata/stored of its package. No flag updates
// these files. Add a new field by hand, and never change or remove one, because clusters have
// stored it.
package storedtest

import (
	"bytes"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// Path returns the path of a golden record, relative to its package.
func Path(file string) string { return filepath.Join("testdata", "stored", file) }

// Read returns the content of a golden record.
func Read(t testing.TB, file string) []byte {
	t.Helper()
	data, err := os.ReadFile(Path(file))
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// Equal compares what this build writes with a golden record. If the record does not exist, Equal
// creates it and fails.
func Equal(t testing.TB, file string, written []byte) {
	t.Helper()
	if _, err := os.Stat(Path(file)); errors.Is(err, fs.ErrNotExist) {
		t.Errorf("%s is new: review and commit it", Path(file))
		if err := os.WriteFile(Path(file), written, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if diff := cmp.Diff(Read(t, file), written); diff != "" {
		t.Errorf("%s: the format has changed (-stored +written):\n%s", Path(file), diff)
	}
}

// Complete checks that value sets each exported field of its structs at least once. notStored names
// the exceptions, as in "spec.Secret.Unreadable".
func Complete(t testing.TB, value any, notStored ...string) {
	t.Helper()
	for _, f := range fieldsOf(value) {
		if !f.isSet && !slices.Contains(notStored, f.name) {
			t.Errorf("%s is set in no golden record", f.name)
		}
	}
}

// JSON checks the type T and its nested types against a golden record. Each field must have an
// explicit name, the record must set each field, and the decoded value must encode to the same
// text. Call it in the file stored_test.go, where test/structure looks for it.
func JSON[T any](t testing.TB, file string) {
	t.Helper()
	if err := checkJSON(Read(t, file), new(T)); err != nil {
		t.Errorf("%s: %v", Path(file), err)
	}
}

func checkJSON(golden []byte, value any) error {
	if err := json.Unmarshal(golden, value); err != nil {
		return err
	}
	var problems []error
	for _, f := range fieldsOf(value) {
		if name, _, _ := strings.Cut(f.tag, ","); name == "" {
			problems = append(problems, fmt.Errorf("%s has no explicit name: give it a json tag", f.name))
		}
		if !f.isSet {
			problems = append(problems, fmt.Errorf("%s is not set: restore its stored name, or add it to the record if it is new", f.name))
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

// fieldUse describes an exported field of a struct type.
type fieldUse struct {
	// name includes the type, as in "report.Totals.Down".
	name string
	// isSet is true if the field is neither zero nor empty in at least one place.
	isSet bool
	tag   string
}

// fieldsOf returns the fields of all structs in value, each once. It leaves out those with the tag
// `json:"-"`.
func fieldsOf(value any) []*fieldUse {
	w := walker{byName: map[string]*fieldUse{}}
	w.walk(reflect.ValueOf(value))
	return w.fields
}

type walker struct {
	fields []*fieldUse
	byName map[string]*fieldUse
}

// walk collects the fields in v, and reports whether v is set. A list or a map is only set if one
// of its elements is.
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
				w.byName[name] = &fieldUse{name: name, tag: tag}
				w.fields = append(w.fields, w.byName[name])
			}
			if w.walk(value) {
				w.byName[name].isSet = true
			}
		}
	}
}
