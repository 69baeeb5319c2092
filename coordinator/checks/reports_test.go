package checks

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/clock/clocktest"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/coordinator/uptime/report"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// The clock of a bubble begins in January 2000.
const january, february, march check.Month = 360, 361, 362

// calendarFixture is a leader that works only when the test tells it to, so that months pass
// quickly. One node probes all targets.
type calendarFixture struct {
	*fixture
	machine *clocktest.Machine
	checks  map[string]*check.Check
	created int
	// votes has the vote for each URL. The default is a pass.
	votes map[string]check.Vote
	// reason is that of all attempts. The default is ReasonRefused.
	reason check.Reason
}

func startAt(t *testing.T, when time.Time) *calendarFixture {
	time.Sleep(time.Until(when))
	f := &calendarFixture{fixture: start(t), machine: clocktest.Boot(0), checks: map[string]*check.Check{}, votes: map[string]check.Vote{}}
	f.stop()
	f.termClock = clock.New(f.machine.Source(), 0)
	f.takeOver(0)
	return f
}

// takeOver replaces the leader, without letting it store anything.
func (f *calendarFixture) takeOver(downtime time.Duration) {
	lastRun := time.Now()
	f.sleep(downtime)
	f.Checks = New(Deps{Store: f.faults, Cache: f.cache, LastRun: lastRun, Clock: f.termClock, Log: slog.New(slog.DiscardHandler)})
	// The node comes before the checks. Otherwise each target would get a transition, and its
	// record would be written.
	now := f.termClock.Read().Wall
	handlers := []spec.CheckHandler{check.HandlerHTTP}
	f.table.SetNode(voters.Node{Name: "n1", Handlers: handlers, Version: check.Version, Ready: true, Connected: now.Add(-time.Hour)}, now)
	f.Do(func(*verdict.Table, time.Time) {})
}

func nameOf(check string) spec.ObjectName { return spec.ObjectName{Namespace: "default", Name: check} }

// set creates or edits a check. Without a URL, it deletes the check.
func (f *calendarFixture) set(name string, objective float64, urls ...string) {
	key := store.Key{Family: store.Checks, Namespace: "default", Name: name}
	if len(urls) == 0 {
		delete(f.checks, name)
		f.put(key, nil)
		return
	}
	f.created++
	c := newCheck(func(c *check.Check) {
		c.Name, c.UID, c.Labels = name, fmt.Sprint(f.created), map[string]string{"customer": "acme"}
		c.Spec.Targets, c.Spec.Objective = urls, objective
	})
	if old := f.checks[name]; old != nil {
		c.UID = old.UID
	}
	f.checks[name] = c
	f.put(key, c)
}

// edit changes a copy of a check, and stores it. change must replace the maps and slices that it
// changes.
func (f *calendarFixture) edit(name string, change func(*check.Check)) {
	edited := *f.checks[name]
	change(&edited)
	f.checks[name] = &edited
	f.put(store.Checks.Key(nameOf(name)), &edited)
}

// probe makes the node report all targets. A vote has begun the given time ago.
func (f *calendarFixture) probe(age time.Duration) {
	outcomes := map[check.Vote]spec.Outcome{
		check.VotePass: spec.OutcomeSuccess, check.VoteFail: spec.OutcomeFailure, check.VoteMissing: spec.OutcomeErrored,
	}
	f.Do(func(table *verdict.Table, now time.Time) {
		table.Reassign(now)
		for name := range f.checks {
			_, targets := table.Assignment("n1", nameOf(name))
			for _, target := range targets {
				vote := cmp.Or(f.votes[target.URL], check.VotePass)
				attempt := &check.Attempt{Time: now, Outcome: outcomes[vote], Reason: cmp.Or(f.reason, check.ReasonRefused)}
				table.Observe("n1", check.VoteReport{Handle: target.Handle, Vote: vote, Since: now.Add(-age), Attempt: attempt}, now)
			}
		}
		table.Tick(now)
	})
}

// pass lets time pass, in which the leader runs and stores its records.
func (f *calendarFixture) pass(d time.Duration) {
	for end := time.Now().Add(d); ; {
		f.probe(0)
		f.Flush(f.t.Context())
		if !time.Now().Before(end) {
			return
		}
		time.Sleep(min(time.Until(end), minGap-time.Second))
	}
}

func (f *calendarFixture) outage(d time.Duration, urls ...string) {
	for _, url := range urls {
		f.votes[url] = check.VoteFail
	}
	f.pass(d)
	clear(f.votes)
	f.pass(0)
}

func (f *calendarFixture) report(name string, month check.Month) (report.Row, report.Figures) {
	f.t.Helper()
	row, found := f.Report(nameOf(name), month, func(labels map[string]string) bool { return labels["customer"] == "acme" })
	if !found {
		f.t.Fatalf("%s has no report for %v", name, month)
	}
	return row, row.Figures()
}

func (f *calendarFixture) wantTimes(name string, month check.Month, measured, down, excluded time.Duration) {
	f.t.Helper()
	if _, got := f.report(name, month); got.Measured != measured || got.Down != down || got.Excluded != excluded {
		f.t.Errorf("%s in %v: got %v measured, %v Down and %v excluded; want %v, %v and %v",
			name, month, got.Measured, got.Down, got.Excluded, measured, down, excluded)
	}
}

// The states of a second in a timeline.
const absent, isUp, isDown, isPaused, isUnknown = 0, 'u', 'd', 'p', '?'

// timeline has the state of one target for each second since the start of January, as
// ListCheckTargets has shown it.
type timeline struct {
	seconds []byte
	state   byte
	// ends has the seconds at which an outage would end, because the target was Up or got another
	// URL.
	ends map[int]bool
}

func secondOf(t time.Time) int { return int(t.Sub(january.Start()) / time.Second) }

func (l *timeline) extend(state byte) {
	l.seconds = append(l.seconds, bytes.Repeat([]byte{state}, secondOf(time.Now())-len(l.seconds))...)
}

func (l *timeline) observe(target *check.TargetStatus) {
	was := l.state
	switch {
	case target == nil:
		l.state = absent
	case target.Paused:
		l.state = isPaused
	default:
		l.state = map[check.Verdict]byte{check.Up: isUp, check.Down: isDown, check.Unknown: isUnknown}[target.Verdict]
	}
	// An outage is dated back to its first failed attempt. A gap in that time stays unmeasured.
	if l.state == isDown && was == isUp {
		recent := l.seconds[secondOf(target.Since):]
		copy(recent, bytes.ReplaceAll(recent, []byte{isUp}, []byte{isDown}))
	}
	if target != nil && target.Verdict == check.Up {
		l.ends[len(l.seconds)] = true
	}
}

func (l *timeline) between(from, to time.Time) []byte {
	return l.seconds[secondOf(from):min(secondOf(to), len(l.seconds))]
}

func (l *timeline) count(state byte, from, to time.Time) time.Duration {
	return time.Duration(bytes.Count(l.between(from, to), []byte{state})) * time.Second
}

func (l *timeline) outages(month check.Month) (count int32) {
	goesOn := false
	first := secondOf(month.Start())
	for i, state := range l.between(month.Start(), month.End()) {
		goesOn = goesOn && !l.ends[first+i]
		if state == isDown && !goesOn {
			goesOn = true
			count++
		}
	}
	return count
}

func TestReportEqualsTheHistoryOfVerdictsToTheSecond(t *testing.T) {
	testenv.Slow(t, "simulates five weeks")
	synctest.Test(t, func(t *testing.T) {
		f := startAt(t, february.Start().Add(-2*spec.Day))
		random := rand.New(rand.NewPCG(68, 1))
		// shop has one target, which changes its URL and is deleted twice. mail has two, and is
		// deleted for good in February.
		urls := []string{"http://shop/0", "http://mail/a", "http://mail/b"}
		owners := []string{"shop", "mail", "mail"}
		lines := make([]*timeline, len(urls))
		for i := range lines {
			lines[i] = &timeline{ends: map[int]bool{}}
		}
		f.set("shop", 99.9, urls[0])
		f.set("mail", 0, urls[1:]...)
		notice := &check.Notice{Meta: spec.Meta{Name: "nightly", CreateTime: time.Now()}}
		notice.Spec = check.NoticeSpec{Selector: spec.Selector{Labels: f.checks["shop"].Labels}, Schedule: "30 23 * * *", Duration: time.Hour}
		check.DefaultNotice(notice)
		f.put(noticeKey("nightly"), notice)

		takeovers := 0
		takeOver := func() {
			downtime := []time.Duration{0, 20 * time.Second, time.Duration(60+random.IntN(7200)) * time.Second}[takeovers%3]
			takeovers++
			f.takeOver(downtime)
			for _, line := range lines {
				if downtime >= minGap && line.state != absent {
					line.extend(isUnknown)
				} else {
					line.extend(line.state)
				}
			}
		}
		// An edit is lost from the leader's memory in half of the cases, because the leader dies
		// before its next write.
		edit := func(name string, newURLs ...string) {
			f.set(name, 99.9, newURLs...)
			f.Do(func(*verdict.Table, time.Time) {})
			if name == "shop" {
				lines[0].ends[secondOf(time.Now())] = true
			}
			if random.IntN(2) == 0 {
				f.takeOver(0)
			}
		}
		for step := 0; time.Now().Before(march.Start().Add(spec.Day)); step++ {
			for _, line := range lines {
				line.extend(line.state)
			}
			switch {
			case step == 20000:
				edit("mail")
			case step%15000 == 9000:
				edit("shop")
			case step%15000 == 9100:
				edit("shop", urls[0])
			case step%7000 == 6500 && f.checks["shop"] != nil:
				urls[0] = fmt.Sprint("http://shop/", step)
				edit("shop", urls[0])
			case step%900 == 450:
				takeOver()
			case step%5000 == 0:
				matchers := silence.ForCheck(nameOf("shop"))
				f.put(store.Key{Family: store.Silences, Name: "all"}, &silence.Silence{Spec: silence.Spec{Matchers: matchers}})
			}
			for _, url := range urls {
				switch draw := random.IntN(1000); {
				case draw < 14:
					f.votes[url] = check.VoteFail
				case draw < 17:
					f.votes[url] = check.VoteMissing
				case draw < 200:
					delete(f.votes, url)
				}
			}
			f.probe(time.Duration(random.IntN(10)) * time.Second)
			f.Flush(t.Context())
			for i, line := range lines {
				target, _ := f.Target(verdict.TargetID{Check: nameOf(owners[i]), URL: urls[i]})
				line.observe(target)
			}
			time.Sleep(time.Duration(40+random.IntN(20)) * time.Second)
		}
		for _, line := range lines {
			line.extend(line.state)
		}
		for range 2 {
			for _, month := range []check.Month{january, february, march} {
				f.compare("shop", month, lines[:1])
			}
			f.compare("mail", january, lines[1:])
			f.compare("mail", february, lines[1:])
			f.takeOver(0)
		}
		row, figures := f.report("shop", february)
		t.Logf("%d outages, %d takeovers, %v Down, %v paused, %v excluded",
			row.OutageCount, takeovers, figures.Down, figures.Paused, figures.Excluded)
		if row.OutageCount < 500 || !figures.Incomplete || figures.Paused < 20*time.Hour || figures.Excluded-figures.Paused < 10*time.Hour {
			t.Error("the month is too quiet, or its list of outages seems complete")
		}
	})
}

// compare fails unless a report is the mean of the timelines.
func (f *calendarFixture) compare(name string, month check.Month, lines []*timeline) {
	f.t.Helper()
	row, got := f.report(name, month)
	seconds := lines[0].between(month.Start(), month.End())
	start := month.Start().Add(time.Duration(len(seconds)-len(bytes.TrimLeft(seconds, "\x00"))) * time.Second)
	end := month.Start().Add(time.Duration(len(bytes.TrimRight(seconds, "\x00"))) * time.Second)
	if !got.Start.Equal(start) || !got.End.Equal(end) || got.Measured+got.Excluded != end.Sub(start) {
		f.t.Errorf("%s in %v: got %v to %v, with %v and %v; want %v to %v",
			name, month, got.Start, got.End, got.Measured, got.Excluded, start, end)
	}
	var up, down, paused time.Duration
	var outages int32
	for _, line := range lines {
		up += line.count(isUp, start, end)
		down += line.count(isDown, start, end)
		paused += line.count(isPaused, start, end)
		outages += line.outages(month)
	}
	targets := time.Duration(len(lines))
	for what, times := range map[string][2]time.Duration{
		"measured": {got.Measured, up + down}, "Down": {got.Down, down}, "paused": {got.Paused, paused},
	} {
		if want := times[1] / targets; (times[0] - want).Abs() >= time.Second {
			f.t.Errorf("%s in %v: %s for %v, want %v", name, month, what, times[0], want)
		}
	}
	if row.OutageCount != outages {
		f.t.Errorf("%s in %v: %d outages, want %d", name, month, row.OutageCount, outages)
	}
	var listed time.Duration
	for _, outage := range got.Outages {
		listed += outage.Duration
		hasThisDowntime := func(line *timeline) bool {
			return line.count(isDown, outage.Start, cmp.Or(outage.End, end)) == outage.Duration
		}
		if outage.Start.Before(start) || outage.End.After(end) || !slices.ContainsFunc(lines, hasThisDowntime) {
			f.t.Errorf("%s in %v: the outage %+v is not in the history", name, month, outage)
		}
	}
	if got.Incomplete != (listed < down) {
		f.t.Errorf("%s in %v: the list has %v of %v, and incomplete is %t", name, month, listed, down, got.Incomplete)
	}
}

func TestRemovedTargetsCountOnceWhereverTheLeaderDies(t *testing.T) {
	testenv.Slow(t, "deletes many targets, many times")
	var urls []string
	for i := range 2*store.MaxOps + 10 {
		urls = append(urls, fmt.Sprint("http://shop/", i))
	}
	refused, unanswered := storetest.Fault{Refuse: errors.New("no leader")}, storetest.Fault{Unanswered: true}
	for _, commits := range [][]storetest.Fault{
		{}, {{}}, {{}, {}}, {unanswered}, {unanswered, {}}, {refused, {}}, {{}, unanswered, refused, {}}, {unanswered, unanswered},
	} {
		for _, comesBack := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				f := startAt(t, february.Start())
				f.set("shop", 0, urls...)
				f.pass(time.Minute)
				f.outage(time.Minute, urls...)
				f.set("shop", 0)
				if comesBack {
					f.set("shop", 0, urls...)
				}
				f.probe(0)
				script := slices.Clone(commits)
				f.faults.On(func(storetest.Call) (fault storetest.Fault) {
					if len(script) == 0 {
						return refused
					}
					fault, script = script[0], script[1:]
					return fault
				})
				for range commits {
					f.Flush(t.Context())
				}
				f.faults.On(nil)
				for range 2 {
					f.takeOver(0)
					f.wantTimes("shop", february, 2*time.Minute, time.Minute, 0)
					if row, _ := f.report("shop", february); int(row.OutageCount) != len(urls) || row.Deleted == comesBack {
						t.Errorf("after the commits %+v: %d outages, deleted %t", commits, row.OutageCount, row.Deleted)
					}
					f.pass(0)
				}
				if left := f.cache.View().Len(store.CheckStates); left > 0 && !comesBack {
					t.Errorf("%d records are left", left)
				}
			})
		}
	}
}

func TestMonthKeepsItsLongestOutagesWhateverFollows(t *testing.T) {
	testenv.Slow(t, "simulates 340 outages")
	synctest.Test(t, func(t *testing.T) {
		f := startAt(t, february.Start().Add(-spec.Day))
		f.set("shop", 0, shopURL)
		f.pass(time.Minute)
		// Each outage is a second shorter than the one before, so the longest leave the target's
		// record first.
		length := 6 * time.Minute
		outages := func(count int) {
			for i := range count {
				f.votes[shopURL] = check.VoteFail
				f.pass(length)
				length -= time.Second
				clear(f.votes)
				f.probe(0)
				if _, got := f.report("shop", january); got.Incomplete {
					t.Fatalf("January lacks an outage before the write: it lists %d", len(got.Outages))
				}
				if i%7 == 0 {
					f.takeOver(0) // before the end of the outage is stored
				}
				f.pass(6 * time.Minute)
			}
		}
		wantList := func(month check.Month, count int, longest time.Duration, incomplete bool) {
			t.Helper()
			_, got := f.report("shop", month)
			if len(got.Outages) != count || got.Incomplete != incomplete {
				t.Fatalf("%v lists %d outages, and incomplete is %t", month, len(got.Outages), got.Incomplete)
			}
			for i, outage := range got.Outages {
				if want := longest - time.Duration(i)*time.Second; outage.Duration != want {
					t.Fatalf("%v: outage %d has %v, want %v", month, i, outage.Duration, want)
				}
			}
		}
		outages(80)
		f.pass(time.Until(february.Start()))
		outages(260)
		for _, urls := range [][]string{{shopURL}, {"http://shop/new"}, nil} {
			f.set("shop", 0, urls...)
			for range 2 {
				wantList(january, 80, 360*time.Second, false)
				wantList(february, 100, 280*time.Second, true)
				f.pass(0)
				f.takeOver(0)
			}
		}
	})
}

func TestFailureDuringAnOutageOfTheDependencyIsDowntimeOrNamed(t *testing.T) {
	const length = 2 * time.Minute
	for reason, down := range map[check.Reason]time.Duration{
		check.ReasonStatus: length, check.ReasonContent: length, check.ReasonCertificate: length,
		check.ReasonTimeout: 0, check.ReasonUnreachable: 0, check.ReasonDNS: 0,
	} {
		synctest.Test(t, func(t *testing.T) {
			f := startAt(t, february.Start())
			f.reason = reason
			f.set("db", 0, "http://db/")
			f.set("shop", 99.9, shopURL)
			f.edit("shop", func(c *check.Check) { c.Spec.DependsOn = "db" })
			f.pass(time.Minute)
			f.votes["http://db/"], f.votes[shopURL] = check.VoteFail, check.VoteFail
			f.pass(length / 2)
			f.takeOver(time.Hour)
			f.outage(length/2, shopURL)
			for range 2 {
				f.takeOver(0)
				if _, got := f.report("shop", february); got.Down != down || got.DependencyDown != length-down {
					t.Errorf("%s: got %+v, want %v Down", reason, got, down)
				}
				f.set("shop", 0)
				f.pass(0)
			}
		})
	}
}

func TestOutageIsCutAtTheBorderOfTheMonth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startAt(t, february.Start().Add(-time.Hour))
		f.set("shop", 99.9, shopURL)
		f.pass(50 * time.Minute)
		f.votes[shopURL] = check.VoteFail
		f.pass(5 * time.Minute)
		f.takeOver(7 * time.Minute)
		f.pass(time.Minute)
		if _, figures := f.report("shop", february); !figures.Outages[0].End.IsZero() {
			t.Errorf("the outage has ended: %+v", figures.Outages)
		}
		f.set("shop", 99, shopURL)
		f.outage(2*time.Minute, shopURL)
		for month, want := range map[check.Month]struct {
			start, end, down time.Duration
			objective        float64
		}{january: {-10 * time.Minute, 0, 5 * time.Minute, 99.9}, february: {0, 5 * time.Minute, 3 * time.Minute, 99}} {
			row, figures := f.report("shop", month)
			got := figures.Outages[0]
			isCut := got.Start.Sub(february.Start()) == want.start && got.End.Sub(february.Start()) == want.end
			if !isCut || got.Duration != want.down || figures.Down != want.down || row.OutageCount != 1 || row.Objective != want.objective {
				t.Errorf("%v: got %+v, want %+v", month, row, want)
			}
		}
	})
}

func TestMonthsOutlastTwoYearsWithoutALeaderAndNeedNoWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startAt(t, february.Start().Add(-time.Hour))
		f.set("shop", 0, shopURL)
		f.set("gone", 0, "http://gone/")
		f.pass(10 * time.Minute)
		f.outage(time.Minute, shopURL, "http://gone/")
		f.set("gone", 0)
		f.pass(0)
		synctest.Wait()
		before := f.cache.View().Revision()
		f.pass(time.Hour)
		if writes := f.cache.View().Revision() - before; writes > 0 {
			t.Errorf("the end of the month has caused %d writes", writes)
		}
		for range check.KeptMonths - 1 {
			f.takeOver(time.Until(check.MonthOf(time.Now()).End()))
			f.pass(time.Minute)
		}
		for range 2 {
			f.Do(func(*verdict.Table, time.Time) { f.pruneArchiveLocked() })
			f.wantTimes("gone", january, 11*time.Minute, time.Minute, 0)
			f.wantTimes("shop", january, time.Hour, time.Minute, 0)
			f.wantTimes("shop", february, 11*time.Minute, 0, 29*spec.Day-11*time.Minute)
			f.wantTimes("shop", march, time.Minute, 0, 31*spec.Day-time.Minute)
			f.outage(time.Minute, shopURL)
		}
		f.takeOver(100 * spec.Day)
		f.Do(func(*verdict.Table, time.Time) { f.pruneArchiveLocked() })
		f.pass(0)
		synctest.Wait()
		if f.cache.View().Lookup(archiveKey(nameOf("gone"))) != nil {
			t.Error("the deleted check is kept for ever")
		}
	})
}

func TestStepOfTheClockNeitherLosesNorRepeatsTime(t *testing.T) {
	for _, step := range []time.Duration{time.Hour, -time.Hour, 400 * spec.Day, -400 * spec.Day} {
		synctest.Test(t, func(t *testing.T) {
			f := startAt(t, february.Start().Add(-30*time.Minute))
			f.set("shop", 0, "http://shop/old")
			f.pass(5 * time.Minute)
			f.outage(3*time.Minute, "http://shop/old")
			f.set("shop", 0, shopURL)
			f.pass(12 * time.Minute)
			f.outage(20*time.Minute, shopURL)
			for _, by := range []time.Duration{step, -step} {
				f.machine.Step(by)
				f.outage(time.Minute, shopURL)
				f.pass(time.Minute)
				f.takeOver(0)
				var measured, down time.Duration
				for month := january - 20; month < january+20; month++ {
					if row, found := f.Report(shop, month, func(map[string]string) bool { return true }); found {
						measured += row.Figures().Measured
						down += row.Figures().Down
					}
				}
				if passed := time.Since(february.Start()) + 30*time.Minute; measured != passed || down != 23*time.Minute+(passed-40*time.Minute)/2 {
					t.Errorf("after a step of %v: %v measured and %v Down in %v", by, measured, down, passed)
				}
			}
			f.wantTimes("shop", january, 30*time.Minute, 13*time.Minute, 0)
		})
	}
}

func TestFullListOfGapsKeepsTheUnmeasuredTimeOfEachMonth(t *testing.T) {
	at := func(month check.Month, hour int) time.Time { return month.Start().Add(time.Duration(hour) * time.Hour) }
	got := joinGaps([]uptime.Gap{
		{From: at(january, 1), To: at(january, 2)}, {From: at(february, 1), To: at(february, 3)}, {From: at(february, 8), To: at(february, 9)},
	})
	want := []uptime.Gap{{From: at(january, 1), To: at(january, 2)}, {From: at(february, 6), To: at(february, 9)}}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestRemovedTargetFollowsTheClockUntilItIsStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startAt(t, february.Start().Add(-30*time.Minute))
		f.set("shop", 0, shopURL)
		f.pass(time.Minute)
		f.takeOver(2 * time.Minute)
		f.outage(3*time.Minute, shopURL)
		f.set("shop", 0)
		f.probe(0)
		for range 2 {
			f.machine.Step(time.Hour)
			f.wantTimes("shop", february, 4*time.Minute, 3*time.Minute, 2*time.Minute)
		}
		f.pass(0)
		f.takeOver(0)
		f.wantTimes("shop", february, 4*time.Minute, 3*time.Minute, 2*time.Minute)
	})
}

func TestTargetThatWasAlwaysUnknownKeepsItsStart(t *testing.T) {
	// The node has only errors for the first URL, and lacks the protocol of the second.
	for url, age := range map[string]time.Duration{shopURL: 2 * time.Minute, "tcp://shop:80": time.Second} {
		synctest.Test(t, func(t *testing.T) {
			f := startAt(t, february.Start())
			f.votes[url] = check.VoteMissing
			f.set("shop", 0, url)
			f.pass(age)
			f.takeOver(0)
			before := f.cache.View().Revision()
			f.pass(2 * time.Minute)
			f.wantTimes("shop", february, 0, 0, age+2*time.Minute)
			synctest.Wait()
			if writes := f.cache.View().Revision() - before; writes > 0 {
				t.Errorf("%s: the next leader has made %d writes", url, writes)
			}
		})
	}
}

func TestGapOutlastsALeaderThatDiesAfterItsFirstHeartbeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startAt(t, february.Start())
		f.set("shop", 0, shopURL)
		f.pass(time.Minute)
		for _, downtime := range []time.Duration{time.Hour, time.Second, time.Hour} {
			lastRun := time.Now()
			f.sleep(downtime)
			// The first of these two leaders dies even before its heartbeat.
			for range 2 {
				if err := StoreGap(t.Context(), f.store, f.cache.View(), lastRun, time.Now()); err != nil {
					t.Fatal(err)
				}
				synctest.Wait()
			}
			f.takeOver(0)
		}
		f.wantTimes("shop", february, time.Minute+time.Second, 0, 2*time.Hour)
	})
}
