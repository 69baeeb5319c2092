package checks

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// reportedCheck is the model of a check that is deleted and created again.
type reportedCheck struct {
	name string
	// choices has the objectives that the check may get.
	choices []float64
	// live is nil while the check is deleted.
	live *check.Check
	// deleted is the time of the last deletion. It is zero if the archive has no deleted check of
	// this name.
	deleted    time.Time
	measured   map[check.Month]time.Duration
	objectives map[check.Month]float64
	// endsDeleted has the months at whose end the check did not exist.
	endsDeleted map[check.Month]bool
}

// change creates, edits or deletes the check.
func (m *reportedCheck) change(f *calendarFixture, random *rand.Rand) {
	if m.live != nil && random.IntN(3) > 0 {
		m.live = nil
		m.deleted = time.Now()
		f.set(m.name, 0)
		return
	}
	uid := m.name + time.Now().String()
	if m.live != nil {
		uid = m.live.UID
	}
	m.live = newCheck(func(c *check.Check) {
		c.Name, c.UID = m.name, uid
		c.Spec.Objective = m.choices[random.IntN(len(m.choices))]
	})
	f.checks[m.name] = m.live
	f.put(store.Key{Family: store.Checks, Namespace: "default", Name: m.name}, m.live)
}

// countMinute adds the minute that has just passed, and compares the reports and the store with the
// model.
func (m *reportedCheck) countMinute(f *calendarFixture) {
	running := check.MonthOf(time.Now())
	m.endsDeleted[running] = m.live == nil
	if m.live != nil {
		m.measured[running] += time.Minute
		m.objectives[running] = m.live.Spec.Objective
	}
	for month, want := range m.measured {
		if month < running-check.KeptMonths {
			continue
		}
		row, _ := f.Report(nameOf(m.name), month, func(map[string]string) bool { return true })
		if row.Measured != want.Seconds() || row.Objective != m.objectives[month] || row.Deleted != m.endsDeleted[month] {
			f.t.Fatalf("%s in %v, seen in %v: got %+v, want %v and %v%%", m.name, month, running, row, want, m.objectives[month])
		}
	}
	if m.deleted.IsZero() {
		return
	}
	hasExpired := m.live == nil && m.deleted.Before(time.Now().AddDate(0, -check.KeptMonths-2, 0))
	if isStored := f.cache.View().Lookup(archiveKey(nameOf(m.name))) != nil; isStored == hasExpired {
		f.t.Fatalf("%s was last deleted at %v. In %v, exists is %t and archived is %t", m.name, m.deleted, running, m.live != nil, isStored)
	}
	if hasExpired {
		m.deleted = time.Time{}
	}
}

func TestACheckKeepsItsMonthsUntilTwoYearsAfterItsLastDeletionInEveryHistory(t *testing.T) {
	for seed := range uint64(8) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { playDeletions(startAt(t, february.Start()), rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

func playDeletions(f *calendarFixture, random *rand.Rand) {
	// A check without an objective gets its entry in the archive only when it is deleted.
	models := []*reportedCheck{{name: "plain", choices: []float64{0}}, {name: "promised", choices: []float64{0, 99, 99.9}}}
	for _, m := range models {
		m.measured = map[check.Month]time.Duration{}
		m.objectives = map[check.Month]float64{}
		m.endsDeleted = map[check.Month]bool{}
	}
	for range 60 {
		if random.IntN(3) == 0 {
			next := check.MonthOf(time.Now()) + check.Month(1+random.IntN(20))
			f.takeOver(time.Until(next.Start()) + spec.Day)
			f.pass(0)
		} else {
			models[random.IntN(len(models))].change(f, random)
			f.probe(0)
		}
		if random.IntN(4) == 0 {
			f.takeOver(0) // before the leader has stored the change
		}
		f.pass(time.Minute)
		f.Do(func(*verdict.Table, time.Time) { f.pruneArchiveLocked() })
		f.pass(0)
		synctest.Wait()
		for _, m := range models {
			m.countMinute(f)
		}
	}
}

func TestACheckWithoutLabelsLeavesTheArchiveAfterEachDeletion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startAt(t, february.Start())
		for round := range 2 {
			created := newCheck(func(c *check.Check) { c.UID = fmt.Sprint(round) })
			f.put(store.Key{Family: store.Checks, Namespace: "default", Name: "shop"}, created)
			f.pass(time.Minute)
			f.set("shop", 0)
			f.pass(0)
			for _, want := range []int{1, 0} {
				f.takeOver(500 * spec.Day)
				f.Do(func(*verdict.Table, time.Time) { f.pruneArchiveLocked() })
				f.pass(0)
				if names := ordered.Values(f.reported.Scan(ordered.Range{})); len(names) != want {
					t.Fatalf("round %d: %v have reports, want %d", round, names, want)
				}
			}
		}
	})
}
