package api

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/uptime/report"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/wire"
)

// parseMonth returns the month of a request. An empty text selects the running month.
func parseMonth(text string, running check.Month) (check.Month, error) {
	if text == "" {
		return running, nil
	}
	month, err := check.ParseMonth(text)
	switch oldest := running - check.KeptMonths; {
	case err != nil:
		return 0, invalid("month", err.Error())
	case month > running:
		return 0, invalid("month", fmt.Sprintf("%s is in the future: the running month in UTC is %s", month, running))
	case month < oldest:
		return 0, invalid("month", fmt.Sprintf("%s is too old: totals are kept for %d months, back to %s", month, check.KeptMonths, oldest))
	}
	return month, nil
}

func (s *checkService) ListCheckReports(
	ctx context.Context, req *musterv1.ListCheckReportsRequest,
) (*musterv1.ListCheckReportsResponse, error) {
	var running check.Month
	s.deps.Checks.Do(func(_ *verdict.Table, now time.Time) { running = check.MonthOf(now) })
	month, err := parseMonth(req.GetMonth(), running)
	if err != nil {
		return nil, err
	}
	sel, err := selectorIn("label_selector", req.GetLabelSelector())
	if err != nil {
		return nil, err
	}
	p, err := parsePaging(req.GetPageSize(), req.GetPageToken())
	if err != nil {
		return nil, err
	}
	names, lacking := s.deps.Checks.ReportedChecks(p.remaining(req.GetNamespace()))
	rows := func(yield func(string, *report.Row) bool) {
		for key, name := range names {
			if ctx.Err() != nil {
				return
			}
			if row, found := s.deps.Checks.Report(name, month, sel.Matches); found && !yield(key, &row) {
				return
			}
		}
	}
	resp := &musterv1.ListCheckReportsResponse{Month: month.String(), RunningMonth: running.String()}
	resp.Reports, resp.NextPageToken = page(p, rows, encodeReport)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if slices.Contains(lacking, month) {
		resp.Warnings = []string{"deleted checks may be missing, because more checks were deleted than the cluster keeps"}
	}
	return resp, nil
}

func encodeReport(row *report.Row) *musterv1.CheckReport {
	f := row.Figures()
	pb := &musterv1.CheckReport{
		Namespace: row.Name.Namespace, Name: row.Name.Name, DisplayName: row.DisplayName, Deleted: row.Deleted,
		StartTime: timestamppb.New(f.Start), EndTime: timestamppb.New(f.End), Targets: f.Targets,
		Uptime:   check.Measurement{Measured: f.Measured, Down: f.Down}.Uptime(),
		Measured: durationpb.New(f.Measured), Downtime: durationpb.New(f.Down),
		Excluded: durationpb.New(f.Excluded), Paused: durationpb.New(f.Paused), DependencyDown: durationpb.New(f.DependencyDown),
		Objective: row.Objective, OutageCount: row.OutageCount, OutagesIncomplete: f.Incomplete,
	}
	if row.Objective > 0 && pb.Uptime != nil {
		budget := f.ErrorBudget(row.Objective)
		pb.ErrorBudget, pb.ErrorBudgetLeft = durationpb.New(budget), durationpb.New(budget-f.Down)
	}
	for _, o := range f.Outages {
		outage := wire.OutageToProto(check.Outage{StartTime: o.Start, EndTime: o.End, Duration: o.Duration, Reason: o.Reason, Count: o.Count})
		outage.Target, outage.Node = o.Target, o.Node
		pb.Outages = append(pb.Outages, outage)
	}
	return pb
}
