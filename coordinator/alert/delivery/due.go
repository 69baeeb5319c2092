package delivery

import (
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// CollectQuiet is how long a chat's message waits after the last change, because more changes may follow.
	CollectQuiet = 10 * time.Second
	// maxCollect limits how long the first change waits for the others.
	maxCollect = 30 * time.Second
	// MaxDoublings limits how often CollectQuiet and maxCollect are doubled. When many targets fail together, their alerts begin over
	// a whole period, which can be minutes. So both times double with each message that is sent while changes keep coming.
	MaxDoublings = 2

	// refreshInterval is how often Alertmanager gets all alerts again. It forgets an alert that is not repeated.
	refreshInterval = time.Minute
	// firstEndRefresh is when Alertmanager gets an end for the second time. After that, the end is repeated with the other alerts.
	firstEndRefresh = 10 * time.Second
	// maxIdle is how far ahead Plan.Next can be.
	maxIdle = time.Hour
)

// Schedule is what [Due] needs to know about a receiver's earlier messages. The zero value is the schedule at the start of a term.
type Schedule struct {
	// Reminded is when the receiver last accepted a reminder.
	Reminded time.Time
	// Doublings is how often the times for collecting are doubled. It applies only to changes that begin no later than QuietAt.
	Doublings int
	// QuietAt is when the changes of the last message would have counted as complete, had no limit ended the wait earlier.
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
	// Schedule is the argument for the next call.
	Schedule Schedule
}

// Due decides which notifications a receiver gets now. Leave out those that [Expire] has finished.
//
// All changes are sent together. So are all reminders: when the first one is due, the others are sent early.
func Due(r Receiver, s Schedule, notifications []Notification, now time.Time) Plan {
	idleUntil := now.Add(maxIdle)
	remindAt := idleUntil
	anyChange := false
	firstChange := now
	var lastChange time.Time
	for _, n := range notifications {
		if n.Waiting {
			anyChange = true
			firstChange = spec.Earlier(firstChange, n.Since)
			lastChange = spec.Later(lastChange, n.Changed)
		} else if interval := reminderInterval(r, s, n); interval > 0 {
			remindAt = spec.Earlier(remindAt, spec.Later(n.Since, s.Reminded).Add(interval))
		}
	}

	// The times of reminders are not stored. If one was due before this term, the previous leader has sent it. Continue in the same
	// rhythm, so that a takeover causes no extra message. Alertmanager is refreshed at once, because no person reads its requests.
	if remindAt.Before(r.TermStart) && !r.Alertmanager {
		s.Reminded = now.Add(-(now.Sub(remindAt) % r.RepeatInterval))
		remindAt = s.Reminded.Add(r.RepeatInterval)
	}

	sendAt := idleUntil
	if anyChange {
		sendAt, s = collect(r, s, firstChange, lastChange, now)
	}

	plan := Plan{Reasons: make([]Reason, len(notifications)), Next: spec.Earlier(sendAt, remindAt), Schedule: s}
	for i, n := range notifications {
		switch {
		case n.Waiting && sendAt.After(now):
			plan.Reasons[i] = Collecting
		case n.Waiting:
			plan.Reasons[i] = SendChange
		case !remindAt.After(now) && reminderInterval(r, s, n) > 0:
			plan.Reasons[i] = SendReminder
		default:
			plan.Reasons[i] = UpToDate
		}
	}
	return plan
}

// reminderInterval returns the time after which a receiver gets an accepted state again, or 0 if it never does.
func reminderInterval(r Receiver, s Schedule, n Notification) time.Duration {
	if r.Alertmanager {
		repeated := n.Since.Before(s.Reminded)
		if !n.Firing && !repeated {
			return firstEndRefresh
		}
		return refreshInterval
	}
	if n.WantsReminders {
		return r.RepeatInterval
	}
	return 0
}

// collect returns when a receiver gets the changes that were made between first and last. If that is now, the returned schedule has
// longer times for the changes that follow at once.
func collect(r Receiver, s Schedule, first, last, now time.Time) (sendAt time.Time, _ Schedule) {
	if !r.Collects {
		return now, s
	}
	// The longer times are for a stream of changes. They don't apply after a quiet time, and must not delay a retry.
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
