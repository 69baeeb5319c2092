package manifest

import (
	"fmt"
	"io"
	"strings"

	"k8s.io/client-go/util/jsonpath"
	kjson "sigs.k8s.io/json"
)

// JSONPath is a template in kubectl's syntax, such as {.items[*].metadata.name}.
type JSONPath struct {
	path *jsonpath.JSONPath
}

// ParseJSONPath parses a template. A template without braces is a single path, whose leading dot is optional.
func ParseJSONPath(template string) (*JSONPath, error) {
	if template == "" {
		return nil, fmt.Errorf("the jsonpath is empty")
	}
	if !strings.Contains(template, "{") {
		if !strings.HasPrefix(template, ".") && !strings.HasPrefix(template, "[") && !strings.HasPrefix(template, "$") {
			template = "." + template
		}
		template = "{" + template + "}"
	}
	p := jsonpath.New("jsonpath").AllowMissingKeys(true)
	if err := p.Parse(template); err != nil {
		return nil, fmt.Errorf("jsonpath %s: %w", template, err)
	}
	return &JSONPath{p}, nil
}

// Print applies the template to a JSON text. If asJSON is set, it prints the results as JSON lists.
// Unlike kubectl's printer, it does not copy the object, which may be a Secret, into an error.
func (p *JSONPath) Print(w io.Writer, text []byte, asJSON bool) error {
	var v any
	if err := kjson.UnmarshalCaseSensitivePreserveInts(text, &v); err != nil {
		return err
	}
	p.path.EnableJSONOutput(asJSON)
	return p.path.Execute(w, v)
}

// Find returns the values that the template selects in v. A missing key selects nothing and is not an error.
func (p *JSONPath) Find(v any) ([]any, error) {
	results, err := p.path.FindResults(v)
	if err != nil {
		return nil, err
	}
	var found []any
	for _, r := range results {
		for _, value := range r {
			if value.IsValid() && value.CanInterface() {
				found = append(found, value.Interface())
			}
		}
	}
	return found, nil
}
