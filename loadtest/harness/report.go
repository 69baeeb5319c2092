package harness

import (
	"embed"
	"fmt"
	"html/template"
	"io"
)

// assets contains the shared parts of the report templates, and an unmodified copy of uPlot 1.6.32 from npm
// (https://github.com/leeoniya/uPlot, MIT).
//
//go:embed assets
var assets embed.FS

func embedded(name string) string {
	b, _ := assets.ReadFile("assets/" + name) // reading an embedded file can't fail
	return string(b)
}

// WritePage writes a result as a self-contained HTML page, which includes the plotting library uPlot. The page is an html/template
// that finds the result in .Result. It may use the templates of assets/parts.html, which need the result's Table method.
func WritePage(w io.Writer, page string, result any) error {
	t, err := template.Must(template.ParseFS(assets, "assets/parts.html")).New("page").Parse(page)
	if err != nil {
		return err
	}
	return t.Execute(w, map[string]any{
		"Result": result, "Licence": embedded("uplot-LICENSE.txt"),
		"Script": template.JS(embedded("uplot-1.6.32.iife.min.js")), //nolint:gosec // embedded asset
		"Style":  template.CSS(embedded("uplot-1.6.32.min.css")),    //nolint:gosec // embedded asset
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
