package manifest

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// fieldTypeTable maps the path of a field, such as "spec.targets", to the field's Go type. As in a
// fieldTable, the paths have no list indexes. A field that is a nested object has no entry.
type fieldTypeTable map[string]reflect.Type

// objectList marks a list of objects in a fieldTypeTable.
var objectList = reflect.TypeFor[[]struct{}]()

// list runs the form's mapping function without a manifest, only to record the supported fields and
// their types. The result has them in pass.listed and pass.types.
func (f *Form) list() *pass {
	p := &pass{
		decoder: discardErrors(),
		listed:  fieldTable{"apiVersion": supported, "kind": supported},
		types: fieldTypeTable{
			"apiVersion": reflect.TypeFor[string](),
			"kind":       reflect.TypeFor[string](),
			"metadata":   reflect.TypeFor[metav1.ObjectMeta](),
		},
	}
	f.read(nil, p)
	return p
}

// schema builds a struct type that has the supported fields of one JSON object in the manifest.
// prefix is the path of that object, followed by a dot. It is "" for the whole manifest.
func (p *pass) schema(prefix string) reflect.Type {
	var fields []reflect.StructField
	for _, path := range slices.Sorted(maps.Keys(p.listed)) {
		name, isInside := strings.CutPrefix(path, prefix)
		if !isInside || strings.Contains(name, ".") {
			continue
		}
		fields = append(fields, reflect.StructField{
			Name: fmt.Sprint("Field", len(fields)),
			Type: p.typeAt(path),
			Tag:  reflect.StructTag(fmt.Sprintf("json:%q", name)),
		})
	}
	return reflect.StructOf(fields)
}

func (p *pass) typeAt(path string) reflect.Type {
	switch {
	case p.listed[path] == ignored:
		return reflect.TypeFor[any]()
	case p.types[path] == objectList:
		return reflect.SliceOf(p.schema(path + "."))
	case p.types[path] == nil:
		return p.schema(path + ".")
	}
	return p.types[path]
}
