package checks

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/musterhq/muster/coordinator/uptime/report"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestNoEditChangesTheReportOfAPastMonth(t *testing.T) {
	for seed := range uint64(10) {
		synctest.Test(t, func(t *testing.T) {
			f := startAt(t, february.Start())
			random := rand.New(rand.NewPCG(seed, 0))
			past := map[check.Month]shownReport{}
			for month := february; month < february+5; month++ {
				for range 6 {
					f.editAtRandom(random)
					f.probe(0)
					f.wantShown(past)
					if random.IntN(3) == 0 {
						f.takeOver(0) // before the leader has stored the change
					}
					f.outage(time.Minute, shopURLs(random.IntN(4))...)
					f.wantShown(past)
				}
				f.takeOver(time.Until(month.End()) + time.Hour)
				f.pass(0)
				past[month] = f.shown(month)
			}
		})
	}
}

func TestRemovalOfTargetsKeepsTheLongListsOfPastMonths(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startAt(t, february.Start())
		urls := shopURLs(105)
		f.set("shop", 0, urls...)
		past := map[check.Month]shownReport{}
		for month := february; month < february+3; month++ {
			f.outage(time.Second, urls...)
			f.takeOver(time.Until(month.End()))
			past[month] = f.shown(month)
		}
		for _, left := range []int{50, 0} {
			f.set("shop", 0, urls[:left]...)
			f.pass(0)
			f.wantShown(past)
		}
	})
}

func TestEndOfAPauseDoesNotExtendTheOutageOfAPastMonth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startAt(t, february.Start().Add(-2*time.Minute))
		f.set("shop", 0, shopURL)
		f.votes[shopURL] = check.VoteFail
		f.pass(time.Minute)
		pause := map[string]string{spec.AnnotationPauseUntil: time.Now().Add(time.Hour).Format(time.RFC3339)}
		f.edit("shop", func(c *check.Check) { c.Annotations = pause })
		f.pass(2 * time.Minute)
		past := map[check.Month]shownReport{january: f.shown(january)}
		f.edit("shop", func(c *check.Check) { c.Annotations = nil })
		f.pass(time.Minute)
		f.wantShown(past)
	})
}

func TestFlappingDoesNotChangeTheOutagesOfAPastMonth(t *testing.T) {
	for _, earlier := range []int{1, 2, 3} {
		synctest.Test(t, func(t *testing.T) {
			f := startAt(t, february.Start().Add(-3*time.Minute))
			f.set("shop", 0, shopURL)
			for range earlier {
				f.outage(10*time.Second, shopURL)
			}
			f.pass(time.Until(february.Start()) + time.Second)
			past := map[check.Month]shownReport{january: f.shown(january)}
			for range 3 {
				f.outage(10*time.Second, shopURL)
				f.wantShown(past)
			}
			if rows := f.shown(february).Figures.Outages; len(rows) != 1 || rows[0].Count != 3 {
				t.Errorf("the new month has the rows %+v, want one with 3 outages", rows)
			}
		})
	}
}

func shopURLs(count int) (urls []string) {
	for i := range count {
		urls = append(urls, fmt.Sprint("http://shop/", i))
	}
	return urls
}

// editAtRandom creates, changes, replaces or deletes the check shop, or changes its maintenance.
func (f *calendarFixture) editAtRandom(random *rand.Rand) {
	labels := []map[string]string{nil, {"customer": "acme"}, {"customer": "globex"}}[random.IntN(3)]
	replace := func(c *check.Check) { c.UID, c.CreateTime, c.Labels = time.Now().String(), time.Now(), labels }
	edits := []func(*check.Check){
		replace,
		func(c *check.Check) { c.Labels = labels },
		func(c *check.Check) {
			c.Annotations = map[string]string{spec.AnnotationDisplayName: labels["customer"]}
		},
		func(c *check.Check) { c.Spec.Objective = 45 * float64(random.IntN(3)) },
		func(c *check.Check) { c.Spec.Targets = shopURLs(2 + random.IntN(3))[random.IntN(2):] },
		func(c *check.Check) { c.Spec.From.EachNode = !c.Spec.From.EachNode },
	}
	switch draw := random.IntN(len(edits) + 2); {
	case f.checks["shop"] == nil:
		f.checks["shop"] = newCheck(func(c *check.Check) { c.Spec.Targets = shopURLs(1) })
		f.edit("shop", replace)
	case draw < len(edits):
		f.edit("shop", edits[draw])
	case draw == len(edits):
		f.set("shop", 0)
	default:
		notice := &check.Notice{Meta: spec.Meta{Name: "work", CreateTime: time.Now()}}
		notice.Spec = check.NoticeSpec{Selector: spec.Selector{Labels: labels}, StartTime: january.Start(), EndTime: time.Now().Add(time.Minute)}
		check.DefaultNotice(notice)
		f.put(noticeKey("work"), notice)
	}
}

// shownReport is what a user can see of the check shop in a month.
type shownReport struct {
	Customer string
	Row      report.Row
	Figures  report.Figures
}

func (f *calendarFixture) shown(month check.Month) shownReport {
	var customer string
	row, found := f.Report(shop, month, func(labels map[string]string) bool {
		customer = labels["customer"]
		return true
	})
	if !found {
		return shownReport{}
	}
	figures := row.Figures()
	row.Totals = report.Totals{OutageCount: row.OutageCount}
	return shownReport{customer, row, figures}
}

func (f *calendarFixture) wantShown(past map[check.Month]shownReport) {
	f.t.Helper()
	for month, want := range past {
		if diff := cmp.Diff(want, f.shown(month)); diff != "" {
			f.t.Fatalf("at %v, the report of %v has changed (-was +is):\n%s", time.Now(), month, diff)
		}
	}
}
