// Package output prints objects and other values as tables, or in the format that -o selects.
// Package internal/model/kind declares the columns of each kind.
package output

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/liggitt/tabwriter"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/cli-runtime/pkg/printers"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/excerpt"
)

// Formats lists the output formats of "muster get". A format with "=…" takes a template as its
// argument. If the format's name ends in "file", the argument is the name of a file that contains
// the template.
var Formats = []string{
	"table", "wide", "json", "yaml", "kyaml", "name", "jsonpath=…", "jsonpath-file=…", "jsonpath-as-json=…",
	"go-template=…", "go-template-file=…", "template=…", "templatefile=…", "custom-columns=…", "custom-columns-file=…",
}

// Printer writes objects in one output format, mostly with kubectl's printers. Each call writes all
// of its output before it returns, and fails if a write has failed.
type Printer struct {
	// out remembers the first failed write, and Flush returns its error.
	out      *bufio.Writer
	warnings io.Writer
	// Format is the output format from -o, such as "json". A "-file" suffix is removed, so
	// "jsonpath-file" becomes "jsonpath".
	Format string

	// hasPrinted is true after the first document. During a watch, YAML needs "---" before each
	// further one.
	hasPrinted bool
	path       *JSONPath
	template   *printers.GoTemplatePrinter
	custom     []customColumn

	Options printers.PrintOptions
	// WithKind prefixes the names in tables with their kind.
	WithKind bool
	// table remembers the column widths of the current table. It is nil before the first row.
	table *tabwriter.Writer
}

// NewPrinter parses the value of -o.
func NewPrinter(env cli.Env, output string) (*Printer, error) {
	name, text, hasValue := strings.Cut(output, "=")
	format, fromFile := strings.CutSuffix(name, "file")
	p := &Printer{out: bufio.NewWriter(env.Stdout), warnings: env.Stderr, Format: cmp.Or(strings.TrimSuffix(format, "-"), "table")}
	switch takesValue := slices.Contains(Formats, name+"=…"); {
	case hasValue && !takesValue:
		return nil, cli.Usagef("-o %s: want -o %s, which takes no value", output, name)
	case fromFile && text == "":
		return nil, cli.Usagef("-o %s: want -o %[1]s=FILE, a file with a template", name)
	case name == "custom-columns" && text == "":
		return nil, cli.Usagef("-o custom-columns: want NAME:JSONPATH, such as custom-columns=NAME:.metadata.name,NODE:.spec.nodeName")
	case strings.HasPrefix(name, "jsonpath") && text == "":
		return nil, cli.Usagef("-o %s: want -o %[1]s=TEMPLATE, such as %[1]s='{.items[*].metadata.name}'", name)
	case takesValue && text == "":
		return nil, cli.Usagef("-o %s: want -o %[1]s=TEMPLATE, such as %[1]s='{{.metadata.name}}'", name)
	case fromFile:
		content, err := object.ReadFile(text)
		if err != nil {
			return nil, err
		}
		text = string(content)
		if p.Format == "jsonpath" {
			text = strings.TrimRight(text, "\n")
		}
	}
	var err error
	switch p.Format {
	case "jsonpath", "jsonpath-as-json":
		p.path, err = ParseJSONPath(text)
	case "go-template", "template":
		p.template, err = printers.NewGoTemplatePrinter([]byte(text))
	case "custom-columns":
		p.custom, err = parseColumns(text, fromFile)
		return p, err
	}
	if err != nil {
		return nil, cli.Usagef("-o %s: %w", output, err)
	}
	return p, nil
}

// IsTable reports whether the format prints objects as rows.
func (p *Printer) IsTable() bool { return p.Format == "table" || p.Format == "wide" || p.custom != nil }

// List prints a list of items. If bare is true and there is exactly one item, that item is not
// wrapped in a Kubernetes List.
func (p *Printer) List(items []object.Item, revision int64, bare bool) error {
	switch {
	case p.IsTable():
		return p.tables(items)
	case p.Format == "name":
		for i := range items {
			fmt.Fprintln(p.out, items[i].Ref())
		}
		return p.out.Flush()
	case bare && len(items) == 1:
		return p.Value(p.valueOf(items[0]))
	}
	return printList(p, items, p.valueOf, revision)
}

// valueOf returns the value that "-o json" prints for an item. Enum values that this client does
// not know are replaced with defaults. In that case, valueOf prints a warning.
func (p *Printer) valueOf(i object.Item) any {
	v := i.Value()
	if u, ok := v.(object.Unreadable); ok && u.Approximation != nil {
		fmt.Fprintf(p.warnings, "%s: warning: %s; showing defaults instead\n", i.Ref(), excerpt.OneLine(u.Explain().Error()))
	}
	return v
}

// One prints a single item that a watch has delivered.
func (p *Printer) One(i object.Item) error { return p.List([]object.Item{i}, 0, true) }

// Value prints v as JSON, as YAML or through a template. If that conversion fails, it prints
// nothing: a failed Go template dumps the whole object, which may be a Secret.
func (p *Printer) Value(v any) error {
	text, err := p.encode(v)
	if err != nil {
		return err
	}
	return p.writeDocument(text)
}

// encode returns v in the printer's format.
func (p *Printer) encode(v any) ([]byte, error) {
	if p.Format == "yaml" {
		return YAML(v)
	}
	text, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return nil, err
	}
	var b bytes.Buffer
	switch p.Format {
	case "json":
		return append(text, '\n'), nil
	case "kyaml":
		err = new(printers.KYAMLPrinter).PrintObj(&runtime.Unknown{Raw: escapeForYAML(text)}, &b)
	case "jsonpath", "jsonpath-as-json":
		err = p.path.Print(&b, text, p.Format == "jsonpath-as-json")
	case "go-template", "template":
		err = p.template.PrintObj(&runtime.Unknown{Raw: text}, &b)
	default:
		err = cli.Usagef("-o %s: this command does not support the format", p.Format)
	}
	return b.Bytes(), err
}

// writeDocument prints the parts of one encoded value.
func (p *Printer) writeDocument(parts ...[]byte) error {
	if p.Format == "yaml" && p.hasPrinted {
		fmt.Fprintln(p.out, "---")
	}
	p.hasPrinted = true
	for _, part := range parts {
		if _, err := p.out.Write(part); err != nil {
			return err
		}
	}
	return p.out.Flush()
}

// tables prints the items as tables. It starts a new table whenever the kind changes.
func (p *Printer) tables(items []object.Item) error {
	n := slices.IndexFunc(items, func(i object.Item) bool { return i.Kind != items[0].Kind })
	if n < 0 {
		return p.rows(items)
	}
	if err := p.rows(items[:n]); err != nil {
		return err
	}
	fmt.Fprintln(p.out)
	p.table = nil
	return p.tables(items[n:])
}

// rows adds items of one kind to the current table. items must not be empty. The first call also
// prints the header.
func (p *Printer) rows(items []object.Item) error {
	options := p.Options
	options.NoHeaders = options.NoHeaders || p.table != nil
	options.WithNamespace = options.WithNamespace && items[0].Kind.Namespaced
	options.Wide = p.Format == "wide"
	if p.table == nil {
		p.table = printers.GetNewTabWriter(p.out)
	}
	printRows := p.standardRows
	if p.custom != nil {
		printRows = p.customRows
	}
	if err := printRows(items, options); err != nil {
		return err
	}
	if err := p.table.Flush(); err != nil {
		return err
	}
	return p.out.Flush()
}

func (p *Printer) standardRows(items []object.Item, options printers.PrintOptions) error {
	var t metav1.Table
	for _, c := range items[0].Kind.Columns {
		column := metav1.TableColumnDefinition{Name: c.Name}
		if c.Wide {
			column.Priority = 1
		}
		t.ColumnDefinitions = append(t.ColumnDefinitions, column)
	}
	for _, i := range items {
		meta := metav1.PartialObjectMetadata{ObjectMeta: metav1.ObjectMeta{Namespace: i.Namespace, Labels: i.Meta().GetLabels()}}
		cells := Map(i.Cells(), func(cell string) any { return excerpt.OneLine(cell) })
		if p.WithKind && cells[0] == i.Name {
			cells[0] = i.Ref()
		}
		t.Rows = append(t.Rows, metav1.TableRow{Cells: cells, Object: runtime.RawExtension{Object: &meta}})
	}
	return printers.NewTablePrinter(options).PrintObj(&t, p.table)
}
