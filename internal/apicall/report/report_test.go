package report

import (
	"context"
	"encoding/csv"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestPercentIsBelowTheObjectiveExactlyIfTheUptimeIs(t *testing.T) {
	for _, c := range []struct {
		down      time.Duration
		objective float64
		want      string
	}{{0, 0, "100"}, {1, 0, "99.999"}, {2592, 99.9, "99.9"}, {2593, 99.9, "99.899"}, {2, 99.9999, "99.9999"}, {3, 99.9999, "99.9998"}} {
		check := &musterv1.CheckReport{
			Measured: durationpb.New(30 * 24 * time.Hour), Downtime: durationpb.New(c.down * time.Second), Objective: c.objective,
		}
		if got := Percent(check); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestNoCellOfTheCSVIsAFormula(t *testing.T) {
	for text, want := range map[string]string{
		"My Shop, \"EU\"": "My Shop, \"EU\"", "=1+1": "'=1+1", "+1": "'+1", "-1": "'-1", "@A1": "'@A1", "a;=1;@b": "a;'=1;'@b", "a-b": "a-b",
	} {
		var out strings.Builder
		r := &Report{Checks: []*musterv1.CheckReport{{Name: "shop", DisplayName: text, ErrorBudgetLeft: durationpb.New(-time.Minute)}}}
		err := r.WriteCSV(&out)
		rows, readErr := csv.NewReader(strings.NewReader(out.String())).ReadAll()
		if errors.Join(err, readErr) != nil || rows[1][2] != want || rows[1][15] != "-60" {
			t.Errorf("%q: got %q, %v", text, rows, errors.Join(err, readErr))
		}
	}
}

// endingMonth has two pages, and its month ends after the first.
type endingMonth struct{ musterv1.CheckServiceClient }

func (endingMonth) ListCheckReports(
	_ context.Context, req *musterv1.ListCheckReportsRequest, _ ...grpc.CallOption,
) (*musterv1.ListCheckReportsResponse, error) {
	page := &musterv1.ListCheckReportsResponse{Reports: []*musterv1.CheckReport{{}}, Month: req.GetMonth(), RunningMonth: "2026-12"}
	if req.GetPageToken() == "" {
		page.Month, page.RunningMonth, page.NextPageToken = "2026-11", "2026-11", "next"
	}
	return page, nil
}

func TestAllPagesAreOfOneMonth(t *testing.T) {
	if r, err := Read(t.Context(), endingMonth{}, Query{}, 2); err != nil || len(r.Checks) != 2 || r.Month.String() != "2026-11" {
		t.Errorf("got %+v, %v", r, err)
	}
	if _, err := Read(t.Context(), endingMonth{}, Query{}, 1); !errors.Is(err, ErrTooManyChecks) {
		t.Errorf("got %v", err)
	}
}
