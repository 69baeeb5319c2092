package report

import (
	"encoding/csv"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/wire"
)

// Time formats a time of a report in RFC 3339 and UTC, or returns "" for nil.
func Time(t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}
	return t.AsTime().Format(time.RFC3339)
}

// WriteCSV writes a header, and one row for each check.
func (r *Report) WriteCSV(out io.Writer) error {
	rows := [][]string{{
		"name", "namespace", "display_name", "month", "start_time", "end_time", "uptime_percent", "measured_seconds", "excluded_seconds",
		"paused_seconds", "down_seconds", "outages", "outages_incomplete", "objective_percent", "error_budget_seconds",
		"error_budget_left_seconds", "targets", "deleted", "dependency_down_seconds",
	}}
	for _, c := range r.Checks {
		rows = append(rows, []string{
			c.GetName(), c.GetNamespace(), textCell(c.GetDisplayName()), r.Month.String(), Time(c.GetStartTime()), Time(c.GetEndTime()),
			Percent(c), secondsCell(c.GetMeasured()), secondsCell(c.GetExcluded()), secondsCell(c.GetPaused()), secondsCell(c.GetDowntime()),
			fmt.Sprint(c.GetOutageCount()), fmt.Sprint(c.GetOutagesIncomplete()), Objective(c), secondsCell(c.GetErrorBudget()),
			secondsCell(c.GetErrorBudgetLeft()), fmt.Sprint(c.GetTargets()), fmt.Sprint(c.GetDeleted()), secondsCell(c.GetDependencyDown()),
		})
	}
	return csv.NewWriter(out).WriteAll(rows)
}

// WriteOutagesCSV writes a header, and one row for each listed outage.
func (r *Report) WriteOutagesCSV(out io.Writer) error {
	rows := [][]string{{"name", "namespace", "start_time", "end_time", "down_seconds", "count", "target", "node", "reason", "list_incomplete"}}
	for _, c := range r.Checks {
		for _, o := range c.GetOutages() {
			rows = append(rows, []string{
				c.GetName(), c.GetNamespace(), Time(o.GetStartTime()), Time(o.GetEndTime()), secondsCell(o.GetDuration()), fmt.Sprint(o.GetCount()),
				textCell(o.GetTarget()), o.GetNode(), wire.Text(o.GetReason()), fmt.Sprint(c.GetOutagesIncomplete()),
			})
		}
	}
	return csv.NewWriter(out).WriteAll(rows)
}

func secondsCell(d *durationpb.Duration) string {
	if d == nil {
		return ""
	}
	return fmt.Sprint(Seconds(d))
}

// formulaStart matches where a spreadsheet may begin a formula. In many countries, it splits cells
// at semicolons and not at commas.
// Source: https://owasp.org/www-community/attacks/CSV_Injection.
var formulaStart = regexp.MustCompile(`(^|;)([\s\p{Z}"]*[-=+@－＝＋＠])`)

// textCell returns a user's text as one line, with an apostrophe before anything that a spreadsheet
// would run as a formula.
func textCell(text string) string {
	return formulaStart.ReplaceAllString(excerpt.OneLine(text), "$1'$2")
}

// listJSON, checkJSON and outageJSON are the JSON form of a report. Durations are numbers, so that
// scripts can compute with them.
type listJSON struct {
	Kind     string      `json:"kind"`
	Month    string      `json:"month"`
	Items    []checkJSON `json:"items"`
	Warnings []string    `json:"warnings,omitempty"`
}

type checkJSON struct {
	Name                   string       `json:"name"`
	Namespace              string       `json:"namespace"`
	DisplayName            string       `json:"displayName,omitempty"`
	Deleted                bool         `json:"deleted"`
	StartTime              string       `json:"startTime"`
	EndTime                string       `json:"endTime"`
	Targets                int32        `json:"targets"`
	Uptime                 *float64     `json:"uptime"`
	MeasuredSeconds        int64        `json:"measuredSeconds"`
	ExcludedSeconds        int64        `json:"excludedSeconds"`
	PausedSeconds          int64        `json:"pausedSeconds"`
	DependencyDownSeconds  int64        `json:"dependencyDownSeconds"`
	DowntimeSeconds        int64        `json:"downtimeSeconds"`
	Objective              float64      `json:"objective,omitempty"`
	ErrorBudgetSeconds     *int64       `json:"errorBudgetSeconds,omitempty"`
	ErrorBudgetLeftSeconds *int64       `json:"errorBudgetLeftSeconds,omitempty"`
	OutageCount            int32        `json:"outageCount"`
	OutagesIncomplete      bool         `json:"outagesIncomplete"`
	Outages                []outageJSON `json:"outages"`
}

type outageJSON struct {
	StartTime       string `json:"startTime"`
	EndTime         string `json:"endTime,omitempty"`
	DurationSeconds int64  `json:"durationSeconds"`
	Count           int32  `json:"count"`
	Target          string `json:"target"`
	Node            string `json:"node,omitempty"`
	Reason          string `json:"reason"`
}

// WriteJSON writes the report as a list, with one item for each check.
func (r *Report) WriteJSON(out io.Writer) error {
	list := listJSON{Kind: "List", Month: r.Month.String(), Items: []checkJSON{}, Warnings: r.Warnings}
	for _, c := range r.Checks {
		list.Items = append(list.Items, newCheckJSON(c))
	}
	encoder := json.NewEncoder(out)
	encoder.SetIndent("", "  ")
	return encoder.Encode(list)
}

func newCheckJSON(c *musterv1.CheckReport) checkJSON {
	item := checkJSON{
		Name: c.GetName(), Namespace: c.GetNamespace(), DisplayName: c.GetDisplayName(), Deleted: c.GetDeleted(),
		StartTime: Time(c.GetStartTime()), EndTime: Time(c.GetEndTime()), Targets: c.GetTargets(), Uptime: c.Uptime,
		MeasuredSeconds: Seconds(c.GetMeasured()), ExcludedSeconds: Seconds(c.GetExcluded()), PausedSeconds: Seconds(c.GetPaused()),
		DependencyDownSeconds: Seconds(c.GetDependencyDown()), DowntimeSeconds: Seconds(c.GetDowntime()), Objective: c.GetObjective(),
		OutageCount: c.GetOutageCount(), OutagesIncomplete: c.GetOutagesIncomplete(), Outages: []outageJSON{},
	}
	if c.GetErrorBudget() != nil {
		item.ErrorBudgetSeconds, item.ErrorBudgetLeftSeconds = new(Seconds(c.GetErrorBudget())), new(Seconds(c.GetErrorBudgetLeft()))
	}
	for _, o := range c.GetOutages() {
		item.Outages = append(item.Outages, outageJSON{
			StartTime: Time(o.GetStartTime()), EndTime: Time(o.GetEndTime()), DurationSeconds: Seconds(o.GetDuration()), Count: o.GetCount(),
			Target: o.GetTarget(), Node: o.GetNode(), Reason: wire.Text(o.GetReason()),
		})
	}
	return item
}
