package client

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/liggitt/tabwriter"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/cli-runtime/pkg/printers"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/excerpt"
)

// formats lists the output formats of "muster get". A format with "=…" takes a template as its argument. If the format's name
// ends in "file", the argument is the name of a file that contains the template.
var formats = []string{
	"table", "wide", "json", "yaml", "kyaml", "name", "jsonpath=…", "jsonpath-file=…", "jsonpath-as-json=…",
	"go-template=…", "go-template-file=…", "template=…", "templatefile=…", "custom-columns=…", "custom-columns-file=…",
}

// printer writes objects in one output format, mostly with kubectl's printers.
type printer struct {
	out, warnings io.Writer
	// format is the output format from -o, such as "json". A "-file" suffix is removed, so "jsonpath-file" becomes "jsonpath".
	format string

	yaml     printers.YAMLPrinter // reused, so that it prints "---" between the objects of a watch
	path     *jsonPath
	template *printers.GoTemplatePrinter
	custom   []customColumn

	options printers.PrintOptions
	// withKind prefixes the names in tables with their kind.
	withKind bool
	// table remembers the column widths of the current table. It is nil before the first row.
	table *tabwriter.Writer
}

// newPrinter parses the value of -o.
func newPrinter(env cli.Env, output string) (*printer, error) {
	name, text, hasValue := strings.Cut(output, "=")
	format, fromFile := strings.CutSuffix(name, "file")
	p := &printer{out: env.Stdout, warnings: env.Stderr, format: cmp.Or(strings.TrimSuffix(format, "-"), "table")}
	switch takesValue := slices.Contains(formats, name+"=…"); {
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
		content, err := readFile(text)
		if err != nil {
			return nil, err
		}
		if text = string(content); p.format == "jsonpath" {
			text = strings.TrimRight(text, "\n")
		}
	}
	var err error
	switch p.format {
	case "jsonpath", "jsonpath-as-json":
		p.path, err = parseJSONPath(text)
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

// isTable reports whether the format prints objects as rows.
func (p *printer) isTable() bool { return p.format == "table" || p.format == "wide" || p.custom != nil }

// list prints a list of items. With bare=true, a single item is not wrapped in a List.
func (p *printer) list(items []item, revision int64, bare bool) error {
	switch {
	case p.isTable():
		return p.tables(items)
	case p.format == "name":
		for i := range items {
			fmt.Fprintln(p.out, items[i].ref())
		}
		return nil
	case bare && len(items) == 1:
		return p.value(p.valueOf(items[0]))
	}
	return p.value(listValue(each(items, p.valueOf), revision))
}

// valueOf returns the value that "-o json" prints for an item. Enum values that this client does not know are replaced with
// defaults. In that case, valueOf prints a warning.
func (p *printer) valueOf(i item) any {
	v := i.value()
	if u, ok := v.(unreadable); ok && u.approximation != nil {
		fmt.Fprintf(p.warnings, "%s: warning: %s; showing defaults instead\n", i.ref(), excerpt.OneLine(u.explain().Error()))
	}
	return v
}

// listValue wraps values in a Kubernetes List.
func listValue[V any](values []V, revision int64) any {
	meta := map[string]any{"resourceVersion": ""}
	if revision != 0 {
		meta["resourceVersion"] = strconv.FormatInt(revision, 10)
	}
	return map[string]any{"apiVersion": "v1", "kind": "List", "metadata": meta, "items": append([]V{}, values...)}
}

// listOf converts each element with value, and wraps the results in a Kubernetes List.
func listOf[T, V any](all []T, value func(T) V) any { return listValue(each(all, value), 0) }

// one prints a single item that a watch has delivered.
func (p *printer) one(i item) error { return p.list([]item{i}, 0, true) }

// value prints v as JSON, as YAML or through a template.
func (p *printer) value(v any) error {
	text, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	switch object := (&runtime.Unknown{Raw: text}); p.format {
	case "json":
		_, err = fmt.Fprintf(p.out, "%s\n", text)
		return err
	case "yaml":
		return p.yaml.PrintObj(object, p.out)
	case "kyaml":
		return new(printers.KYAMLPrinter).PrintObj(object, p.out)
	case "jsonpath", "jsonpath-as-json":
		return p.path.Print(p.out, text, p.format == "jsonpath-as-json")
	case "go-template", "template":
		// Buffer the output, and discard it on failure. If the template fails, the printer dumps the whole object, which may be a Secret.
		var b bytes.Buffer
		if err = p.template.PrintObj(object, &b); err == nil {
			_, err = b.WriteTo(p.out)
		}
		return err
	}
	return cli.Usagef("-o %s: this command does not support the format", p.format)
}

// tables prints the items as tables. It starts a new table whenever the kind changes.
func (p *printer) tables(items []item) error {
	n := slices.IndexFunc(items, func(i item) bool { return i.kind != items[0].kind })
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

// rows adds items of one kind to the current table. items must not be empty. The first call also prints the header.
func (p *printer) rows(items []item) error {
	options := p.options
	options.NoHeaders = options.NoHeaders || p.table != nil
	options.WithNamespace = options.WithNamespace && items[0].kind.Namespaced
	options.Wide = p.format == "wide"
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
	return p.table.Flush()
}

func (p *printer) standardRows(items []item, options printers.PrintOptions) error {
	var t metav1.Table
	for _, c := range items[0].kind.Columns {
		column := metav1.TableColumnDefinition{Name: c.Name}
		if c.Wide {
			column.Priority = 1
		}
		t.ColumnDefinitions = append(t.ColumnDefinitions, column)
	}
	for _, i := range items {
		meta := metav1.PartialObjectMetadata{ObjectMeta: metav1.ObjectMeta{Namespace: i.namespace, Labels: i.meta().GetLabels()}}
		cells := each(i.cells, func(cell string) any { return excerpt.OneLine(cell) })
		if p.withKind && cells[0] == i.name {
			cells[0] = i.ref()
		}
		t.Rows = append(t.Rows, metav1.TableRow{Cells: cells, Object: runtime.RawExtension{Object: &meta}})
	}
	return printers.NewTablePrinter(options).PrintObj(&t, p.table)
}
