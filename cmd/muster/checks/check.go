// Package checks implements the commands for checks, and the parts of "why", "probe" and "resume"
// that apply to a check.
package checks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/wire"
)

// Try lets the nodes make one attempt at each target of a check, and prints the results. It returns
// an error if any attempt fails, or if no attempt passes.
func Try(ctx context.Context, o *command.Options, c *object.Client, req *musterv1.RunCheckRequest) error {
	r, err := c.Checks.RunCheck(ctx, req)
	if err != nil {
		return err
	}
	if err := printResults(o, r.GetResults()); err != nil {
		return err
	}
	if rows := stepRows(r.GetResults()); len(rows) > 0 && o.Output != "json" {
		fmt.Fprintln(o.Env.Stdout)
		if err := output.Table(o.Env.Stdout, []string{"NODE", "TARGET", "STEP", "STATUS", "DURATION"}, rows); err != nil {
			return err
		}
	}
	if req.GetTrace() && o.Output != "json" {
		fmt.Fprintln(o.Env.Stdout)
		rows := output.Map(r.GetResults(), func(r *musterv1.CheckResult) []string {
			return []string{r.GetNode(), r.GetTarget(), display.PathText(r.GetPath())}
		})
		if err := output.Table(o.Env.Stdout, []string{"NODE", "TARGET", "PATH"}, rows); err != nil {
			return err
		}
	}
	warnOfLoginPages(o, r.GetResults())
	outcomes := output.Map(r.GetResults(), func(r *musterv1.CheckResult) string { return wire.Text(r.GetAttempt().GetOutcome()) })
	passed := slices.Contains(outcomes, "success") || slices.Contains(outcomes, "warning")
	return cli.ReportedIf(!passed || slices.Contains(outcomes, "failure"))
}

// stepRows returns one row for each step that an attempt has begun.
func stepRows(results []*musterv1.CheckResult) (rows [][]string) {
	for _, r := range results {
		for _, step := range r.GetAttempt().GetSteps() {
			status := "-"
			if step.GetStatusCode() != 0 {
				status = fmt.Sprint(step.GetStatusCode())
			}
			rows = append(rows, []string{r.GetNode(), r.GetTarget(), step.GetName(), status, display.Latency(step.GetDuration())})
		}
	}
	return rows
}

var resultHeader = []string{"TIME", "NODE", "OUTCOME", "DURATION", "TARGET", "MESSAGE"}

// resultWidths are column widths that fit typical values. They are fixed because the rows of a
// stream are not known in advance.
var resultWidths = []int{12, 12, 7, 8, 30}

func resultCells(r *musterv1.CheckResult) []string {
	a := r.GetAttempt()
	return []string{
		a.GetTime().AsTime().Local().Format("15:04:05.000"), cmp.Or(r.GetNode(), "-"), wire.Text(a.GetOutcome()),
		display.Latency(a.GetDuration()), r.GetTarget(), display.CheckAttempt(a),
	}
}

func printResults(o *command.Options, results []*musterv1.CheckResult) error {
	if o.Output == "json" {
		return output.JSONLines(o.Env.Stdout, output.Map(results, func(r *musterv1.CheckResult) any { return kind.ProtoJSON(r) }))
	}
	return output.Table(o.Env.Stdout, resultHeader, output.Map(results, resultCells))
}

// listTargets returns the targets of a check. It returns an error if the check does not exist.
func listTargets(ctx context.Context, o *command.Options, c *object.Client, name string) ([]*musterv1.CheckTarget, error) {
	targets, _, err := object.ListAll[*musterv1.CheckTarget](ctx, c, kind.CheckTarget, kind.Request{Namespace: o.Namespace, Name: name})
	if err == nil && len(targets) == 0 {
		return nil, &object.NotFoundError{Kind: kind.Check, Namespace: o.Namespace, Name: name}
	}
	return targets, err
}

func historyRequest(t *musterv1.CheckTarget) *musterv1.GetCheckHistoryRequest {
	return &musterv1.GetCheckHistoryRequest{Namespace: t.GetNamespace(), Name: t.GetCheck(), Target: t.GetTarget(), Node: t.GetNode()}
}

// History prints the latest probe attempts of a check. If onlyChanges is true, it instead prints
// the stored verdict changes of the check's targets.
func History(ctx context.Context, o *command.Options, c *object.Client, name string, limit int32, onlyChanges bool) error {
	if !onlyChanges {
		r, err := c.Checks.ListCheckResults(ctx, &musterv1.ListCheckResultsRequest{Namespace: o.Namespace, Name: name, Limit: limit})
		if err != nil {
			return err
		}
		return printResults(o, r.GetResults())
	}
	targets, err := listTargets(ctx, o, c, name)
	if err != nil {
		return err
	}
	var rows [][]string
	var records []any
	for _, target := range targets {
		r, err := c.Checks.GetCheckHistory(ctx, historyRequest(target))
		if err != nil {
			return err
		}
		records = append(records, kind.ProtoJSON(r.GetHistory()))
		first := len(rows)
		for _, t := range r.GetHistory().GetTransitions() {
			verdict := display.CheckVerdict(t.GetVerdict())
			if t.GetPaused() {
				verdict += ",Paused"
			}
			if t.GetUrlChanged() {
				verdict += ",URLChanged"
				for _, row := range rows[first:] {
					row[2] = check.TargetName("(earlier URL)", target.GetNode())
				}
			}
			reason := append([]string{display.CheckReason(t.GetReason(), t.GetMessage())}, display.LastHopNote(t.GetVotes())...)
			rows = append(rows, []string{display.LocalTime(t.GetTime()), verdict, display.Target(target), strings.Join(reason, ". ")})
		}
	}
	if o.Output == "json" {
		return output.JSONLines(o.Env.Stdout, records)
	}
	return output.Table(o.Env.Stdout, []string{"TIME", "VERDICT", "TARGET", "REASON"}, rows)
}

// Series prints the latency of a check's targets over time. The parameter since is how far back the
// output starts, such as 12 hours. The parameter step is the time that one row covers, and 0
// selects the default.
func Series(ctx context.Context, o *command.Options, c *object.Client, name string, since, step time.Duration) error {
	targets, err := listTargets(ctx, o, c, name)
	if err != nil {
		return err
	}
	var rows [][]string
	var lines []any
	var peak *musterv1.CheckPoint
	for _, target := range targets {
		r, err := c.Checks.GetCheckSeries(ctx, &musterv1.GetCheckSeriesRequest{
			Namespace: o.Namespace, Name: name, Target: target.GetTarget(), Node: target.GetNode(),
			Since: durationpb.New(since), Step: durationpb.New(step),
		})
		if err != nil {
			return err
		}
		c.Warnings = append(c.Warnings, r.GetWarnings()...)
		for _, p := range r.GetPoints() {
			if p.GetMean().AsDuration() > peak.GetMean().AsDuration() {
				peak = p
			}
			// ProtoJSON omits fields whose value is zero. Each line must have all keys, so they are
			// added here.
			line := kind.ProtoJSON(p)
			maps.Copy(line, map[string]any{"failedRatio": p.GetFailedRatio(), "mean": line["mean"], "max": line["max"]})
			line["target"] = target.GetTarget()
			if target.GetNode() != "" {
				line["node"] = target.GetNode()
			}
			lines = append(lines, line)
			rows = append(rows, []string{
				display.LocalTime(p.GetTime()), display.Target(target), fmt.Sprint(p.GetAttempts()), fmt.Sprintf("%.3g%%", 100*p.GetFailedRatio()),
				display.Latency(p.GetMean()), display.Latency(p.GetMax()),
			})
		}
	}
	if o.Output == "json" {
		return output.JSONLines(o.Env.Stdout, lines)
	}
	// Use defer to print the highest latency after the table. Above a long table, this line would
	// scroll off the screen.
	if peak != nil {
		defer fmt.Fprintf(o.Env.Stderr, "the highest mean was %s at %s\n", display.Latency(peak.GetMean()), display.LocalTime(peak.GetTime()))
	}
	return output.Table(o.Env.Stdout, []string{"TIME", "TARGET", "ATTEMPTS", "FAILED", "MEAN", "MAX"}, rows)
}

// Tail prints each new attempt of a check until ctx is canceled.
func Tail(ctx context.Context, o *command.Options, c *object.Client, name string) error {
	stream, err := c.Checks.WatchCheckResults(ctx, &musterv1.WatchCheckResultsRequest{Namespace: o.Namespace, Name: name})
	if err != nil {
		return err
	}
	header := [][]string{resultHeader}
	return object.ReceiveAll(stream, func(m *musterv1.WatchCheckResultsResponse) error {
		o.WarnOfDropped(m.GetDropped())
		if o.Output == "json" {
			return printResults(o, m.GetResults())
		}
		_, err := fmt.Fprint(o.Env.Stdout, output.AlignTo(append(header, output.Map(m.GetResults(), resultCells)...), resultWidths))
		header = nil
		return err
	})
}

// checkName returns NAME for the arguments "check/NAME" and "check NAME", and otherwise "".
func checkName(args []string) string {
	if objects, _ := command.ParseNames(args); len(objects) == 1 && objects[0].Kind == kind.Check {
		return objects[0].Name
	}
	return ""
}

// Accept extends a command for pods, so that it also accepts a check. If the arguments name a
// check, the command calls f instead of its own function.
func Accept(o *command.Options, cmd *cobra.Command, f func(ctx context.Context, o *command.Options, c *object.Client, name string) error) {
	validate, run := cmd.Args, cmd.RunE
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if checkName(args) == "" {
			return validate(cmd, args)
		} else if cmd.Flags().Changed("container") || cmd.Flags().Changed("kind") {
			return cli.Usagef("--container and --kind apply only to pods")
		}
		return nil
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		name := checkName(args)
		if name == "" {
			return suggestCheck(cmd.Context(), o, run(cmd, args))
		}
		return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
			return o.Ref(kind.Check, name).WrapNotFound(f(ctx, o, c, name))
		})
	}
}

// suggestCheck helps a user who has passed the name of a check without "check/". If err is about a
// missing pod, and a check has the same name, it returns an error with that hint. Otherwise it
// returns err.
func suggestCheck(ctx context.Context, o *command.Options, err error) error {
	missing, ok := errors.AsType[*object.NotFoundError](err)
	if !ok {
		return err
	}
	if o.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
		_, err := c.Checks.GetCheck(ctx, &musterv1.GetCheckRequest{Namespace: missing.Namespace, Name: missing.Name})
		return err
	}) != nil {
		return err
	}
	return fmt.Errorf("pod %q not found: for the check of that name, write check/%[1]s", missing.Name)
}
