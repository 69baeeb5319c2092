package manifest

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"regexp"

	yamlv3 "go.yaml.in/yaml/v3"
	"sigs.k8s.io/yaml"
)

var mergeKey = regexp.MustCompile(`<<\s*:`)

// yamlToJSON converts a document that checkYAML has accepted. Duplicate keys are errors. However, a
// mapping may override a key that it inherits through the merge key "<<".
func yamlToJSON(doc []byte) ([]byte, error) {
	j, err := yaml.YAMLToJSONStrict(doc)
	if err == nil || !mergeKey.Match(doc) {
		return j, err
	}
	// Kubernetes' YAML parser reports a duplicate key if a mapping overrides a key that it inherits
	// through "<<". So try again with another parser.
	v, err := asKubernetes.read(doc)
	if err != nil {
		return nil, err
	}
	return json.Marshal(v)
}

// reading is a way to read the keys and the scalar values of a YAML document.
type reading struct {
	key   func(*yamlv3.Node) (string, error)
	value func(*yamlv3.Node) (any, error)
}

// asKubernetes reads scalars in the same way as Kubernetes. For example, an unquoted "yes" is a
// boolean, and a date is a string.
var asKubernetes = reading{key: kubernetesKey, value: kubernetesValue}

func kubernetesKey(n *yamlv3.Node) (string, error) {
	key, err := kubernetesValue(n)
	return fmt.Sprint(key), err
}

func kubernetesValue(n *yamlv3.Node) (v any, err error) {
	var b bool
	switch {
	case n.Tag == "!!timestamp":
		return n.Value, nil
	case n.Tag == "!!str" && n.Style == 0 && n.Decode(&b) == nil:
		return b, nil
	}
	err = n.Decode(&v)
	return normalizeNumber(v), err
}

// normalizeNumber gives a number the type that it has in parsed JSON. A whole number becomes an
// int64 if it fits, and any other number becomes a float64. Other values stay unchanged.
func normalizeNumber(v any) any {
	switch v := v.(type) {
	case int:
		return int64(v)
	case uint64:
		return float64(v)
	case float64:
		if v == math.Trunc(v) && math.Abs(v) < 1<<63 {
			return int64(v)
		}
	}
	return v
}

// read returns the value of a document that checkYAML has accepted. Its mappings have the type
// JSON.
func (r reading) read(doc []byte) (any, error) {
	var root yamlv3.Node
	if err := yamlv3.Unmarshal(doc, &root); err != nil || len(root.Content) == 0 {
		return nil, err
	}
	v, err := r.resolve(root.Content[0])
	if err != nil {
		return nil, err
	}
	if budget := 2 * max(MaxDocument, len(doc)); !fits(v, &budget) {
		return nil, errors.New("too large after expanding its YAML aliases")
	}
	return v, nil
}

// resolve returns the value of a YAML node.
func (r reading) resolve(n *yamlv3.Node) (v any, err error) {
	switch n.Kind {
	case yamlv3.AliasNode:
		return r.resolve(n.Alias)
	case yamlv3.MappingNode:
		return r.resolveMapping(n)
	case yamlv3.SequenceNode:
		items := make([]any, len(n.Content))
		for i := 0; i < len(items) && err == nil; i++ {
			items[i], err = r.resolve(n.Content[i])
		}
		return items, err
	default:
		return r.value(n)
	}
}

// resolveMapping returns the value of a YAML mapping with its merge keys ("<<") applied, as in
// https://yaml.org/type/merge.html.
// The mapping's own keys override merged keys. If several merged mappings have the same key, the
// first mapping wins.
func (r reading) resolveMapping(n *yamlv3.Node) (JSON, error) {
	out := JSON{}
	var merged []any
	for i := 0; i < len(n.Content); i += 2 {
		k := n.Content[i]
		if k.Kind == yamlv3.AliasNode {
			k = k.Alias
		}
		name, keyErr := r.key(k)
		value, err := r.resolve(n.Content[i+1])
		if err := errors.Join(keyErr, err); err != nil {
			return nil, err
		}
		_, duplicate := out[name]
		switch list, isList := value.([]any); {
		case k.Tag == "!!merge" && isList:
			merged = append(merged, list...)
		case k.Tag == "!!merge":
			merged = append(merged, value)
		case duplicate:
			return nil, fmt.Errorf("yaml: line %d: key %q already set in map", k.Line, name)
		default:
			out[name] = value
		}
	}
	for _, m := range merged {
		fields, _ := m.(JSON) // checkYAML allows only mappings to be merged
		for name, value := range fields {
			if _, set := out[name]; !set {
				out[name] = value
			}
		}
	}
	return out, nil
}
