package output

import (
	"fmt"
	"io"
	"strings"

	"k8s.io/cli-runtime/pkg/printers"
	kjson "sigs.k8s.io/json"
)

// JSONPath is a template in kubectl's syntax, such as {.items[*].metadata.name}.
type JSONPath struct {
	printer  *printers.JSONPathPrinter
	template string
}

// ParseJSONPath parses a template. A template without braces is a single path, whose leading dot is
// optional.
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
	p, err := printers.NewJSONPathPrinter(template)
	if err != nil {
		return nil, fmt.Errorf("jsonpath %s: %w", template, err)
	}
	p.AllowMissingKeys(true)
	return &JSONPath{p, template}, nil
}

// Print applies the template to a JSON object. If asJSON is set, it prints the results as JSON
// lists.
func (p *JSONPath) Print(w io.Writer, text []byte, asJSON bool) error {
	var document map[string]any
	if err := kjson.UnmarshalCaseSensitivePreserveInts(text, &document); err != nil {
		return err
	}
	p.printer.EnableJSONOutput(asJSON)
	// Do not use PrintObj. Its errors contain a dump of the object, which may be a Secret.
	if err := p.printer.Execute(w, document); err != nil {
		return fmt.Errorf("error executing jsonpath %q: Error executing template: %w", p.template, err)
	}
	return nil
}

// Find returns the values that the template selects in v. A missing key selects nothing and is not
// an error.
func (p *JSONPath) Find(v any) ([]any, error) {
	results, err := p.printer.FindResults(v)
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
