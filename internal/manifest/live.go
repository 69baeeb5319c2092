package manifest

import (
	"encoding/json"
	"slices"
	"strings"
)

// serverPaths are the fields that a coordinator fills in and "get -o yaml" prints, by the kind that has them; "" is every kind.
var serverPaths = map[string][]string{
	"": {
		"metadata.uid", "metadata.resourceVersion", "metadata.creationTimestamp", "metadata.generation",
		"metadata.deletionTimestamp", "metadata.deletionGracePeriodSeconds", "metadata.ownerReferences", "status",
	},
	"Pod": {"spec.nodeName"},
}

// ServerField is what a manifest says of a field that is the coordinator's to fill in.
type ServerField struct {
	Path string
	// Value is as encoding/json decodes it into an any.
	Value any
}

// takeServerFields takes the fields that a coordinator fills in out of an object, in the order of serverPaths.
func takeServerFields(object map[string]any) []ServerField {
	kind, _ := object["kind"].(string)
	var taken []ServerField
	for _, path := range slices.Concat(serverPaths[""], serverPaths[kind]) {
		parent, name := object, path
		if at, last, deep := strings.Cut(path, "."); deep {
			parent, _ = object[at].(map[string]any)
			name = last
		}
		v, ok := parent[name]
		if !ok || v == nil {
			continue
		}
		delete(parent, name)
		taken = append(taken, ServerField{path, normalize(v)})
	}
	return taken
}

// normalize has every number as encoding/json would.
func normalize(v any) any {
	var plain any
	if b, err := json.Marshal(v); err == nil {
		_ = json.Unmarshal(b, &plain) // it has just been written
	}
	return plain
}

// WithoutServerFields is a copy of a value, as encoding/json decodes it into an any, without what a coordinator fills in.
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
