package manifest

import (
	"encoding/json"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/validation"
)

// fieldSupport defines how Decode treats a Kubernetes field. The zero value means that the field is
// unsupported and is reported as "not built yet".
type fieldSupport uint8

const (
	// supported means that the field is copied to the decoded object.
	supported fieldSupport = iota + 1
	// ignored means that the field is dropped with a warning.
	ignored
	// nested means that the field is an object or a list of objects. Its child fields are looked up
	// separately in the fieldTable.
	nested
)

// fieldTable maps each field to its level of support. The keys are paths without list indexes, such
// as "spec.containers.name".
type fieldTable map[string]fieldSupport

var listFields = fieldTable{"apiVersion": supported, "kind": supported, "items": supported, "metadata": ignored}

// set gives some fields the support level u. The parameter "at" is the path of their parent field,
// and the parameter "names" lists their names, separated by spaces. The parent and all of its
// ancestors get the support level "nested".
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

// acceptedValues lists harmless values for fields that muster does not support or ignores. Decode
// accepts such a value without an error or a warning, because the value describes what muster does
// anyway. The values are in JSON, and most are Kubernetes' defaults.
//
// Each key is a suffix of a field's path. If the field is a list, each item is compared with the
// values. The zero value of a non-pointer field is always accepted, and so is an object without
// values.
var acceptedValues = map[string][]string{
	"spec.os":                   {`{"name":"linux"}`},
	"spec.priority":             {`0`},
	"spec.schedulerName":        {`"default-scheduler"`},
	"spec.preemptionPolicy":     {`"PreemptLowerPriority"`, `"Never"`}, // all pods have the same priority
	"defaultUser":               {`0`},
	"items.user":                {`0`},
	"emptyDir.mode":             {`511`},
	"ports.hostIP":              {`"0.0.0.0"`},
	"mountPropagation":          {`"None"`},
	"recursiveReadOnly":         {`"Disabled"`, `"IfPossible"`},
	"appArmorProfile":           {`{"type":"Unconfined"}`},
	"spec.manualSelector":       {`false`},
	"spec.podReplacementPolicy": {`"Failed"`, `"TerminatingOrFailed"`}, // muster treats both values as "Failed"
	"privileged":                {`false`},
	"procMount":                 {`"Default"`},
	"seLinuxChangePolicy":       {`"MountOption"`, `"Recursive"`}, // both values behave the same unless seLinuxOptions is set
	"supplementalGroupsPolicy":  {`"Merge"`},
	"windowsOptions":            {`{"hostProcess":false}`},
	"spec.ipFamilies":           {`"IPv4"`},
	"spec.ipFamilyPolicy":       {`"SingleStack"`, `"PreferDualStack"`},
	"spec.volumeMode":           {`"Filesystem"`},
	"spec.persistentVolumeClaimRetentionPolicy": {
		`{"whenDeleted":"Retain","whenScaled":"Retain"}`, `{"whenDeleted":"Retain"}`, `{"whenScaled":"Retain"}`,
	},
	"volumeClaimTemplates.apiVersion": {`"v1"`},
	"volumeClaimTemplates.kind":       {`"PersistentVolumeClaim"`},
	"volumeClaimTemplates.status":     {`{"phase":"Pending"}`},
	"resizePolicy": {
		`{"resourceName":"cpu","restartPolicy":"NotRequired"}`, `{"resourceName":"memory","restartPolicy":"NotRequired"}`,
	},
}

var trailingIndex = regexp.MustCompile(`\[[0-9]+\]$`)

// reportUnsupported reports every field that is set in a Kubernetes object but not supported.
func (d *decoder) reportUnsupported(object any, table fieldTable) {
	d.walk("", "", reflect.ValueOf(object).Elem(), table)
}

// walk checks the fields of the struct v, which is at the given path. The argument pattern is the
// same path without list indexes.
func (d *decoder) walk(path, pattern string, v reflect.Value, table fieldTable) {
	for _, f := range jsonFields(v.Type()) {
		fv := v.FieldByIndex(f.index)
		if isEmpty(fv) {
			continue
		}
		at, key := join(path, f.name), join(pattern, f.name)
		switch table[key] {
		case supported:
		case ignored:
			if !isAccepted(key, fv) {
				d.warn(at, "ignored: muster does not use this field")
			}
		case nested:
			d.walkNested(at, key, fv, table)
		default:
			if isAccepted(key, fv) {
				continue
			}
			if strings.Contains(key, "spec.volumes.") {
				d.add(at, validation.NotBuilt, nil, "")
			} else {
				d.notBuilt(at)
			}
		}
	}
}

// walkNested calls walk for a struct, a pointer to a struct, or each item of a slice.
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

// isEmpty reports whether v is a zero value, an empty slice or an empty map. A pointer to a zero
// value is not empty.
func isEmpty(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Slice, reflect.Map:
		return v.Len() == 0
	default:
		return v.IsZero()
	}
}

// isAccepted reports whether an unsupported field has a value that muster allows anyway, such as
// its default.
func isAccepted(key string, v reflect.Value) bool {
	if v.Kind() == reflect.Slice {
		for i := range v.Len() {
			if !isAccepted(key, v.Index(i)) {
				return false
			}
		}
		return true
	}
	if isBlank(v) && !source.MatchString(key) {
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

// source matches the fields that select where a volume or a variable comes from, such as "nfs" in a
// volume. Such a field has a meaning even if its value is an empty object.
var source = regexp.MustCompile(`\.(volumes|sources|valueFrom)\.\w+$`)

// isBlank reports whether v is empty, or an object in which all fields are blank.
func isBlank(v reflect.Value) bool {
	object := reflect.Indirect(v)
	// A time or a quantity is a struct in Go, but a single value in JSON. Do not look at its
	// fields.
	if object.Kind() != reflect.Struct || reflect.PointerTo(object.Type()).Implements(unmarshaler) {
		return isEmpty(v)
	}
	return !slices.ContainsFunc(jsonFields(object.Type()), func(f field) bool { return !isBlank(object.FieldByIndex(f.index)) })
}

// isVolumeSource reports whether two error paths belong to the same volume. sourcePath must name
// the volume's source, such as nfs, and hostPath must end in ".hostPath.path".
//
// If a volume has an unsupported source, decoding reports that source. Validation then sees no
// source at all, and also reports a missing hostPath. The caller uses isVolumeSource to drop this
// misleading second error.
func isVolumeSource(sourcePath, hostPath string) bool {
	volume, ok := strings.CutSuffix(hostPath, ".hostPath.path")
	rest, of := strings.CutPrefix(sourcePath, volume+".")
	return ok && of && trailingIndex.MatchString(volume) && !strings.HasPrefix(rest, "hostPath") && rest != "name"
}
