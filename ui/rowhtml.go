package ui

import (
	"html/template"
	"strings"

	"github.com/musterhq/muster/ui/kept"
	"github.com/musterhq/muster/ui/places"
)

// rowData is the data of a template that renders one row.
type rowData struct {
	View *view
	Row  any
}

// htmlID identifies a rendered part of a row.
type htmlID struct {
	part, view, timeRange string
	row                   any
}

// Row renders one row of a list with the named template, or returns its HTML from an earlier view.
// So the template may read from the view only what inputsOf names.
func (v *view) Row(name string, row any) (template.HTML, error) {
	type rendered struct {
		html template.HTML
		err  error
	}
	id, inputs := v.inputsOf(row)
	r := kept.Result(v.html, htmlID{name, v.Name, v.Range.Name, id}, inputs, func() rendered {
		var b strings.Builder
		err := v.templates.ExecuteTemplate(&b, name, rowData{v, row})
		return rendered{template.HTML(b.String()), err}
	})
	return r.html, r.err
}

// inputsOf returns what identifies a row, and what else its HTML depends on.
func (v *view) inputsOf(row any) (id any, inputs []any) {
	switch r := row.(type) {
	case *publicCheck:
		return r, v.barInputs(r)
	case *pod:
		return r, []any{kept.List(v.Details.Probes)}
	case *node:
		inputs = []any{v.VotesOf(r), len(v.All.Pods) > 0}
		for _, p := range v.PodsOn(r) {
			inputs = append(inputs, p)
		}
		return r, inputs
	case *places.Row:
		for _, cell := range r.Cells {
			inputs = append(inputs, cell)
		}
		return r.Target, inputs
	}
	return row, nil
}

// TargetBar renders the bar of a target, or returns its HTML from an earlier view.
func (v *view) TargetBar(t *target) template.HTML {
	return kept.Result(v.html, htmlID{"bar", v.Name, v.Range.Name, t}, v.barInputs(t), func() template.HTML { return v.Bar(t).HTML() })
}

// barInputs returns what the bar of a row depends on, other than the row.
func (v *view) barInputs(r hasBar) []any {
	return []any{v.Axis, v.Stale != nil, v.Axis.EquivalentEnd(v.barEnd(), r.base().past).UnixNano()}
}
