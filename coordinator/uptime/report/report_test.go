package report

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const november check.Month = 56*12 + 10

// lived returns the totals of a target that was measured between two seconds of November.
func lived(from, to, down float64, targets int) Totals {
	at := func(second float64) time.Time {
		return november.Start().Add(time.Duration(second * float64(time.Second)))
	}
	return Totals{Month: november, Spans: []Span{{at(from), at(to)}}, Targets: targets, Measured: to - from, Down: down}
}

func TestFiguresAreTheMeanOfTheTargetsAndAddUp(t *testing.T) {
	var many, recreated []Totals
	for i := range 3 * maxSpans {
		recreated = append(recreated, lived(float64(100*i), float64(100*i+60), 6, 1))
	}
	for range 5000 {
		many = append(many, lived(0, 30*86400, 0, 5000))
	}
	many[0].Down = 1
	for name, c := range map[string]struct {
		targets                  []Totals
		measured, down, excluded time.Duration
	}{
		"fractions of seconds":        {[]Totals{lived(0.9, 100.1, 0.2, 1)}, 100, 1, 0},
		"two targets":                 {[]Totals{lived(0, 100, 20, 2), lived(0, 100, 0, 2)}, 100, 10, 0},
		"one target after another":    {[]Totals{lived(0, 50, 20, 1), lived(50, 100, 0, 1)}, 100, 20, 0},
		"a second target for a while": {[]Totals{lived(50, 100, 30, 2), lived(0, 100, 0, 2)}, 100, 20, 0},
		"created again many times":    {recreated, 3600, 360, 59 * 40},
		"one of many targets is Down": {many, 30 * 86400, 1, 0},
	} {
		var sum Totals
		for _, target := range c.targets {
			sum.Add(target)
		}
		f := sum.Figures()
		got := []time.Duration{f.Measured / time.Second, f.Down / time.Second, f.Excluded / time.Second}
		if !slices.Equal(got, []time.Duration{c.measured, c.down, c.excluded}) || f.Measured+f.Excluded != f.End.Sub(f.Start) {
			t.Errorf("%s: got %+v", name, f)
		}
	}
}

func TestOutagesOfOneTargetAddUpToItsDowntime(t *testing.T) {
	totals := lived(0, 1000, 3*20.4, 1)
	totals.Outages = slices.Repeat([]Outage{{Duration: 20400 * time.Millisecond}}, 3)
	f := totals.Figures()
	if listed := f.Outages[0].Duration + f.Outages[1].Duration + f.Outages[2].Duration; listed != f.Down || f.Incomplete {
		t.Errorf("the list has %v of %v, and incomplete is %t", listed, f.Down, f.Incomplete)
	}
}

func TestErrorBudgetIsExactOrRoundedDown(t *testing.T) {
	f := Figures{Measured: 30 * spec.Day}
	for objective, want := range map[float64]time.Duration{99.9: 2592, 99.99: 259, 99.95: 1296, 99.7: 7776, 99.99999: 0} {
		if got := f.ErrorBudget(objective); got != want*time.Second {
			t.Errorf("%v: got %v, want %ds", objective, got, want)
		}
	}
}

func TestEntryOfTheWorstCheckFitsIntoTheStore(t *testing.T) {
	c := &check.Check{Meta: spec.Meta{Name: "shop", Labels: map[string]string{}}}
	for i := range 600 {
		c.Labels[fmt.Sprint(strings.Repeat("k", 310), i)] = strings.Repeat("v", 63)
	}
	archive := NewArchive()
	for month := november; month < november+30; month++ {
		c.Spec.Objective = float64(month) / 100
		c.Labels["a"] = month.String()
		archive.Describe(c, month)
		for i := range 2 * maxSpans {
			totals := lived(float64(100*i)+0.123456789, float64(100*i+60), 6, 1)
			totals.Month = month
			totals.Outages = slices.Repeat([]Outage{{Target: strings.Repeat("&", 160), Node: strings.Repeat("n", 253)}}, 3)
			archive.Add(c.Key(), []Totals{totals})
		}
	}
	size := len(archive.Encode(c.Key()))
	oldest := archive.Row(c.Key(), november+29-check.KeptMonths, november+29)
	if size > 800_000 || oldest.Down != 6*2*maxSpans || len(oldest.Outages) != minOutages || oldest.Objective == 0 {
		t.Errorf("the entry has %d bytes, and its oldest month is %+v", size, oldest)
	}
}

func TestManyDeletedChecksPushOutTheOldestWithoutAnObjective(t *testing.T) {
	archive := NewArchive()
	const count = 100
	name := func(i int) spec.ObjectName { return spec.ObjectName{Name: fmt.Sprint(i)} }
	for i := range count {
		c := &check.Check{Meta: spec.Meta{Name: name(i).Name}}
		if i == 1 {
			c.Spec.Objective = 99
		}
		archive.Describe(c, november)
		archive.Add(name(i), []Totals{lived(0, 60, 0, 1)})
		if i > 0 {
			archive.NoteDeletion(name(i), november.Start().Add(time.Duration(i)*time.Minute))
		}
		archive.entries[name(i)].bytes = maxDeletedBytes/(count-3) - keyBytes
	}
	dropped := archive.Prune(november.End())
	if !slices.Equal(dropped, []spec.ObjectName{name(2), name(3)}) || !slices.Equal(archive.Lacking, []check.Month{november}) {
		t.Errorf("dropped %v, lacking %v", dropped, archive.Lacking)
	}
}

func TestAMonthKeepsItsLastObjectiveAndLabelsAfterAnyNumberOfChanges(t *testing.T) {
	const changes = 2 * check.KeptMonths
	c := &check.Check{Meta: spec.Meta{Name: "shop"}}
	archive := NewArchive()
	want := map[check.Month]float64{}
	for month := november; month <= november+check.KeptMonths; month++ {
		for range changes {
			c.Spec.Objective += 0.01
			c.Labels = map[string]string{"promise": fmt.Sprint(c.Spec.Objective)}
			archive.Describe(c, month)
		}
		want[month] = c.Spec.Objective
	}
	for month, objective := range want {
		const running = november + check.KeptMonths
		got, labels := archive.Row(c.Key(), month, running).Objective, archive.Labels(c.Key(), month, running)
		if got != objective || labels["promise"] != fmt.Sprint(objective) {
			t.Errorf("%v: got %v and %v, want %v", month, got, labels, objective)
		}
	}
}

func TestEntryOfVersion010DescribesAllMonthsBeforeTheNextEdit(t *testing.T) {
	c := &check.Check{Meta: spec.Meta{Name: "shop"}}
	archive := NewArchive()
	if err := archive.Load(c.Key(), []byte(`{"Labels":{"customer":"acme"},"DisplayName":"Shop"}`)); err != nil {
		t.Fatal(err)
	}
	archive.Describe(c, november)
	for month, want := range map[check.Month]string{november - check.KeptMonths: "acmeShop", november - 1: "acmeShop", november: ""} {
		if got := archive.Labels(c.Key(), month, november)["customer"] + archive.Row(c.Key(), month, november).DisplayName; got != want {
			t.Errorf("%v: got %q, want %q", month, got, want)
		}
	}
}

func TestRunningMonthHasTheLatestLabelsAfterTheClockIsSetBack(t *testing.T) {
	c := &check.Check{Meta: spec.Meta{Name: "shop", Labels: map[string]string{"customer": "acme"}}}
	archive := NewArchive()
	archive.Describe(c, november+12)
	if got := archive.Labels(c.Key(), november, november); got["customer"] != "acme" {
		t.Errorf("got %v", got)
	}
}
