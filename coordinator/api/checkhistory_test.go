package api

import (
	"crypto/sha256"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// putOutages stores a check that is Up, with an outage of one minute that began each of these hours
// ago.
func (w *fixture) putOutages(name string, completeSince time.Time, hoursAgo ...time.Duration) {
	c := &check.Check{Meta: spec.Meta{Namespace: "default", Name: name, UID: name}}
	c.Spec.Targets = []string{"http://" + name + ".test/"}
	check.Default(c)
	now := time.Now().Truncate(time.Hour)
	record := &check.TargetRecord{
		CheckUID: name, Target: c.Spec.Targets[0], CreateTime: now.Add(-1000 * time.Hour), OutagesSince: completeSince,
		Transitions: []check.Transition{{Time: now, Verdict: check.Up}}, TransitionsSince: now,
	}
	for _, hours := range hoursAgo {
		start := now.Add(-hours * time.Hour)
		record.Outages = append(record.Outages, check.Outage{StartTime: start, EndTime: start.Add(time.Minute), Duration: time.Minute, Count: 1})
		record.Days = append(record.Days, check.DaySummary{Day: int32(start.Unix() / 86400), Down: time.Minute})
	}
	sum := sha256.Sum256([]byte(record.Target))
	w.put(store.Key{Family: store.CheckStates, Namespace: "default", Name: fmt.Sprintf("%s.%x", name, sum[:8])}, record)
	w.put(store.Key{Family: store.Checks, Namespace: "default", Name: name}, c)
}

func TestOutagesAreListedNewestFirstInPagesOfAnySize(t *testing.T) {
	w := serve(t)
	w.putOutages("a", time.Time{}, 300, 200, 100)
	w.putOutages("b", time.Now().Add(-260*time.Hour), 250, 200, 50)
	w.putOutages("c", time.Time{}, 150)
	for since, want := range map[time.Duration]string{0: "bacabba warning", 280: "bacabb warning", 220: "bacab", 10: ""} {
		for _, size := range []int32{1, 2, 100} {
			req := &musterv1.ListOutagesRequest{PageSize: size, Filter: &musterv1.CheckTargetFilter{Since: durationpb.New(since * time.Hour)}}
			got := ""
			for more := true; more; more = req.GetPageToken() != "" {
				resp, err := musterv1.NewCheckServiceClient(w.conn).ListOutages(t.Context(), req)
				if err != nil {
					t.Fatal(err)
				}
				for _, outage := range resp.GetOutages() {
					got += outage.GetCheck()
				}
				if strings.Contains(fmt.Sprint(resp.GetWarnings()), "older outages of b are no longer stored") {
					got += " warning"
				}
				req.PageToken = resp.GetNextPageToken()
			}
			if got != want {
				t.Errorf("%d hours in pages of %d: got %q, want %q", since, size, got, want)
			}
		}
	}
}

func TestListsHaveTheUptimeOfTheRequestedTime(t *testing.T) {
	w := serve(t)
	w.putOutages("a", time.Time{}, 300, 200, 100)
	client := musterv1.NewCheckServiceClient(w.conn)
	for hours, minutes := range map[time.Duration]time.Duration{50: 0, 102: 1, 198: 1, 202: 2, 500: 3} {
		since := durationpb.New(hours * time.Hour)
		listed, err := client.ListChecks(t.Context(), &musterv1.ListChecksRequest{Filter: &musterv1.CheckFilter{Since: since}})
		if err != nil {
			t.Fatal(err)
		}
		targets, _ := client.ListCheckTargets(t.Context(), &musterv1.ListCheckTargetsRequest{Filter: &musterv1.CheckTargetFilter{Since: since}})
		for _, got := range []interface {
			GetUptime() float64
			GetDowntime() *durationpb.Duration
		}{listed.GetChecks()[0].GetStatus(), targets.GetTargets()[0]} {
			if got.GetDowntime().AsDuration() != minutes*time.Minute || math.Abs(1-got.GetUptime()-float64(minutes)/float64(60*hours)) > 1e-6 {
				t.Errorf("%d hours: got %v", hours, got)
			}
		}
	}
}

func TestAWrongRangeOfHistoryNamesItsField(t *testing.T) {
	w := serve(t)
	w.putOutages("a", time.Time{})
	client, ctx := musterv1.NewCheckServiceClient(w.conn), t.Context()
	negative, long := durationpb.New(-time.Second), durationpb.New(91*spec.Day)
	wantField := func(field string) func(any, error) {
		return func(_ any, err error) {
			t.Helper()
			if !slices.Equal(violations(err), []string{field}) {
				t.Errorf("got %v, want an error in %s", err, field)
			}
		}
	}
	wantField("since")(client.GetCheckSeries(ctx, &musterv1.GetCheckSeriesRequest{Name: "a", Since: negative}))
	wantField("step")(client.GetCheckSeries(ctx, &musterv1.GetCheckSeriesRequest{Name: "a", Step: long}))
	wantField("filter.since")(client.ListChecks(ctx, &musterv1.ListChecksRequest{Filter: &musterv1.CheckFilter{Since: long}}))
	wantField("filter.since")(client.ListOutages(ctx, &musterv1.ListOutagesRequest{Filter: &musterv1.CheckTargetFilter{Since: negative}}))
	watch, _ := client.WatchChecks(ctx, &musterv1.WatchChecksRequest{Filter: &musterv1.CheckFilter{Since: durationpb.New(time.Hour)}})
	wantField("filter.since")(watch.Recv())
}

func TestPollingTheOutagesOfOneCheckFreesOtherDeletedTargets(t *testing.T) {
	w := serve(t)
	s := &checkService{API: w.api}
	list := func(name string) {
		filter := &musterv1.CheckTargetFilter{Namespace: "default", Name: name}
		if _, err := s.ListOutages(t.Context(), &musterv1.ListOutagesRequest{Filter: filter, ChecksOnly: true}); err != nil {
			t.Fatal(err)
		}
	}
	w.putOutages("polled", time.Time{}, 2)
	w.putOutages("deleted", time.Time{}, 2)
	list("deleted")
	w.put(store.Key{Family: store.Checks, Namespace: "default", Name: "deleted"}, nil)
	list("polled")
	w.api.orders.outages.use(func(o *outageOrder) {
		if sources := ordered.Values(o.sources.Scan(ordered.Range{})); len(sources) != 1 {
			t.Errorf("%d targets are kept, want only the polled one", len(sources))
		}
	})
}
