package loadtest

import (
	"embed"
	"html/template"
	"io"
)

// assets contains the report templates and an unmodified copy of uPlot 1.6.32 from npm (https://github.com/leeoniya/uPlot, MIT).
//
//go:embed assets
var assets embed.FS

func embedded(name string) string {
	b, _ := assets.ReadFile("assets/" + name) // reading an embedded file can't fail
	return string(b)
}

// Report writes the result of a probe test as a self-contained HTML page with plots.
func Report(w io.Writer, r *Result) error {
	return writePage(w, "report.html", map[string]any{"Result": r, "Table": r.Table(), "Series": r.Series, "Curves": r.Curves})
}

// ReportIngest writes the result of an ingest test as a self-contained HTML page.
func ReportIngest(w io.Writer, r *IngestResult) error {
	return writePage(w, "ingest.html", map[string]any{"Result": r, "Table": r.Table(), "Series": r.Series, "Curve": r.Curve})
}

// ReportFleet writes the result of a fleet test as a self-contained HTML page.
func ReportFleet(w io.Writer, r *FleetResult) error {
	return writePage(w, "ingest.html", map[string]any{"Result": r, "Table": r.Table(), "Series": r.Series, "Curve": r.Curve})
}

// writePage renders the named HTML template. It includes the plotting library uPlot in the page.
func writePage(w io.Writer, name string, data map[string]any) error {
	page, err := template.ParseFS(assets, "assets/"+name, "assets/parts.html")
	if err != nil {
		return err
	}
	data["Licence"] = embedded("uplot-LICENSE.txt")
	data["Script"] = template.JS(embedded("uplot-1.6.32.iife.min.js")) //nolint:gosec // embedded asset
	data["Style"] = template.CSS(embedded("uplot-1.6.32.min.css"))     //nolint:gosec // embedded asset
	return page.Execute(w, data)
}
