package delivery

import (
	"slices"
	"testing"
	"time"
)

// In these tables, each case is built from another one by a single change. So each part of a
// condition has two cases that differ only in that part.

var now = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

func ago(d time.Duration) time.Time { return now.Add(-d) }

// with returns a changed copy of a value.
func with[T any](value T, change func(*T)) T {
	change(&value)
	return value
}

func TestAwaitKeepsTheTimeOfTheFirstChange(t *testing.T) {
	for _, c := range []struct{ before, want State }{
		{State{Since: ago(time.Hour)}, State{Waiting: true, Since: now}},
		{State{Since: ago(time.Hour), Begun: true}, State{Waiting: true, Since: now, Begun: true}},
		{State{Since: ago(time.Hour), Waiting: true}, State{Waiting: true, Since: ago(time.Hour)}},
		{State{Finished: true}, State{Waiting: true, Since: now}},
	} {
		if got := c.before.Await(now); got != c.want {
			t.Errorf("%+v: got %+v, want %+v", c.before, got, c.want)
		}
	}
}

func TestDeliveryFinishesOnlyAfterTheEnd(t *testing.T) {
	type input struct {
		Receiver
		Notification
		tooMany bool
	}
	dropped := input{Receiver: Receiver{Retrying: true}, Notification: Notification{State: State{Waiting: true, Since: ago(72 * time.Hour)}}}
	young := with(dropped, func(i *input) { i.Since = i.Since.Add(1) })
	crowded := with(young, func(i *input) { i.tooMany = true })
	delivered := input{Receiver: Receiver{Alertmanager: true}, Notification: Notification{State: State{Since: ago(15 * time.Minute)}}}
	recent := with(delivered, func(i *input) { i.Since = i.Since.Add(1) })
	failing := with(delivered, func(i *input) { i.Failing = true })
	for name, c := range map[string]struct {
		input
		want     Expiry
		finished bool
	}{
		"old end":                    {dropped, EndDropped, true},
		"old, but firing":            {with(dropped, func(i *input) { i.Firing = true }), StillFiring, false},
		"old, but not tried":         {with(dropped, func(i *input) { i.Retrying = false }), EndWaits, false},
		"old, but accepted":          {with(dropped, func(i *input) { i.Waiting = false }), EndDelivered, true},
		"young end":                  {young, EndWaits, false},
		"too many alerts":            {crowded, EndDropped, true},
		"too many, but not tried":    {with(crowded, func(i *input) { i.Retrying = false }), EndWaits, false},
		"old end at Alertmanager":    {delivered, EndDelivered, true},
		"recent end at Alertmanager": {recent, EndRefreshes, false},
		"recent end elsewhere":       {with(recent, func(i *input) { i.Alertmanager = false }), EndDelivered, true},
		"failing Alertmanager":       {failing, EndRefreshes, false},
		"other failing receiver":     {with(failing, func(i *input) { i.Alertmanager = false }), EndDelivered, true},
	} {
		if got := Expire(c.Receiver, c.Notification, c.tooMany, now); got != c.want || got.Finished() != c.finished {
			t.Errorf("%s: got %q (finished: %t), want %q", name, got, got.Finished(), c.want)
		}
	}
}

// single is the input of Due with one notification.
type single struct {
	Receiver
	Schedule
	Notification
}

func (s single) plan() Plan { return Due(s.Receiver, s.Schedule, []Notification{s.Notification}, now) }

func TestRemindersAreDueAfterTheirInterval(t *testing.T) {
	const interval = 20 * time.Minute
	due := single{
		Receiver:     Receiver{RepeatInterval: interval},
		Notification: Notification{State: State{Since: ago(interval)}, Firing: true, WantsReminders: true},
	}
	overdue := with(due, func(s *single) { s.Since = ago(2*interval + 5*time.Minute) })
	mild := with(due, func(s *single) { s.WantsReminders = false })
	warning := with(due, func(s *single) { s.Warning = true })
	dayOld := with(warning, func(s *single) { s.Since = ago(warningInterval) })
	manager := with(mild, func(s *single) { s.Alertmanager = true })
	fresh := with(manager, func(s *single) { s.Since = ago(10 * time.Second) })
	ended := with(fresh, func(s *single) { s.Firing = false })
	for name, c := range map[string]struct {
		single
		want Reason
		next time.Duration
	}{
		"due":                  {due, SendReminder, 0},
		"accepted later":       {with(due, func(s *single) { s.Since = s.Since.Add(1) }), UpToDate, 1},
		"reminded later":       {with(due, func(s *single) { s.Reminded = s.Since.Add(1) }), UpToDate, 1},
		"reminders are off":    {with(due, func(s *single) { s.RepeatInterval = 0 }), UpToDate, time.Hour},
		"new warning":          {warning, UpToDate, time.Hour},
		"old warning":          {dayOld, SendReminder, 0},
		"warning, all off":     {with(dayOld, func(s *single) { s.RepeatInterval = 0 }), UpToDate, time.Hour},
		"warning, all rare":    {with(dayOld, func(s *single) { s.RepeatInterval = 2 * warningInterval }), UpToDate, time.Hour},
		"paused":               {mild, UpToDate, time.Hour},
		"changed":              {with(due, func(s *single) { s.Waiting = true }), SendChange, 0},
		"overdue":              {overdue, SendReminder, -25 * time.Minute},
		"Alertmanager":         {manager, SendReminder, -19 * time.Minute},
		"just accepted":        {fresh, UpToDate, 50 * time.Second},
		"end just accepted":    {ended, SendReminder, 0},
		"end already repeated": {with(ended, func(s *single) { s.Reminded = now }), UpToDate, time.Minute},
	} {
		if got := c.plan(); got.Reasons[0] != c.want || got.Next.Sub(now) != c.next {
			t.Errorf("%s: got %q and next in %v, want %q and %v", name, got.Reasons[0], got.Next.Sub(now), c.want, c.next)
		}
	}
}

func TestChatCollectsUntilItIsQuietOrTheLimitIsReached(t *testing.T) {
	collecting := single{
		Receiver:     Receiver{Collects: true},
		Notification: Notification{State: State{Waiting: true, Since: ago(29 * time.Second)}, Changed: ago(8 * time.Second)},
	}
	quiet := with(collecting, func(s *single) { s.Changed = ago(10 * time.Second) })
	stream := with(quiet, func(s *single) { s.Schedule = Schedule{Doublings: 1, QuietAt: s.Since} })
	busy := with(stream, func(s *single) { s.Changed = now })
	longStream := with(stream, func(s *single) { s.Changed = ago(40 * time.Second) })
	for name, c := range map[string]struct {
		single
		want      Reason
		next      time.Duration
		doublings int
	}{
		"collecting":       {collecting, Collecting, time.Second, 0},
		"no chat":          {with(collecting, func(s *single) { s.Collects = false }), SendChange, 0, 0},
		"quiet":            {quiet, SendChange, 0, 1},
		"limit reached":    {with(collecting, func(s *single) { s.Since = ago(30 * time.Second) }), SendChange, 0, 1},
		"stream":           {stream, Collecting, 10 * time.Second, 1},
		"stream has ended": {with(stream, func(s *single) { s.QuietAt = s.QuietAt.Add(-1) }), SendChange, 0, 1},
		"retry":            {with(stream, func(s *single) { s.Retrying = true }), SendChange, 0, 1},
		"second doubling":  {longStream, SendChange, -20 * time.Second, 2},
		"no third one":     {with(longStream, func(s *single) { s.Doublings = 2 }), SendChange, 0, 2},
		"busy":             {busy, Collecting, 20 * time.Second, 1},
		"doubled limit":    {with(busy, func(s *single) { s.Since = ago(45 * time.Second) }), Collecting, 15 * time.Second, 1},
	} {
		if got := c.plan(); got.Reasons[0] != c.want || got.Next.Sub(now) != c.next || got.Schedule.Doublings != c.doublings {
			t.Errorf("%s: got %+v, want %q, next in %v and %d doublings", name, got, c.want, c.next, c.doublings)
		}
	}
	limited := with(collecting, func(s *single) { s.Since = ago(30 * time.Second) })
	if got := limited.plan().Schedule.QuietAt; !got.Equal(now.Add(2 * time.Second)) {
		t.Errorf("QuietAt is %v, want 10 s after the last change", got)
	}
}

func TestChangesAndRemindersEachShareOneMessage(t *testing.T) {
	chat := Receiver{Collects: true, RepeatInterval: time.Minute}
	accepted := func(age time.Duration, critical bool) Notification {
		return Notification{State: State{Since: ago(age)}, Firing: true, WantsReminders: critical}
	}
	changed := func(age time.Duration) Notification {
		return Notification{State: State{Waiting: true, Since: ago(age)}, Firing: true, Changed: ago(age)}
	}
	for name, c := range map[string]struct {
		notifications []Notification
		want          []Reason
	}{
		"nothing": {nil, nil},
		"one reminder is due": {
			[]Notification{accepted(time.Minute, true), accepted(0, true), accepted(time.Minute, false), changed(0)},
			[]Reason{SendReminder, SendReminder, UpToDate, Collecting},
		},
		"the last change is recent": {[]Notification{changed(0), changed(20 * time.Second)}, []Reason{Collecting, Collecting}},
		"the first change is old":   {[]Notification{changed(30 * time.Second), changed(0)}, []Reason{SendChange, SendChange}},
	} {
		if got := Due(chat, Schedule{}, c.notifications, now).Reasons; !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestPauseDoublesWithinItsLimits(t *testing.T) {
	const second, minute = time.Second, time.Minute
	for _, c := range []struct {
		failure Failure
		backoff time.Duration
		want    Pause
	}{
		{Failure{}, 0, Pause{second, second, 0}},
		{Failure{}, 4 * second, Pause{8 * second, 8 * second, 0}},
		{Failure{}, 16 * second, Pause{30 * second, 30 * second, 0}},
		{Failure{Uncertain: true}, 0, Pause{minute, minute, 0}},
		{Failure{Uncertain: true}, minute, Pause{2 * minute, 2 * minute, 0}},
		{Failure{Uncertain: true}, 4 * minute, Pause{4 * minute, 4 * minute, 0}},
		{Failure{RetryAfter: 5 * second}, 0, Pause{second, 5 * second, 0}},
		{Failure{RetryAfter: 5 * second}, 4 * second, Pause{8 * second, 8 * second, 0}},
		{Failure{RetryAfter: 2 * time.Hour}, 0, Pause{second, time.Hour, 0}},
		{Failure{Permanent: true}, 0, Pause{second, second, 10 * minute}},
	} {
		if got := Retry(c.failure, c.backoff); got != c.want {
			t.Errorf("%+v after %v: got %+v, want %+v", c.failure, c.backoff, got, c.want)
		}
	}
}

func TestOnlyAFailureOfTheContentSplitsABatch(t *testing.T) {
	type input struct {
		Failure
		Progress
		backoff  time.Duration
		refusals []int
	}
	refused := input{Failure: Failure{Refused: true}, Progress: Progress{Accepted: true}, refusals: make([]int, 6)}
	other := with(refused, func(i *input) { i.Refused = false })
	for name, c := range map[string]struct {
		input
		want Action
		cut  int
	}{
		"refused":             {refused, Halve, 3},
		"unreachable":         {with(refused, func(i *input) { i.Unreachable = true }), EndAttempt, 0},
		"uncertain":           {with(refused, func(i *input) { i.Uncertain = true }), EndAttempt, 0},
		"throttled":           {with(refused, func(i *input) { i.RetryAfter = 1 }), EndAttempt, 0},
		"other error":         {other, EndAttempt, 0},
		"almost lasting":      {with(other, func(i *input) { i.backoff = 30*time.Second - 1 }), EndAttempt, 0},
		"lasting error":       {with(other, func(i *input) { i.backoff = 30 * time.Second }), Halve, 3},
		"single alert":        {with(refused, func(i *input) { i.refusals = []int{0} }), SetAside, 0},
		"nothing accepted":    {with(refused, func(i *input) { i.Accepted = false }), TryOneAlone, 1},
		"some refused before": {with(refused, func(i *input) { i.refusals = []int{0, 1, 1, 1, 1, 2} }), SplitAtRefused, 1},
		"all refused before":  {with(refused, func(i *input) { i.refusals = []int{1, 1, 1, 1, 1, 2} }), Halve, 3},
	} {
		if got, cut := Split(c.Failure, c.backoff, c.Progress, c.refusals); got != c.want || cut != c.cut {
			t.Errorf("%s: got %q at %d, want %q at %d", name, got, cut, c.want, c.cut)
		}
	}
}

func TestOnlyAShortPauseDuringASplitRepeatsABatch(t *testing.T) {
	for _, c := range []struct {
		pause time.Duration
		batch int
		want  bool
	}{{time.Minute, 9, true}, {time.Minute + 1, 9, false}, {0, 9, false}, {time.Minute, 10, false}} {
		if got := RepeatsBatch(Failure{RetryAfter: c.pause}, c.batch, 10); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}

func TestAttemptEndsEarlyIfNothingWasAccepted(t *testing.T) {
	for progress, want := range map[Progress]bool{
		{false, 1}: false, {false, 2}: true, {true, 2}: false, {true, 19}: false, {true, 20}: true,
	} {
		if got := progress.Exhausted(); got != want {
			t.Errorf("%+v: got %t", progress, got)
		}
	}
}

func TestUntriedAlertDoesNotWaitForAPermanentRefusalOfAnother(t *testing.T) {
	for _, c := range []struct {
		failure       Failure
		untried, want bool
	}{
		{Failure{Permanent: true, Refused: true}, true, false},
		{Failure{Permanent: true, Refused: true}, false, true},
		{Failure{Permanent: true}, true, true},
		{Failure{}, true, false},
	} {
		if got := StaysPermanent(c.failure, c.untried); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}
