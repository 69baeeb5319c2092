package placement

import (
	"fmt"
	"reflect"
	"testing"
)

// fill sets every field of v to a non-zero value, including slices, maps and pointers.
func fill(v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	case reflect.Struct:
		for _, field := range v.Fields() {
			fill(field)
		}
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case reflect.Map:
		v.Set(reflect.ValueOf(map[string]string{"key": "value"}))
	case reflect.String:
		v.SetString("text")
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Uint8, reflect.Uint16, reflect.Uint64:
		v.SetUint(1)
	default:
		v.SetInt(1)
	}
}

// vary changes each field of v in turn, calls the callback, and restores the field.
func vary(path string, v reflect.Value, look func(path string)) {
	was := reflect.New(v.Type()).Elem()
	was.Set(v)
	change := func(to reflect.Value) {
		v.Set(to)
		look(path)
		v.Set(was)
	}
	switch v.Kind() {
	case reflect.Pointer:
		change(reflect.Zero(v.Type()))
		vary(path, v.Elem(), look)
	case reflect.Struct:
		for i := range v.NumField() {
			vary(path+"."+v.Type().Field(i).Name, v.Field(i), look)
		}
	case reflect.Slice:
		change(reflect.Zero(v.Type()))
		change(reflect.Append(v, v.Index(0)))
		vary(path+"[0]", v.Index(0), look)
	case reflect.Map:
		change(reflect.Zero(v.Type()))
		change(reflect.ValueOf(map[string]string{"key": "other"}))
		change(reflect.ValueOf(map[string]string{"keyvalue": ""}))
	case reflect.String:
		change(reflect.ValueOf("texts").Convert(v.Type()))
	case reflect.Bool:
		change(reflect.ValueOf(false))
	default:
		change(reflect.ValueOf(2).Convert(v.Type()))
	}
}

func TestShapeCoversAllRelevantFields(t *testing.T) {
	var p Pod
	fill(reflect.ValueOf(&p).Elem())
	var w keyWriter
	w.shape(&p, true)
	same := string(w.b)
	// keyWriter.shape deliberately leaves these fields out of the key.
	free := map[string]bool{".Name.Name": true, ".ExcludeNode": true, ".Tolerations[0].Seconds": true}
	seen, last := 0, ""
	vary("", reflect.ValueOf(&p).Elem(), func(path string) {
		if last != path {
			seen++
		}
		last = path
		w.shape(&p, true)
		if (string(w.b) == same) != free[path] {
			t.Errorf("%s changed: same shape %v", path, string(w.b) == same)
		}
	})
	if seen < 60 {
		t.Error("the walk saw ", fmt.Sprint(seen), " fields")
	}
	p.Labels["key"] = "other"
	w.shape(&p, false)
	if string(w.b) == same {
		t.Error("the shape is the same with and without labels")
	}
	asked := string(w.b)
	p.Labels["key"] = "value"
	w.shape(&p, false)
	if string(w.b) != asked {
		t.Error("labels affect the shape although there are no inter-pod rules")
	}
}
