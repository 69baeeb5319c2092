package manifest

import (
	"encoding/json"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/spec"
)

// fieldSupport is what becomes of a field.
type fieldSupport uint8

const (
	// supported fields reach the object.
	supported fieldSupport = iota + 1
	// ignored fields are left out with a warning.
	ignored
	// nested are structs that are looked into, field by field.
	nested
)

// fieldTable says what becomes of fields, by their paths without indices and keys.
type fieldTable map[string]fieldSupport

var listFields = fieldTable{"apiVersion": supported, "kind": supported, "items": supported, "metadata": ignored}

// set gives fields their use, and makes what they are in parts.
func (f fieldTable) set(at, names string, u fieldSupport) {
	for name := range strings.FieldsSeq(names) {
		path := join(at, name)
		f[path] = u
		for i := strings.LastIndexByte(path, '.'); i > 0; i = strings.LastIndexByte(path, '.') {
			path = path[:i]
			f[path] = nested
		}
	}
}

// acceptedValues lists the values, as JSON, with which an unsupported field asks for nothing that muster lacks: mostly Kubernetes' default.
// Keys are the last names of a path. For a list, the values are those of its items. A false, 0 or "" that Kubernetes can't tell from a
// missing field needs no entry.
var acceptedValues = map[string][]string{
	"spec.hostUsers":           {`true`},
	"spec.hostnameOverride":    {`""`},
	"spec.os":                  {`{"name":"linux"}`},
	"spec.priority":            {`0`},
	"spec.resources":           {`{}`},
	"spec.runtimeClassName":    {`""`},
	"spec.setHostnameAsFQDN":   {`false`},
	"emptyDir.mode":            {`511`},
	"ports.hostIP":             {`"0.0.0.0"`},
	"mountPropagation":         {`"None"`},
	"recursiveReadOnly":        {`"Disabled"`, `"IfPossible"`},
	"appArmorProfile":          {`{"type":"Unconfined"}`},
	"fsGroupChangePolicy":      {`"Always"`, `"OnRootMismatch"`}, // they differ only for persistent volumes
	"privileged":               {`false`},
	"procMount":                {`"Default"`},
	"seLinuxChangePolicy":      {`"MountOption"`, `"Recursive"`}, // they differ only with seLinuxOptions
	"seLinuxOptions":           {`{}`},
	"supplementalGroupsPolicy": {`"Merge"`},
	"windowsOptions":           {`{}`, `{"hostProcess":false}`},
	"spec.ipFamilies":          {`"IPv4"`},
	"spec.ipFamilyPolicy":      {`"SingleStack"`, `"PreferDualStack"`},
	"resizePolicy": {
		`{"resourceName":"cpu","restartPolicy":"NotRequired"}`, `{"resourceName":"memory","restartPolicy":"NotRequired"}`,
	},
}

var trailingIndex = regexp.MustCompile(`\[[0-9]+\]$`)

// reportUnsupported finds every field that is set in the object, a Kubernetes value, and that is not converted.
func (d *decoder) reportUnsupported(object any, table fieldTable) {
	d.walk("", "", reflect.ValueOf(object).Elem(), table)
}

// walk looks at the fields of a struct. pattern is path without indices.
func (d *decoder) walk(path, pattern string, v reflect.Value, table fieldTable) {
	for f := range jsonFields(v.Type()) {
		fv := v.FieldByIndex(f.index)
		if isEmpty(fv) {
			continue
		}
		at, key := join(path, f.name), join(pattern, f.name)
		switch table[key] {
		case supported:
		case ignored:
			d.warn(at, "ignored: it has no meaning here")
		case nested:
			d.walkNested(at, key, fv, table)
		default:
			if isAccepted(key, fv) {
				continue
			}
			if strings.Contains(key, "spec.volumes.") {
				d.add(at, spec.NotBuilt, nil, "")
			} else {
				d.notBuilt(at)
			}
		}
	}
}

// walkNested walks a struct, what a pointer leads to, and the items of a list.
func (d *decoder) walkNested(at, key string, v reflect.Value, table fieldTable) {
	switch v.Kind() {
	case reflect.Pointer:
		d.walkNested(at, key, v.Elem(), table)
	case reflect.Slice:
		for i := range v.Len() {
			d.walkNested(fmt.Sprintf("%s[%d]", at, i), key, v.Index(i), table)
		}
	default:
		d.walk(at, key, v, table)
	}
}

// isEmpty tells whether a field was left out, or is a list of nothing. A pointer was set.
func isEmpty(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Slice, reflect.Map:
		return v.Len() == 0
	default:
		return v.IsZero()
	}
}

// isAccepted reports whether an unsupported field has one of its accepted values.
func isAccepted(key string, v reflect.Value) bool {
	if v.Kind() == reflect.Slice {
		for i := range v.Len() {
			if !isAccepted(key, v.Index(i)) {
				return false
			}
		}
		return true
	}
	for suffix, values := range acceptedValues {
		if strings.HasSuffix("."+key, "."+suffix) {
			j, err := json.Marshal(v.Interface())
			return err == nil && slices.Contains(values, string(j))
		}
	}
	return false
}

// isVolumeSource tells whether found, of a volume, is another source than the hostPath that validation misses.
func isVolumeSource(found, missed string) bool {
	volume, ok := strings.CutSuffix(missed, ".hostPath.path")
	rest, of := strings.CutPrefix(found, volume+".")
	return ok && of && trailingIndex.MatchString(volume) && !strings.HasPrefix(rest, "hostPath") && rest != "name"
}
