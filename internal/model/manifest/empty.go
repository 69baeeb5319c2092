package manifest

import (
	"reflect"
	"slices"
	"strings"
)

// This file removes two kinds of meaningless content that tools write into manifests: empty values,
// and the fields that Kubernetes' API server adds to an object.

// dropEmpty removes the empty fields from the JSON value v. t is the Go type that describes v.
// After this, an empty field and an absent field look the same to the mapping functions.
//
// dropEmpty keeps an empty object, because "emptyDir: {}" and "selector: {}" have a meaning. It
// also keeps the items of a list, the values in a map of strings, unknown fields, and values of the
// wrong type.
func dropEmpty(v any, t reflect.Type) {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	drop := func(object JSON, name string, t reflect.Type) {
		if isEmptyValue(object[name], t) {
			delete(object, name)
		} else {
			dropEmpty(object[name], t)
		}
	}
	switch object, _ := v.(JSON); {
	case t.Kind() == reflect.Slice:
		list, _ := v.([]any)
		for _, item := range list {
			dropEmpty(item, t.Elem())
		}
	case t.Kind() == reflect.Map && t.Elem().Kind() == reflect.Struct:
		// This is a map of quantities, such as resources.limits.
		for name := range object {
			drop(object, name, t.Elem())
		}
	case t.Kind() == reflect.Struct:
		for _, f := range jsonFields(t) {
			if _, given := object[f.name]; given {
				drop(object, f.name, t.FieldByIndex(f.index).Type)
			}
		}
	}
}

// isEmptyValue reports whether the JSON value v is empty for a field of the type t. The value null
// is empty. "" is empty if the field accepts strings, and [] is empty if the field accepts lists.
// No value is empty for the type operand.
func isEmptyValue(v any, t reflect.Type) bool {
	if t == reflect.TypeFor[operand]() || t == reflect.TypeFor[[]operand]() {
		return false
	}
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if list, ok := v.([]any); ok {
		return len(list) == 0 && t.Kind() == reflect.Slice
	}
	if v == "" {
		return t.Kind() == reflect.String || reflect.PointerTo(t).Implements(unmarshaler)
	}
	return v == nil
}

// dropAdmitted removes the volume "kube-api-access-…" and its mounts from a pod, with a warning.
// Kubernetes adds this volume with an API token to every pod, so exported manifests contain it.
// muster gives pods no such token.
func (d *decoder) dropAdmitted(object JSON) {
	pod, _ := object["spec"].(JSON)
	volumes, _ := pod["volumes"].([]any)
	at := slices.IndexFunc(volumes, func(v any) bool {
		name, _ := Lookup(v, "name").(string)
		sources, _ := Lookup(v, "projected.sources").([]any)
		return strings.HasPrefix(name, "kube-api-access-") && len(sources) > 0 && Lookup(sources[0], "serviceAccountToken") != nil
	})
	if at < 0 {
		return
	}
	name := Lookup(volumes[at], "name").(string)
	d.warn("spec.volumes", "the volume "+name+" "+noAPI)
	remove := func(parent any, field string) {
		if list, ok := Lookup(parent, field).([]any); ok {
			parent.(JSON)[field] = slices.DeleteFunc(list, func(item any) bool { return Lookup(item, "name") == name })
		}
	}
	remove(pod, "volumes")
	for _, field := range []string{"initContainers", "containers"} {
		containers, _ := pod[field].([]any)
		for _, c := range containers {
			remove(c, "volumeMounts")
		}
	}
}
