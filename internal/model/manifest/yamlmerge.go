package manifest

import (
	"errors"
	"fmt"
	"regexp"

	goyaml "go.yaml.in/yaml/v2"
	yamlv3 "go.yaml.in/yaml/v3"
	"sigs.k8s.io/yaml"
)

var mergeKey = regexp.MustCompile(`<<\s*:`)

// yamlToJSON converts a document that checkYAML has accepted. Duplicate keys are errors. However, a mapping may override a key
// that it inherits through the merge key "<<".
func yamlToJSON(doc []byte) ([]byte, error) {
	j, err := yaml.YAMLToJSONStrict(doc)
	if err == nil || !mergeKey.Match(doc) {
		return j, err
	}
	// Kubernetes' YAML parser reports a duplicate key if a mapping overrides a key that it inherits through "<<". Use another
	// parser to replace each "<<" with the inherited keys, then try again.
	var root yamlv3.Node
	if yamlv3.Unmarshal(doc, &root) != nil || len(root.Content) == 0 {
		return nil, err
	}
	v, err := resolve(root.Content[0])
	if err != nil {
		return nil, err
	}
	if budget := 2 * max(MaxDocument, len(doc)); !fits(v, &budget) {
		return nil, errors.New("too large after expanding its YAML aliases")
	}
	if doc, err = goyaml.Marshal(v); err != nil {
		return nil, err
	}
	return yaml.YAMLToJSONStrict(doc)
}

// resolve returns the value of a YAML node. It reads scalars in the same way as Kubernetes. For example, an unquoted "yes" is a
// boolean, and a date is a string.
func resolve(n *yamlv3.Node) (v any, err error) {
	var b bool
	switch {
	case n.Kind == yamlv3.AliasNode:
		return resolve(n.Alias)
	case n.Kind == yamlv3.MappingNode:
		return resolveMapping(n)
	case n.Kind == yamlv3.SequenceNode:
		items := make([]any, len(n.Content))
		for i := 0; i < len(items) && err == nil; i++ {
			items[i], err = resolve(n.Content[i])
		}
		return items, err
	case n.Tag == "!!timestamp":
		return n.Value, nil
	case n.Tag == "!!str" && n.Style == 0 && n.Decode(&b) == nil:
		return b, nil
	}
	err = n.Decode(&v)
	return v, err
}

// resolveMapping returns the value of a YAML mapping with its merge keys ("<<") applied, as in https://yaml.org/type/merge.html.
// The mapping's own keys override merged keys. If several merged mappings have the same key, the first mapping wins.
func resolveMapping(n *yamlv3.Node) (map[any]any, error) {
	out := map[any]any{}
	var merged []any
	for i := 0; i < len(n.Content); i += 2 {
		k := n.Content[i]
		key, keyErr := resolve(k)
		value, err := resolve(n.Content[i+1])
		if err := errors.Join(keyErr, err); err != nil {
			return nil, err
		}
		name := fmt.Sprint(key)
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
		fields, _ := m.(map[any]any) // checkYAML allows only mappings to be merged
		for name, value := range fields {
			if _, set := out[name]; !set {
				out[name] = value
			}
		}
	}
	return out, nil
}
