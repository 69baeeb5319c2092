package checks

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/apicall/report"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
)

// ReportCommand returns "muster report".
func ReportCommand(o *command.Options) *cobra.Command {
	var month string
	var outages bool
	cmd := &cobra.Command{
		Use: "report [--month YYYY-MM] [-l SELECTOR]", Args: cobra.NoArgs, Short: "Show the uptime of checks in a calendar month",
		Long: `Show the uptime of each check in a UTC month, also of deleted checks. The page of "muster ui" has the same report for printing.

MEASURED and EXCLUDED add up to the time between FROM and TO. Time is excluded while a check is paused or Unknown, or no coordinator runs.
DOWN is a part of MEASURED. With several targets, these times are the mean of the targets.
BUDGET-LEFT is the downtime that spec.objective allows in the measured time, minus DOWN.`,
		Example: `  muster report
  muster report --month 2026-11 -l customer=acme -o csv > acme-2026-11.csv
  muster report --month 2026-11 --outages`,
		RunE: o.Run(func(ctx context.Context, c *object.Client, _ []string) error {
			r, err := readReport(ctx, o, c, month)
			if err != nil {
				return err
			}
			c.Warnings = append(c.Warnings, r.Warnings...)
			if outages {
				c.Warnings = append(c.Warnings, outageWarnings(r)...)
			}
			return printReport(o, r, outages)
		}),
	}
	cmd.Flags().StringVar(&month, "month", "", "UTC month as `YYYY-MM`, at most 25 months back (default: the running month)")
	cmd.Flags().BoolVar(&outages, "outages", false, "print one row for each outage instead; JSON always has them")
	o.ObjectFlags(cmd, cobra.NoFileCompletions)
	o.ListFlags(cmd)
	o.OutputFlag(cmd, "csv", "json")
	guardFlags(cmd.Flags(), refuseRepetition, "month", "selector")
	guardFlags(cmd.Flags(), refuseEmpty, "selector")
	guardFlags(cmd.Flags(), func(text string, _ bool) error {
		_, err := check.ParseMonth(text)
		return err
	}, "month")
	return cmd
}

func readReport(ctx context.Context, o *command.Options, c *object.Client, month string) (*report.Report, error) {
	query := report.Query{Month: month, Namespace: o.Namespace, Selector: o.Selector}
	if o.AllNamespaces {
		query.Namespace = ""
	}
	r, err := report.Read(ctx, c.Checks, query, math.MaxInt)
	if wrong := apicall.FieldViolations(err); len(wrong) > 0 {
		flags := map[string]string{"month": "--month", "label_selector": "-l"}
		return nil, cli.Usagef("%s: %s", cmp.Or(flags[wrong[0].GetField()], wrong[0].GetField()), wrong[0].GetDescription())
	}
	return r, err
}

// outageWarnings says what the list of outages leaves out.
func outageWarnings(r *report.Report) (warnings []string) {
	var incomplete, excluded []string
	for _, c := range r.Checks {
		if c.GetOutagesIncomplete() {
			incomplete = append(incomplete, c.GetName())
		}
		if report.Seconds(c.GetDependencyDown()) > 0 {
			excluded = append(excluded, report.Duration(c.GetDependencyDown(), "")+" of "+c.GetName())
		}
	}
	if incomplete != nil {
		warnings = append(warnings, "the list of outages is incomplete for "+excerpt.List(incomplete)+"; the totals count all outages")
	}
	if excluded != nil {
		warnings = append(warnings, "the time without an answer while a dependency was down is not listed: "+excerpt.List(excluded))
	}
	return warnings
}

func printReport(o *command.Options, r *report.Report, outages bool) error {
	out := o.Env.Stdout
	switch {
	case o.Output == "json":
		return r.WriteJSON(out)
	case o.Output == "csv" && outages:
		return r.WriteOutagesCSV(out)
	case o.Output == "csv":
		return r.WriteCSV(out)
	}
	what, lines := "checks", checkLines(r)
	if outages {
		what, lines = "outages", outageLines(r)
	}
	if len(lines) == 1 {
		return o.PrintNone(kind.Check, what+" of "+r.Month.String())
	}
	if !o.AllNamespaces {
		lines = output.Map(lines, func(line []string) []string { return slices.Delete(line, 1, 2) })
	}
	return output.Table(out, lines[0], lines[1:])
}

// checkLines returns the header and the rows of the table of checks. The second column is the
// namespace.
func checkLines(r *report.Report) [][]string {
	percent := func(number string) string {
		if number == "" {
			return "-"
		}
		return number + "%"
	}
	lines := [][]string{
		{"NAME", "NAMESPACE", "UPTIME", "MEASURED", "EXCLUDED", "DOWN", "OUTAGES", "OBJECTIVE", "BUDGET-LEFT", "FROM", "TO", "NOTE"},
	}
	for _, c := range r.Checks {
		left := "-"
		if c.GetErrorBudgetLeft() != nil {
			left = report.Duration(c.GetErrorBudgetLeft(), "")
		}
		lines = append(lines, []string{
			c.GetName(), c.GetNamespace(), percent(report.Percent(c)), report.Duration(c.GetMeasured(), ""), report.Duration(c.GetExcluded(), ""),
			report.Duration(c.GetDowntime(), ""), fmt.Sprint(c.GetOutageCount()), percent(report.Objective(c)), left,
			report.Time(c.GetStartTime()), report.Time(c.GetEndTime()), reportNote(c),
		})
	}
	return lines
}

func reportNote(c *musterv1.CheckReport) string {
	var notes []string
	if c.GetDeleted() {
		notes = append(notes, "deleted")
	}
	if c.GetTargets() > 1 {
		notes = append(notes, fmt.Sprintf("mean of %d targets", c.GetTargets()))
	}
	if note := report.DependencyNote(c, ""); note != "" {
		notes = append(notes, note)
	}
	if c.GetOutagesIncomplete() {
		notes = append(notes, "list of outages incomplete")
	}
	return strings.Join(notes, ", ")
}

// outageLines is like checkLines, for the table of outages.
func outageLines(r *report.Report) [][]string {
	lines := [][]string{{"NAME", "NAMESPACE", "START", "END", "DOWN", "TARGET", "REASON"}}
	for _, c := range r.Checks {
		for _, o := range c.GetOutages() {
			lines = append(lines, []string{
				c.GetName(), c.GetNamespace(), report.Time(o.GetStartTime()), cmp.Or(report.Time(o.GetEndTime()), "ongoing"),
				report.Duration(o.GetDuration(), ""), excerpt.OneLine(display.Target(o)), display.OutageReason(o),
			})
		}
	}
	return lines
}
