package output

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"

	"k8s.io/cli-runtime/pkg/printers"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind/display"
)

// MaxColumns limits the number of columns in -L and custom-columns.
const MaxColumns = 64

// customColumn is one column of -o custom-columns.
type customColumn struct {
	name string
	path *JSONPath
}

// parseColumns parses text of the form "NAME:.path,NAME:.path". If fromFile is true, the text
// instead has the names on its first line and the paths on its second line.
func parseColumns(text string, fromFile bool) ([]customColumn, error) {
	parts := strings.Split(text, ",")
	if fromFile {
		header, rest, _ := strings.Cut(text, "\n")
		paths := strings.Fields(rest)
		parts = strings.Fields(header)
		if len(parts) == 0 || len(parts) != len(paths) {
			return nil, cli.Usagef("-o custom-columns-file: want a line of column names and a line with one JSONPath for each name")
		}
		for n := range parts {
			parts[n] += ":" + paths[n]
		}
	}
	var columns []customColumn
	for _, part := range parts {
		name, expr, ok := strings.Cut(part, ":")
		if !ok || name == "" || expr == "" {
			return nil, cli.Usagef("-o custom-columns: %q: want NAME:JSONPATH, such as NAME:.metadata.name,NODE:.spec.nodeName", part)
		}
		path, err := ParseJSONPath(expr)
		if err != nil {
			return nil, cli.Usagef("-o custom-columns: %q: %w", part, err)
		}
		columns = append(columns, customColumn{name, path})
	}
	if len(columns) > MaxColumns {
		return nil, cli.Usagef("-o custom-columns: %d columns, at most %d", len(columns), MaxColumns)
	}
	return columns, nil
}

// customRows prints items in the columns of -o custom-columns.
func (p *Printer) customRows(items []object.Item, options printers.PrintOptions) error {
	if !options.NoHeaders {
		fmt.Fprintln(p.table, strings.Join(Map(p.custom, func(c customColumn) string { return c.name }), "\t"))
	}
	for _, i := range items {
		document, err := object.GenericJSON(p.valueOf(i))
		if err != nil {
			return err
		}
		var cells []string
		for _, c := range p.custom {
			found, err := c.path.Find(document)
			if err != nil {
				return fmt.Errorf("column %s of %s: %w", c.name, i.Ref(), err)
			}
			cells = append(cells, excerpt.OneLine(display.OrNone(strings.Join(Map(found, ScalarText), ","))))
		}
		fmt.Fprintln(p.table, strings.Join(cells, "\t"))
	}
	return nil
}

// ScalarText formats a JSON value for a table cell. Strings have no quotes, and lists and objects
// are printed as JSON.
func ScalarText(v any) string {
	switch v := v.(type) {
	case nil:
		return "<none>"
	case string:
		return v
	}
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		return fmt.Sprint(v)
	}
	return strings.TrimSpace(b.String())
}
