package harness

import (
	_ "embed"
	"fmt"
	"html/template"
	"io"

	"github.com/musterhq/muster/ui/style"
	"github.com/musterhq/muster/ui/style/uplot"
)

//go:embed parts.html
var parts string

// WritePage writes a result as a self-contained HTML page, which includes the style of muster's
// page and the plotting library uPlot.
// The page is an html/template that finds the result in .Result. It may use the templates of
// parts.html, which need the result's Table method. The template "answer" also needs the fields of
// Answer.
func WritePage(w io.Writer, page string, result any) error {
	t, err := template.Must(template.New("parts").Parse(parts)).New("page").Parse(page)
	if err != nil {
		return err
	}
	return t.Execute(w, map[string]any{
		"Result": result, "Licence": uplot.License,
		"Script": template.JS(uplot.Script),   //nolint:gosec // embedded asset
		"Style":  template.CSS(style.Style()), //nolint:gosec // embedded asset
	})
}

// SharedCPUNote is shown if the measured process is pinned to all CPUs.
const SharedCPUNote = "the measured process shared its CPUs with the rest of the test; use fewer --cores"

// Rows returns the table rows for the machine and the muster version.
func (m *Machine) Rows(version string) [][]string {
	return [][]string{
		{"machine", fmt.Sprintf("%s, %d CPUs, Linux %s, %s, load %.1f to %.1f", m.CPU, m.CPUs, m.Kernel, m.Go, m.LoadBefore, m.LoadAfter), ""},
		{"muster", version, ""},
	}
}

// Whole formats v without decimals.
func Whole(v float64) string { return fmt.Sprintf("%.0f", v) }
