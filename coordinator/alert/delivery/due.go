package delivery

import (
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// CollectQuiet is how long a message to a chat waits after the last change of an alert, so that
	// further changes can share the message.
	CollectQuiet = 10 * time.Second
	// maxCollect limits how long a message to a chat waits for further changes of alerts, counted
	// from the first change.
	maxCollect = 30 * time.Second
	// MaxDoublings limits how often the waiting times CollectQuiet and maxCollect are doubled. When
	// many targets fail together, their alerts begin one by one during a whole period of the check,
	// which can be minutes. To send fewer messages, both times double with each message that is
	// sent while changes keep coming.
	MaxDoublings = 2

	// warningInterval is the shortest time between two reminders of a warning.
	warningInterval = 24 * time.Hour
	// refreshInterval is how often Alertmanager gets all alerts again. It forgets an alert that is
	// not repeated.
	refreshInterval = time.Minute
	// firstEndRefresh is the delay before an ended alert is sent to Alertmanager for the second
	// time. After that, the ended alert is repeated together with the other alerts, every
	// refreshInterval.
	firstEndRefresh = 10 * time.Second
	// maxIdle is the longest time between two calls of [Due]. Plan.Next is never further in the
	// future.
	maxIdle = time.Hour
)

// Schedule is what [Due] needs to know about a receiver's earlier messages. A new leader knows only
// Reminded and Warned.
type Schedule struct {
	// Reminded is when the receiver last accepted a reminder. The reminders of warnings to a chat
	// or a webhook set Warned instead.
	Reminded, Warned time.Time
	// Doublings is how often the waiting times CollectQuiet and maxCollect are doubled for the next
	// message. It goes back to 0 if the first change for that message comes after QuietAt.
	Doublings int
	// QuietAt is when the last message would have been sent if maxCollect did not limit the wait.
	// It is the time of the last change in that message, plus the current value of CollectQuiet
	// with its doublings.
	QuietAt time.Time
}

// Reason says why a notification is sent now, or why not.
type Reason string

// The reasons in a [Plan].
const (
	SendChange   Reason = "the receiver lacks this state"
	SendReminder Reason = "it is time to repeat this state"
	Collecting   Reason = "the change waits, so that later changes can share its message"
	UpToDate     Reason = "the receiver has this state"
)

// Plan is the result of [Due].
type Plan struct {
	// Reasons has one entry for each notification, in the same order.
	Reasons []Reason
	// Next is when Due must be called again if there is nothing to send now.
	Next time.Time
	// NextReminder is the earliest time at which one of the notifications may need a reminder.
	NextReminder time.Time
	// Schedule is the argument for the next call.
	Schedule Schedule
}

// Due decides which notifications a receiver gets now. The caller must leave out the notifications
// that [Expire] has reported as finished.
//
// All changes are sent together. So are the reminders of critical alerts, and those of warnings:
// when the first one is due, the others of its kind are sent early.
func Due(r Receiver, s Schedule, notifications []Notification, now time.Time) Plan {
	idleUntil := now.Add(maxIdle)
	remindAt := idleUntil
	warnAt := idleUntil
	releaseAt := idleUntil
	anyChange := false
	firstChange := now
	var lastChange time.Time
	for _, n := range notifications {
		if n.isHeld() {
			releaseAt = spec.Earlier(releaseAt, n.HoldUntil)
		}
		if n.Waiting {
			anyChange = true
			firstChange = spec.Earlier(firstChange, n.Since)
			lastChange = spec.Later(lastChange, n.Changed)
		} else if repeatsDaily(r, n) {
			warnAt = spec.Earlier(warnAt, spec.Later(n.Since, s.Warned).Add(max(warningInterval, r.RepeatInterval)))
		} else if interval := reminderInterval(r, s, n); interval > 0 {
			remindAt = spec.Earlier(remindAt, spec.Later(n.Since, s.Reminded).Add(interval))
		}
	}

	sendAt := idleUntil
	if anyChange {
		sendAt, s = collect(r, s, firstChange, lastChange, now)
	}

	nextReminder := spec.Earlier(remindAt, warnAt)
	next := spec.Earlier(spec.Earlier(releaseAt, sendAt), nextReminder)
	plan := Plan{Reasons: make([]Reason, len(notifications)), Next: next, NextReminder: nextReminder, Schedule: s}
	for i, n := range notifications {
		switch {
		case n.Waiting && sendAt.After(now):
			plan.Reasons[i] = Collecting
		case n.Waiting:
			plan.Reasons[i] = SendChange
		case !remindAt.After(now) && reminderInterval(r, s, n) > 0:
			plan.Reasons[i] = SendReminder
		case !warnAt.After(now) && repeatsDaily(r, n):
			plan.Reasons[i] = SendReminder
		default:
			plan.Reasons[i] = UpToDate
		}
	}
	return plan
}

// repeatsDaily reports whether an alert gets the rare reminders of a warning.
func repeatsDaily(r Receiver, n Notification) bool {
	return n.Warning && n.WantsReminders && r.RepeatInterval > 0
}

// reminderInterval returns the time after which an alert is sent again to a receiver that has
// already accepted it. It returns 0 if the alert is not repeated, or only daily.
func reminderInterval(r Receiver, s Schedule, n Notification) time.Duration {
	if r.Alertmanager {
		repeated := n.Since.Before(s.Reminded)
		if !n.Firing && !n.isHeld() && !repeated {
			return firstEndRefresh
		}
		return refreshInterval
	}
	if n.WantsReminders && !n.Warning {
		return r.RepeatInterval
	}
	return 0
}

// collect returns the time at which a receiver gets the waiting changes of alerts. The parameters
// first and last are the times of the oldest and the newest change. If the changes are due now, the
// returned schedule has doubled waiting times for the next message.
func collect(r Receiver, s Schedule, first, last, now time.Time) (sendAt time.Time, _ Schedule) {
	if !r.Collects {
		return now, s
	}
	// The waiting times stay doubled only while changes keep coming. Go back to the normal times
	// after a period without changes. Also go back during a retry, which must not be delayed.
	if first.After(s.QuietAt) || r.Retrying {
		s.Doublings = 0
	}
	quietAt := last.Add(CollectQuiet << s.Doublings)
	sendAt = spec.Earlier(quietAt, first.Add(maxCollect<<s.Doublings))
	if !sendAt.After(now) {
		s.QuietAt = quietAt
		s.Doublings = min(s.Doublings+1, MaxDoublings)
	}
	return sendAt, s
}
