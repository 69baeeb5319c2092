package ui

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/report"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
)

// The report of a month is a document of its own. It has no menu, no script and no live state, because a customer gets it as it is.

const (
	reportPath = "report"
	// maxReportChecks limits the checks of a report on the page. With their outages, they take up to about 50 MB.
	maxReportChecks = 1000
	// reportInterval is the shortest time between two reads of a report, by all visitors together. reportLifetime is how long the last
	// report is served again, so that its files have the figures that the visitor has just seen.
	reportInterval, reportLifetime = 500 * time.Millisecond, 5 * time.Second
	// reportTimeout limits the wait for a turn and the read.
	reportTimeout = 15 * time.Second
)

var errReportsBusy = errors.New("too many reports are requested at once")

// reportReader reads one report at a time, and keeps the last one.
type reportReader struct {
	checks musterv1.CheckServiceClient
	pace   *rate.Limiter
	// turn is a semaphore that guards the fields below.
	turn    chan struct{}
	query   report.Query
	last    *report.Report
	expires time.Time
}

func newReportReader(checks musterv1.CheckServiceClient) *reportReader {
	return &reportReader{checks: checks, pace: rate.NewLimiter(rate.Every(reportInterval), 1), turn: make(chan struct{}, 1)}
}

func (r *reportReader) read(ctx context.Context, query report.Query) (*report.Report, error) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	select {
	case r.turn <- struct{}{}:
		defer func() { <-r.turn }()
	case <-ctx.Done():
		return nil, errReportsBusy
	}
	if query == r.query && time.Now().Before(r.expires) {
		return r.last, nil
	}
	if err := r.pace.Wait(ctx); err != nil {
		return nil, errReportsBusy
	}
	read, err := report.Read(ctx, r.checks, query, maxReportChecks)
	if err == nil {
		r.query, r.last, r.expires = query, read, time.Now().Add(reportLifetime)
	}
	return read, err
}

// reportPage is the data of the template "report".
type reportPage struct {
	// Site is empty if the cluster has no name of its own.
	Site    string
	HasLogo bool
	// Selector and Namespace are what the visitor has typed.
	Selector, Namespace string
	// Errors has a text for each wrong field of the form, by its name. The name "" is for any other failure.
	Errors map[string]string
	Months []reportMonth
	// Title names the month. The remaining fields are empty after an error.
	Title     string
	IsRunning bool
	// CSV, OutagesCSV and JSON are links.
	CSV, OutagesCSV, JSON string
	Warnings              []string
	Rows                  []reportRow
	// These fields say which columns and explanations the rows need.
	HasObjectives, HasMeans bool
}

type reportMonth struct {
	Value, Title string
	Selected     bool
}

// reportRow has the texts about one check. An empty text is left out.
type reportRow struct {
	Title string
	// Period is empty if the row covers the whole month.
	Period                           string
	Targets, OutageCount             int32
	Uptime, Objective                string
	Measured, Excluded, Paused, Down string
	Budget, BudgetLeft               string
	Missed, Incomplete               bool
	Outages                          []reportOutage
}

type reportOutage struct {
	Start, End, Down string
	Count            int32
}

// serveReport responds with the report of a month, as a document or as a file.
func (s *Server) serveReport(w http.ResponseWriter, r *http.Request) {
	form := r.URL.Query()
	query := report.Query{Month: form.Get("month"), Namespace: strings.TrimSpace(form.Get("namespace")), Selector: form.Get("selector")}
	read, err := s.reports.read(r.Context(), query)
	page := newReportPage(&s.cfg, query)
	code := http.StatusOK
	if err != nil {
		code = page.showError(err)
	} else {
		page.showReport(read, query)
	}
	var body bytes.Buffer
	contentType, fileName := "text/html", ""
	switch format := form.Get("format"); {
	case err != nil || format == "":
		err = s.templates.ExecuteTemplate(&body, reportPath, page)
	case format == "csv":
		contentType, fileName = "text/csv", "uptime-"+read.Month.String()+".csv"
		err = read.WriteCSV(&body)
	case format == "outages":
		contentType, fileName = "text/csv", "outages-"+read.Month.String()+".csv"
		err = read.WriteOutagesCSV(&body)
	case format == "json":
		contentType, fileName = "application/json", "uptime-"+read.Month.String()+".json"
		err = read.WriteJSON(&body)
	default:
		http.Error(w, "format: want csv, outages or json", http.StatusBadRequest)
		return
	}
	if err != nil {
		s.log.Error("cannot render a view", "path", reportPath, "err", err)
		http.Error(w, "The page has a bug. The log of muster ui has the cause.", http.StatusInternalServerError)
		return
	}
	if fileName != "" {
		w.Header().Set("Content-Disposition", `attachment; filename="`+fileName+`"`)
	}
	w.Header().Set("Content-Type", contentType+"; charset=utf-8")
	w.WriteHeader(code)
	_, _ = body.WriteTo(w) // fails only if the client has gone
}

func newReportPage(cfg *Config, query report.Query) *reportPage {
	page := &reportPage{HasLogo: cfg.logo != nil, Selector: query.Selector, Namespace: query.Namespace, Errors: map[string]string{}}
	if cfg.Site != "muster" {
		page.Site = cfg.Site
	}
	page.offerMonths(check.MonthOf(time.Now()), query.Month)
	return page
}

func monthTitle(month check.Month) string { return month.Start().Format("January 2006") }

func (p *reportPage) offerMonths(running check.Month, selected string) {
	p.Months = nil
	for month := running; month >= running-check.KeptMonths; month-- {
		p.Months = append(p.Months, reportMonth{month.String(), monthTitle(month), month.String() == selected})
	}
}

// showError adds the error of a read, and returns the HTTP status for it.
func (p *reportPage) showError(err error) int {
	if errors.Is(err, report.ErrTooManyChecks) {
		p.Errors["selector"] = fmt.Sprintf("More than %d checks match. Select fewer, or use \"muster report\".", maxReportChecks)
		return http.StatusBadRequest
	}
	for _, wrong := range cli.FieldViolations(err) {
		field := "selector"
		if wrong.GetField() == "month" {
			field = "month"
		}
		p.Errors[field] = wrong.GetDescription()
	}
	if len(p.Errors) > 0 {
		return http.StatusBadRequest
	}
	p.Errors[""] = message(err)
	return http.StatusServiceUnavailable
}

func (p *reportPage) showReport(r *report.Report, query report.Query) {
	p.offerMonths(r.Running, r.Month.String())
	p.Title, p.IsRunning, p.Warnings = monthTitle(r.Month), r.Month == r.Running, r.Warnings
	fileLink := func(format string) string {
		values := url.Values{"month": {r.Month.String()}, "namespace": {query.Namespace}, "selector": {query.Selector}, "format": {format}}
		return "./" + reportPath + "?" + values.Encode()
	}
	p.CSV, p.OutagesCSV, p.JSON = fileLink("csv"), fileLink("outages"), fileLink("json")
	uses := map[string]int{}
	for _, c := range r.Checks {
		uses[cmp.Or(c.GetDisplayName(), c.GetName())]++
	}
	for _, c := range r.Checks {
		row := newReportRow(c, r.Month)
		if uses[row.Title] > 1 {
			row.Title += " (" + strings.TrimPrefix(c.GetNamespace()+"/"+c.GetName(), "default/") + ")"
		}
		p.Rows = append(p.Rows, row)
		p.HasObjectives = p.HasObjectives || row.Objective != ""
		p.HasMeans = p.HasMeans || row.Targets > 1
	}
	slices.SortStableFunc(p.Rows, func(a, b reportRow) int { return strings.Compare(strings.ToLower(a.Title), strings.ToLower(b.Title)) })
}

func newReportRow(c *musterv1.CheckReport, month check.Month) reportRow {
	at := func(t *timestamppb.Timestamp) string {
		switch {
		case t == nil:
			return "ongoing"
		case t.AsTime().Equal(month.End()):
			return "the end of the month"
		}
		return t.AsTime().Format("Jan 2, 15:04:05")
	}
	row := reportRow{
		Title: cmp.Or(c.GetDisplayName(), c.GetName()), Targets: c.GetTargets(), Uptime: report.Percent(c), Objective: report.Objective(c),
		Measured: report.Duration(c.GetMeasured(), " "), Excluded: report.Duration(c.GetExcluded(), " "),
		Down: report.Duration(c.GetDowntime(), " "), OutageCount: c.GetOutageCount(), Incomplete: c.GetOutagesIncomplete(),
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
		row.Outages = append(row.Outages, reportOutage{at(o.GetStartTime()), at(o.GetEndTime()), down, o.GetCount()})
	}
	return row
}
