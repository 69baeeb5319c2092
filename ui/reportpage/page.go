// Package reportpage reads the report of a month for the page, and words it for the template
// "report".
// That report is a document of its own. It has no menu, no script and no live state, because a
// customer gets it as it is.
package reportpage

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/report"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/ui/phrase"
)

// Page is the data of the template "report".
type Page struct {
	// Site is empty if the cluster has no name of its own.
	Site    string
	HasLogo bool
	// Selector and Namespace are what the visitor has typed.
	Selector, Namespace string
	// Errors has a text for each wrong field of the form, by its name. The name "" is for any other
	// failure.
	Errors map[string]string
	Months []Month
	// Title names the month. The remaining fields are empty after an error.
	Title     string
	IsRunning bool
	// Labels says whose report this is, such as "customer: acme". It may be empty.
	Labels string
	// CSV, OutagesCSV and JSON are links.
	CSV, OutagesCSV, JSON string
	Warnings              []string
	Rows                  []Row
	// These fields say which columns and explanations the rows need.
	HasObjectives, HasMeans bool
}

// Month is a choice in the form.
type Month struct {
	Value, Title string
	Selected     bool
}

// Row has the texts about one check. An empty text is left out.
type Row struct {
	Title string
	// Period is empty if the row covers the whole month.
	Period                           string
	Targets, OutageCount             int32
	Uptime, Objective                string
	Measured, Excluded, Paused, Down string
	DependencyNote                   string
	Budget, BudgetLeft               string
	Missed, Incomplete               bool
	Outages                          []Outage
}

// Outage has the texts about one outage. Count is more than 1 if it stands for several short ones.
type Outage struct {
	Start, End, Down string
	Count            int32
}

// NewPage returns a page that has only the form. ShowReport or ShowError adds the rest.
func NewPage(site string, hasLogo bool, query report.Query) *Page {
	page := &Page{HasLogo: hasLogo, Selector: query.Selector, Namespace: query.Namespace, Errors: map[string]string{}}
	if site != "muster" {
		page.Site = site
	}
	page.offerMonths(check.MonthOf(time.Now()), query.Month)
	return page
}

func monthTitle(month check.Month) string { return month.Start().Format("January 2006") }

func (p *Page) offerMonths(running check.Month, selected string) {
	p.Months = nil
	for month := running; month >= running-check.KeptMonths; month-- {
		p.Months = append(p.Months, Month{month.String(), monthTitle(month), month.String() == selected})
	}
}

// ShowError adds the error of a read, and returns the HTTP status for it.
func (p *Page) ShowError(err error) int {
	if errors.Is(err, report.ErrTooManyChecks) {
		p.Errors["selector"] = fmt.Sprintf("More than %d checks match. Select fewer, or use \"muster report\".", maxChecks)
		return http.StatusBadRequest
	}
	for _, wrong := range apicall.FieldViolations(err) {
		field := "selector"
		if wrong.GetField() == "month" {
			field = "month"
		}
		p.Errors[field] = wrong.GetDescription()
	}
	if len(p.Errors) > 0 {
		return http.StatusBadRequest
	}
	p.Errors[""] = phrase.Cause(err)
	return http.StatusServiceUnavailable
}

// ShowReport adds the report that was read for the query.
func (p *Page) ShowReport(r *report.Report, query report.Query) {
	p.offerMonths(r.Running, r.Month.String())
	p.Title, p.IsRunning, p.Warnings = monthTitle(r.Month), r.Month == r.Running, r.Warnings
	p.Labels = selectedLabels(query.Selector)
	fileLink := func(format string) string {
		values := url.Values{"month": {r.Month.String()}, "namespace": {query.Namespace}, "selector": {query.Selector}, "format": {format}}
		return "./report?" + values.Encode()
	}
	p.CSV, p.OutagesCSV, p.JSON = fileLink("csv"), fileLink("outages"), fileLink("json")
	uses := map[string]int{}
	for _, c := range r.Checks {
		uses[cmp.Or(c.GetDisplayName(), c.GetName())]++
	}
	for _, c := range r.Checks {
		row := newRow(c, r.Month)
		if uses[row.Title] > 1 {
			row.Title += " (" + strings.TrimPrefix(c.GetNamespace()+"/"+c.GetName(), "default/") + ")"
		}
		p.Rows = append(p.Rows, row)
		p.HasObjectives = p.HasObjectives || row.Objective != ""
		p.HasMeans = p.HasMeans || row.Targets > 1
	}
	slices.SortStableFunc(p.Rows, func(a, b Row) int { return strings.Compare(strings.ToLower(a.Title), strings.ToLower(b.Title)) })
}

// selectedLabels words the values that a selector asks for. It leaves out the other terms, because
// one such as "customer!=globex" names someone whom the report is not about.
func selectedLabels(text string) string {
	selector, _ := spec.ParseSelector(text) // the coordinator has accepted it
	var terms []string
	for _, e := range selector.Expressions {
		if e.Operator == spec.In {
			terms = append(terms, e.Key+": "+strings.Join(e.Values, ", "))
		}
	}
	return strings.Join(terms, " · ")
}

func newRow(c *musterv1.CheckReport, month check.Month) Row {
	at := func(t *timestamppb.Timestamp) string {
		switch {
		case t == nil:
			return "ongoing"
		case t.AsTime().Equal(month.End()):
			return "the end of the month"
		}
		return t.AsTime().Format("Jan 2, 15:04:05")
	}
	row := Row{
		Title: cmp.Or(c.GetDisplayName(), c.GetName()), Targets: c.GetTargets(), Uptime: report.Percent(c), Objective: report.Objective(c),
		Measured: report.Duration(c.GetMeasured(), " "), Excluded: report.Duration(c.GetExcluded(), " "),
		Down: report.Duration(c.GetDowntime(), " "), OutageCount: c.GetOutageCount(), Incomplete: c.GetOutagesIncomplete(),
		DependencyNote: report.DependencyNote(c, " "),
	}
	if !c.GetStartTime().AsTime().Equal(month.Start()) || !c.GetEndTime().AsTime().Equal(month.End()) {
		row.Period = at(c.GetStartTime()) + " to " + at(c.GetEndTime())
	}
	if c.GetPaused().AsDuration() > 0 {
		row.Paused = report.Duration(c.GetPaused(), " ")
	}
	if left := c.GetErrorBudgetLeft(); left != nil {
		row.Budget, row.BudgetLeft = report.Duration(c.GetErrorBudget(), " "), report.Duration(left, " ")
		row.Missed = left.AsDuration() < 0
	}
	for _, o := range c.GetOutages() {
		down := report.Duration(o.GetDuration(), " ")
		row.Outages = append(row.Outages, Outage{at(o.GetStartTime()), at(o.GetEndTime()), down, o.GetCount()})
	}
	return row
}
