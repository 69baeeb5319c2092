package push

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const second, minute, hour = time.Second, time.Minute, time.Hour

// at returns a time after the midnight at which each test begins.
func at(d time.Duration) time.Time { return time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC).Add(d) }

func gap(from, to time.Duration) Gap { return Gap{at(from), at(to)} }

func every(period, grace time.Duration) *check.Probe {
	return &check.Probe{Period: period, Push: &check.Push{Grace: &grace, TimeZone: "UTC"}}
}

func scheduled(schedule string) *check.Probe {
	probe := every(0, 10*minute)
	probe.Push.Schedule = schedule
	return probe
}

// receive passes a ping that has not waited in a queue.
func receive(j *Job, ping Ping) Receipt { return j.Receive(ping, Gap{}, j.Record(), ping.Time) }

func succeeded(probe *check.Probe) *Job {
	j := New(probe, at(-minute))
	receive(j, Ping{Time: at(0)})
	return j
}

// hourly returns a Healthy job. Its next ping is expected from 0:50 to 1:10.
func hourly() *Job { return succeeded(every(hour, 10*minute)) }

func wantState(t *testing.T, j *Job, now time.Duration, want State) {
	t.Helper()
	j.CheckDeadline(at(now))
	if got := j.State(at(now)); got != want || j.Down() != (want == Late || want == Failed) {
		t.Fatalf("at %v: got %s, want %s: %+v", now, got, want, j.record)
	}
}

func wantDeadline(t *testing.T, what string, j *Job, want time.Duration) {
	t.Helper()
	if got := j.Deadline().Sub(at(0)); got != want {
		t.Errorf("%s: the deadline is %v, want %v", what, got, want)
	}
}

func TestJobPassesThroughAllStates(t *testing.T) {
	j := New(every(hour, 10*minute), at(0))
	wantState(t, j, 70*minute, Waiting)
	wantState(t, j, 70*minute+1, Late)
	receive(j, Ping{Time: at(2 * hour), Start: true})
	wantState(t, j, 2*hour, Late)
	receive(j, Ping{Time: at(2 * hour)})
	j.NoteGap(gap(3*hour, 3*hour+second))
	wantState(t, j, 3*hour+10*minute, Healthy)
	wantState(t, j, 3*hour+10*minute+1, Unsure)
	wantState(t, j, 4*hour+11*minute+second, Unsure)
	wantState(t, j, 4*hour+11*minute+second+1, Late)
	receive(j, Ping{Time: at(5 * hour), Failed: true})
	wantState(t, j, 9*hour, Failed)
	if got := j.Record(); got.Missed || got.Gaps != 0 || !got.OriginalDeadline.IsZero() || got.Attempt.Reason != check.ReasonExit {
		t.Errorf("after a failed run: %+v", got)
	}
	receive(j, Ping{Time: at(9 * hour)})
	wantState(t, j, 9*hour, Healthy)
	wantDeadline(t, "after a run", j, 10*hour+10*minute)
}

func TestVerdictNamesTheMissingPing(t *testing.T) {
	success := &check.Attempt{Time: at(0), Outcome: spec.OutcomeSuccess}
	failure := &check.Attempt{Outcome: spec.OutcomeFailure, Message: "disk full"}
	period, schedule := every(hour, minute), scheduled("30 2 * * *")
	for _, c := range []struct {
		probe  *check.Probe
		record check.PingRecord
		want   string
	}{
		{schedule, check.PingRecord{}, "Unknown NoPing no ping has arrived yet"},
		{period, check.PingRecord{Attempt: success}, "Up"},
		{period, check.PingRecord{Attempt: failure}, "Down Exit disk full"},
		{period, check.PingRecord{Attempt: success, Missed: true}, "Down Late no ping since 2026-03-01 00:00:00 UTC"},
		{schedule, check.PingRecord{Attempt: success, Missed: true}, "Down Late no ping for the run that was due at 2026-03-01 02:30:00 UTC"},
		{schedule, check.PingRecord{Missed: true, StartTime: at(minute)}, "Down Late no end of the run that began at 2026-03-01 00:01:00 UTC"},
		{period, check.PingRecord{OriginalDeadline: at(0)},
			"Unknown Gap a ping may have been lost in a takeover or a restart: no ping has arrived yet"},
	} {
		c.record.Since = at(0)
		verdict, reason, message := Restore(c.probe, c.record, gap(0, 0), ClockStep{}).Verdict(at(hour))
		if got := strings.TrimSpace(string(verdict) + " " + string(reason) + " " + message); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

func TestNewLeaderAllowsForThePingsThatWereOnlyInMemory(t *testing.T) {
	old := hourly()
	wantDeadline(t, "on the old leader", old, 70*minute)
	j := Restore(old.probe, old.Record(), gap(minute, 2*minute), ClockStep{})
	wantDeadline(t, "on the new leader", j, 71*minute)
	receive(j, Ping{Time: at(5 * minute)})
	wantDeadline(t, "after the next run", j, 75*minute)
}

func TestOnlyALongGapKeepsTheTakeoverGraceOutOfTheOriginalDeadline(t *testing.T) {
	for length, want := range map[time.Duration]time.Duration{writePause - 1: 71 * minute, writePause: 70 * minute} {
		old := hourly()
		if got := Restore(old.probe, old.Record(), gap(hour, hour+length), ClockStep{}).Record().OriginalDeadline; !got.Equal(at(want)) {
			t.Errorf("a gap of %v: the job is Unsure from %v", length, got)
		}
	}
}

func TestGapExtendsTheDeadlineOnlyIfThePingMayBeLost(t *testing.T) {
	after := func(ping Ping) *Job {
		j := hourly()
		receive(j, ping)
		return j
	}
	late := hourly()
	late.CheckDeadline(at(2 * hour))
	for name, c := range map[string]struct {
		job  *Job
		gap  Gap
		want bool
	}{
		"ends at the window":              {hourly(), gap(0, 50*minute), true},
		"ends before the window":          {hourly(), gap(0, 50*minute-1), false},
		"begins before the deadline":      {hourly(), gap(70*minute-1, 2*hour), true},
		"begins at the deadline":          {hourly(), gap(70*minute, 2*hour), false},
		"late job":                        {late, gap(0, 50*minute), false},
		"failed job":                      {after(Ping{Time: at(0), Failed: true}), gap(0, 50*minute), false},
		"during a run":                    {after(Ping{Time: at(minute), Start: true}), gap(0, minute), true},
		"before a run":                    {after(Ping{Time: at(minute), Start: true}), gap(0, minute-1), false},
		"a quarter of the period early":   {succeeded(every(hour, hour)), gap(0, 45*minute), true},
		"more than a quarter early":       {succeeded(every(hour, hour)), gap(0, 45*minute-1), false},
		"just before a scheduled time":    {succeeded(scheduled("@hourly")), gap(0, hour-check.EarlyPing), true},
		"earlier before a scheduled time": {succeeded(scheduled("@hourly")), gap(0, hour-check.EarlyPing-1), false},
	} {
		before := c.job.Deadline()
		c.job.NoteGap(c.gap)
		if got := c.job.Deadline().After(before); got != c.want || (c.job.Record().Gaps == 1) != c.want {
			t.Errorf("%s: extended: %t, want %t: %+v", name, got, c.want, c.job.record)
		}
	}
}

func TestGapsBeforeTheOriginalDeadlineCountAsOne(t *testing.T) {
	for _, c := range []struct {
		second Gap
		since  time.Duration
		gaps   int32
	}{
		{gap(69*minute, 70*minute), 70 * minute, 1},
		{gap(69*minute, 71*minute), 71 * minute, 2},
		{gap(70*minute, 71*minute), hour, 1}, // neither the overdue ping nor the next one is expected then
		{gap(54*minute, 55*minute), hour, 1},
	} {
		j := hourly()
		j.NoteGap(gap(hour-second, hour))
		j.NoteGap(c.second)
		if got := j.Record(); !got.Since.Equal(at(c.since)) || got.Gaps != c.gaps || !got.OriginalDeadline.Equal(at(70*minute)) {
			t.Errorf("after %v: got %+v", c.second, got)
		}
	}
}

func TestSixthGapDoesNotExtendTheDeadline(t *testing.T) {
	j := hourly()
	for i := time.Duration(1); i <= 6; i++ {
		j.NoteGap(gap(i*hour-second, i*hour))
		wantDeadline(t, "after a gap", j, min(i, 5)*hour+71*minute)
	}
}

func TestJobIsUnsureLongEnoughForItsAlert(t *testing.T) {
	j := Restore(every(5*second, 5*second), check.PingRecord{Since: at(0)}, gap(5*second, 6*second), ClockStep{})
	// The alert comes 15 s after the original deadline, so the job must stay Unsure for longer than
	// that.
	const originalDeadline = 70 * second
	wantDeadline(t, "after a short gap", j, originalDeadline+20*second)
}

func TestRunMustEndWithinTheGrace(t *testing.T) {
	j := hourly()
	if receipt := receive(j, Ping{Time: at(2 * minute), Start: true}); receipt.Attempt != nil {
		t.Errorf("a start gives %+v", receipt)
	}
	receive(j, Ping{Time: at(minute), Start: true})
	wantDeadline(t, "after the latest start", j, 12*minute)
	if got := receive(j, Ping{Time: at(minute)}).Attempt; got.Duration != 0 {
		t.Errorf("the end of an earlier run: %+v", got)
	}
	if got := receive(j, Ping{Time: at(5 * minute), Message: "done"}).Attempt; got.Duration != 3*minute || got.Message != "done" {
		t.Errorf("the end of the run: %+v", got)
	}
	if got := receive(j, Ping{Time: at(6 * minute)}).Attempt; got.Duration != 0 {
		t.Errorf("an end without a start: %+v", got)
	}
	receive(j, Ping{Time: at(70 * minute), Start: true})
	wantDeadline(t, "after a start that is later than the due time", j, 76*minute)
}

func TestPingFromBeforeTheLastRunChangesNoState(t *testing.T) {
	for _, c := range []struct {
		ping, now time.Duration
		ignored   bool
	}{{-1, 0, true}, {0, 0, false}, {-1, -1, false}} {
		j := hourly()
		got := j.Receive(Ping{Time: at(c.ping), Failed: true}, Gap{}, j.Record(), at(c.now))
		if (got.Attempt == nil) != c.ignored || j.Down() == c.ignored {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}

func TestGapAppliesAgainAfterAQueuedPing(t *testing.T) {
	for _, c := range []struct {
		ping, now time.Duration
		gaps      int32
	}{{minute, 2 * hour, 1}, {minute, 2*hour - 1, 0}, {2 * hour, 2 * hour, 0}} {
		j := hourly()
		j.Receive(Ping{Time: at(c.ping), Start: true}, gap(0, 2*hour), j.Record(), at(c.now))
		if got := j.Record(); got.Gaps != c.gaps {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}

func TestWhichPingsAreStored(t *testing.T) {
	end := func(d time.Duration) Ping { return Ping{Time: at(d)} }
	start := func(d time.Duration) Ping { return Ping{Time: at(d), Start: true} }
	for name, c := range map[string]struct {
		probe *check.Probe
		// The first ping is stored. The result is that of the last one.
		pings []Ping
		want  bool
	}{
		"within the pause":              {every(second, hour), []Ping{end(0), end(minute - 1)}, false},
		"after the pause":               {every(second, hour), []Ping{end(0), end(30 * second), end(minute)}, true},
		"after the clock was set back":  {every(second, hour), []Ping{end(0), end(-minute)}, true},
		"start soon after an end":       {every(second, hour), []Ping{end(0), end(30 * second), start(minute)}, false},
		"start long after an end":       {every(second, hour), []Ping{end(0), end(30 * second), start(90 * second)}, true},
		"ping at the scheduled time":    {scheduled("1 0 * * *"), []Ping{end(30 * second), end(minute)}, true},
		"ping before the schedule time": {scheduled("1 0 * * *"), []Ping{end(30 * second), end(50 * second)}, false},
	} {
		j := New(c.probe, at(0))
		got := receive(j, c.pings[0]).Store
		if !got {
			t.Errorf("%s: the first ping is not stored", name)
		}
		stored := j.Record()
		for _, ping := range c.pings[1:] {
			got = j.Receive(ping, Gap{}, stored, ping.Time).Store
		}
		if got != c.want {
			t.Errorf("%s: stored: %t, want %t", name, got, c.want)
		}
	}
}

func TestWhichChangesMustBeStored(t *testing.T) {
	type record = check.PingRecord
	for name, c := range map[string]struct {
		stored, current record
		want            bool
	}{
		"no change":             {record{Gaps: 1, StartTime: at(0)}, record{Gaps: 1, StartTime: at(0)}, false},
		"missed":                {record{}, record{Missed: true}, true},
		"another gap":           {record{Gaps: 1}, record{Gaps: 2}, true},
		"extended again":        {record{Gaps: 1}, record{Gaps: 1, Since: at(0)}, true},
		"another run":           {record{}, record{Since: at(0)}, false},
		"short run":             {record{}, record{StartTime: at(1)}, false},
		"long run":              {record{}, record{StartTime: at(0)}, true},
		"end of a stored start": {record{StartTime: at(59 * second)}, record{}, true},
	} {
		if got := (&Job{record: c.current}).MustStore(c.stored, at(writePause)); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}

func TestJobIsIdleUntilItsNextChange(t *testing.T) {
	want := func(what string, j *Job, stored check.PingRecord, until time.Duration) {
		t.Helper()
		if got := j.NextChange(stored, at(minute)); !got.Equal(at(until)) {
			t.Errorf("%s: idle until %v, want %v", what, got, at(until))
		}
	}
	j := hourly()
	stored := j.Record()
	want("between runs", j, stored, 70*minute)
	receive(j, Ping{Time: at(minute), Start: true})
	want("with a start in memory", j, stored, 2*minute)
	want("with a stored start", j, j.Record(), 11*minute)
	j.NoteGap(gap(2*minute, 3*minute))
	want("after a gap", j, j.Record(), 11*minute)
}

func TestOnlyANewScheduleOrZoneRestartsTheDeadline(t *testing.T) {
	for name, c := range map[string]struct {
		change   func(*check.Push)
		store    bool
		deadline time.Duration
	}{
		"grace":    {func(p *check.Push) { p.Grace = new(minute) }, false, 61 * minute},
		"schedule": {func(p *check.Push) { p.Schedule = "30 * * * *" }, true, 100 * minute},
		"zone":     {func(p *check.Push) { p.TimeZone = "Asia/Kolkata" }, true, 100 * minute},
	} {
		j := succeeded(scheduled("0 * * * *"))
		edited := scheduled("0 * * * *")
		c.change(edited.Push)
		if got := j.Edit(edited, at(45*minute)); got != c.store {
			t.Errorf("%s: stored: %t, want %t", name, got, c.store)
		}
		wantDeadline(t, name, j, c.deadline)
	}
}

func TestRewindKeepsTheDeadlineAfterASmallStep(t *testing.T) {
	for step, rewound := range map[time.Duration]bool{smallClockStep: false, smallClockStep + 1: true} {
		j := &Job{record: check.PingRecord{Since: at(step), OriginalDeadline: at(hour), StartTime: at(step)}}
		j.Rewind(at(0))
		if got := j.Record(); got.Since.Equal(at(0)) != rewound || got.OriginalDeadline.IsZero() != rewound || !got.StartTime.Equal(at(0)) {
			t.Errorf("after a step of %v: got %+v", step, got)
		}
	}
}

// The last leader could not write for two hours, or the store is a snapshot from the end of such a
// time.
func TestRecordThatNoLeaderHasJudgedMakesTheJobUnsureAndNotLate(t *testing.T) {
	started := hourly()
	receive(started, Ping{Time: at(minute), Start: true, RunID: "a"})
	for _, old := range []*Job{hourly(), started} {
		j := Restore(old.probe, old.Record(), gap(2*hour, 2*hour+second), ClockStep{})
		wantState(t, j, 2*hour+second, Unsure)
		wantState(t, j, 4*hour, Late)
	}

	late := hourly()
	wantState(t, late, 2*hour, Late)
	wantState(t, Restore(late.probe, late.Record(), gap(2*hour, 2*hour+second), ClockStep{}), 2*hour+second, Late)
}

// The job pings at each full hour. Its ping at 1:00 is excused, and the one at 2:00 is lost.
func TestGapMayLoseThePingOfAJobThatHasKeptItsRhythm(t *testing.T) {
	for name, excuse := range map[string]func(*Job){
		"after a gap":   func(j *Job) { j.NoteGap(gap(55*minute, 90*minute)) },
		"after a pause": func(j *Job) { j.NotePause(at(55*minute), at(90*minute)) },
	} {
		t.Run(name, func(t *testing.T) {
			j := hourly()
			excuse(j)
			j.NoteGap(gap(119*minute, 121*minute))
			wantState(t, j, 3*hour, Unsure)
			wantState(t, j, 4*hour, Late)
		})
	}
}

// If a time occurs twice, node-cron 4.6.0 starts a job at the second occurrence in Berlin and
// Sydney. Debian's cron 3.0pl1 starts it at the first.
func TestPingMayComeAtEitherOccurrenceOfARepeatedTime(t *testing.T) {
	for _, c := range []struct {
		zone, schedule, first string
		repeat                time.Duration
	}{
		{"Europe/Berlin", "30 2 * * *", "2027-10-31T02:30:00+02:00", hour},
		{"Europe/Berlin", "0 2 * * *", "2027-10-31T02:00:00+02:00", hour},
		{"Europe/Berlin", "59 1 * * *", "2027-10-31T01:59:00+02:00", 0},
		{"Europe/Berlin", "0 3 * * *", "2027-10-31T03:00:00+01:00", 0},
		{"Europe/Berlin", "30 1 * * *", "2027-03-28T01:30:00+01:00", 0},
		{"America/New_York", "30 1 * * *", "2027-11-07T01:30:00-04:00", hour},
		{"Australia/Lord_Howe", "45 1 * * *", "2027-04-04T01:45:00+11:00", 30 * minute},
	} {
		probe := scheduled(c.schedule)
		probe.Push.TimeZone = c.zone
		parsed, _ := time.Parse(time.RFC3339, c.first)
		first := parsed.Sub(at(0))
		deadline := first + c.repeat + 10*minute
		waiting := func() *Job { return New(probe, at(first-3*hour)) }
		wantDeadline(t, c.first, waiting(), deadline)
		for _, run := range []time.Duration{first, first + c.repeat} {
			j := waiting()
			receive(j, Ping{Time: at(run), Start: true})
			wantDeadline(t, "after a start", j, run+10*minute)
			receive(j, Ping{Time: at(run + second)})
			wantState(t, j, first+20*hour, Healthy)

			j = waiting()
			j.NoteGap(gap(run, run+second))
			wantState(t, j, deadline+second, Unsure)
		}
	}
}
