package ui

import (
	"cmp"
	"slices"
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
)

// maxGroups limits the groups that the overview shows. The overview divides pageRows rows among
// these groups.
// minGroupRows is the smallest number of rows that a group gets in this division.
const maxGroups, minGroupRows = 24, 6

// maxUnfolded is the largest number of targets for which the overview folds no group, because they
// all fit on a screen.
const maxUnfolded = 12

// group has the rows whose checks have the same label "group".
type group[R hasRow] struct {
	// Label and Title are empty for the rows without a group.
	Label, Title string
	// Counts and Total describe the whole group. Rows may be only a part of it.
	Counts []count
	Total  int
	Rows   []R
	// Folded is true if the view shows only the heading at first.
	Folded bool
}

// groupOf returns the label "group" of a check, and its name for display. The label can't have
// spaces, so an annotation with the same key may have a readable spelling. groupOf uses the
// annotation only if converting it to a label gives the label's current value. So an old annotation
// is ignored after the label has changed.
func groupOf(meta *musterv1.ObjectMeta) (label, title string) {
	label = meta.GetLabels()[check.LabelGroup]
	if text := meta.GetAnnotations()[check.LabelGroup]; text != "" && label != "" && display.LabelText(text) == label {
		return label, excerpt.Truncate(text, spec.MaxDisplayName)
	}
	return label, label
}

// grouped splits a sorted list into groups. The groups are ordered by their worst level, and then
// by label. Within one level, the rows without a group come last.
func grouped[R hasRow](list []R) (groups []*group[R]) {
	byLabel := map[string]*group[R]{}
	for _, r := range list {
		label := r.base().group
		g := byLabel[label]
		if g == nil {
			g = &group[R]{Label: label, Title: label}
			byLabel[label] = g
			groups = append(groups, g)
		}
		if g.Title == label {
			g.Title = r.base().groupTitle
		}
		g.Rows = append(g.Rows, r)
	}
	for _, g := range groups {
		g.Counts, g.Total = counts(g.Rows), len(g.Rows)
	}
	slices.SortFunc(groups, func(a, b *group[R]) int {
		order := func(g *group[R]) string { return cmp.Or(strings.ToLower(g.Label), "~") + " " + g.Label }
		return cmp.Or(int(b.Counts[0].State.Level-a.Counts[0].State.Level), strings.Compare(order(a), order(b)))
	})
	return groups
}

// groupsOf returns the groups of the rows that match the view's filter. Other views share them.
func groupsOf[R hasRow](v *view, list []R) []*group[R] {
	return summary(v.All, "groups that match "+v.Filter, list, grouped)
}

// overviewGroups returns the groups for the overview, at most maxGroups. If there are more than
// pageRows targets, each group keeps only its first rows. In a long list without a filter, the
// groups without a problem are folded.
func (v *view) overviewGroups(list []*target) (shown []group[*target]) {
	groups := first(groupsOf(v, list), maxGroups)
	mayFold := v.Filter == "" && len(list) > maxUnfolded && len(groups) > 1
	for _, whole := range groups {
		g := *whole
		g.Folded = mayFold && !g.Counts[0].State.IsProblem()
		if len(list) > pageRows {
			g.Rows = first(g.Rows, max(minGroupRows, pageRows/len(groups)))
		}
		shown = append(shown, g)
	}
	return shown
}

// pagedGroups returns the groups with their rows on the view's page. A group may continue on the
// next page.
func pagedGroups[R hasRow](v *view, list []R) (shown []group[R]) {
	room := len(paged(v, list, pageRows))
	skip := v.Pager.First - 1
	for _, whole := range groupsOf(v, list) {
		g := *whole
		skipped := min(skip, g.Total)
		g.Rows = first(g.Rows[skipped:], room)
		skip -= skipped
		room -= len(g.Rows)
		if len(g.Rows) > 0 {
			shown = append(shown, g)
		}
	}
	return shown
}
