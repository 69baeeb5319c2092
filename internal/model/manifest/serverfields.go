package manifest

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"
)

// serverPaths lists the fields that the coordinator sets. These fields appear in the output of "get
// -o yaml".
var serverPaths = []string{
	"metadata.uid", "metadata.resourceVersion", "metadata.creationTimestamp", "metadata.generation",
	"metadata.deletionTimestamp", "metadata.deletionGracePeriodSeconds", "metadata.ownerReferences", "status",
}

// ServerField is a field in a manifest that only the coordinator may set, such as metadata.uid.
type ServerField struct {
	Path string
	// Value is the field's value as generic JSON, such as a string, a float64 or a map[string]any.
	Value any
}

// takeServerFields removes the server-set fields from object and returns those with a value, in the
// order of serverPaths.
func takeServerFields(object map[string]any) []ServerField {
	paths := serverPaths
	// As in Kubernetes, "get" shows a pod's current node in spec.nodeName, even if the scheduler
	// chose that node. If a user applies that output, the pod must not become pinned to the node.
	// "get" also writes a node that the scheduler chose to status.muster.chosenNode. So if both
	// fields name the same node, treat spec.nodeName as a field that the server has set.
	if node, _ := Lookup(object, "status.muster.chosenNode").(string); node != "" && Lookup(object, "spec.nodeName") == node {
		paths = append(slices.Clip(paths), "spec.nodeName")
	}
	var taken []ServerField
	for _, path := range paths {
		parent, name := object, path
		if at, last, deep := strings.Cut(path, "."); deep {
			parent, _ = object[at].(map[string]any)
			name = last
		}
		v, ok := parent[name]
		delete(parent, name)
		if ok && v != nil && !isEmpty(reflect.ValueOf(v)) {
			taken = append(taken, ServerField{path, normalize(v)})
		}
	}
	return taken
}

// normalize returns a deep copy of v by encoding it to JSON and decoding it again. All numbers
// become float64.
func normalize(v any) any {
	var plain any
	if b, err := json.Marshal(v); err == nil {
		_ = json.Unmarshal(b, &plain) // the output of Marshal is valid JSON
	}
	return plain
}

// WithoutServerFields returns a copy of an object in Kubernetes form, without the fields that the
// coordinator sets.
func WithoutServerFields(object any) any {
	plain := normalize(object)
	if fields, ok := plain.(map[string]any); ok {
		takeServerFields(fields)
	}
	return plain
}

// Lookup returns the value at a dotted path in unmarshaled JSON, or nil if there is none.
func Lookup(v any, path string) any {
	for name := range strings.SplitSeq(path, ".") {
		object, _ := v.(JSON)
		v = object[name]
	}
	return v
}
