// Package delivery decides when a receiver gets its notifications, and what happens after a failed
// request.
//
// The package has no clock, lock or I/O. Each function gets values, changes nothing, and returns a
// named reason. Package alert keeps the state, makes the requests and waits.
//
//   - [Expire] decides whether a receiver still needs anything about an alert.
//   - [Withholds] decides whether a silence stops a notification (silence.go).
//   - [Due] decides which notifications a receiver gets now (due.go).
//   - [SendsFiring] decides whether a receiver still gets an ended alert as firing, so that a
//     person learns of it (hold.go).
//   - [Split] decides how a refused message is divided, and [Retry] when the next attempt follows
//     (retry.go).
package delivery

import "time"

const (
	// MaxEndWait is how long the notification about an ended alert is retried for a failing
	// receiver. After that time, the notification is dropped. The time is long enough to cover a
	// weekend.
	MaxEndWait = 72 * time.Hour
	// endRefreshTime is how long an ended alert is sent to Alertmanager again and again. A single
	// request is not enough, because Alertmanager ignores an end time that is ahead of its own
	// clock.
	endRefreshTime = 15 * time.Minute
)

// State is the progress of one alert at one receiver. It is stored as JSON. There are three states:
//
//	waiting   Waiting is true. The receiver lacks the latest state of the alert.
//	accepted  Waiting and Finished are false. The receiver is up to date, and may get reminders.
//	finished  Finished is true, and all other fields are zero. The alert has ended, and the receiver needs nothing more.
//
// Each change of the alert leads to waiting, and so does the end of a hold. An acceptance leads to
// accepted, unless the receiver has not got the latest state. [Expire] decides when the state
// becomes finished.
type State struct {
	Waiting bool `json:"Waiting"`
	// Since is when the state began: when the first unsent change was made, or when the receiver
	// accepted.
	Since time.Time `json:"Since"`
	// Begun means that the receiver has accepted the alert as firing.
	Begun    bool `json:"Begun"`
	Finished bool `json:"Finished"`

	// Started is the start time that Alertmanager has got. It is zero for other receivers.
	Started time.Time `json:"Started,omitzero"`
	// HoldUntil is the earliest time at which Alertmanager may get the end. It is zero for other
	// receivers, and after the end is accepted.
	HoldUntil time.Time `json:"HoldUntil,omitzero"`
	// Suppressed means that Alertmanager has silenced or inhibited the alert ever since it has got
	// it.
	Suppressed bool `json:"Suppressed,omitempty"`
	// RoutedTo names Alertmanager's own receivers for the alert. It is empty if they are unknown.
	RoutedTo string `json:"RoutedTo,omitempty"`

	// InDoubt means that the receiver may have the alert although Begun is false, for example after
	// a request without a response.
	InDoubt bool `json:"InDoubt,omitempty"`
	// LacksRecovery means that the waiting change is the end for some targets of the alert.
	LacksRecovery bool `json:"LacksRecovery,omitempty"`
	// LacksAcknowledgement means that the receiver has yet to learn who has taken the alert.
	LacksAcknowledgement bool `json:"LacksAcknowledgement,omitempty"`
	// Unsilenced means that the waiting message repeats the alert, because a silence or an
	// acknowledgement has ended.
	Unsilenced bool `json:"Unsilenced,omitempty"`
	// Partial means that the receiver's first message has left out silenced targets.
	Partial bool `json:"Partial,omitempty"`
}

// Await returns the state after a change of the alert. If an earlier change already waits, its time
// is kept.
func (s State) Await(now time.Time) State {
	if s.Waiting {
		return s
	}
	s.Waiting = true
	s.Finished = false
	s.Since = now
	return s
}

// Notification has the facts about one alert at one receiver.
type Notification struct {
	State
	// Firing means that the alert has not ended.
	Firing bool
	// Silenced means that silences match the whole alert. Acknowledged means that one of them is an
	// acknowledgement.
	Silenced, Acknowledged bool
	// WantsReminders means that the alert is not paused, and is still routed to this receiver.
	WantsReminders bool
	// Warning means that the alert is not critical.
	Warning bool
	// Changed is when the alert last changed.
	Changed time.Time
}

// Receiver has the facts about one receiver.
type Receiver struct {
	// Alertmanager is true if the receiver is an Alertmanager. It forgets an alert that is not sent
	// again regularly.
	Alertmanager bool
	// Collects is true if a person reads each message, as in a chat. Several changes of alerts are
	// then collected into one message.
	Collects bool
	// RepeatInterval is the time between two reminders of a critical alert. 0 turns all reminders
	// off.
	RepeatInterval time.Duration
	// Failing means that the last request has failed. That may have been a test, or a request of an
	// earlier leader.
	Failing bool
	// Retrying means that a delivery of this leader has failed, and will be retried.
	Retrying bool
}

// Expiry is the reason why a delivery continues or is finished.
type Expiry string

// The results of [Expire].
const (
	StillFiring  Expiry = "the alert still fires"
	EndWaits     Expiry = "the receiver has yet to get the end"
	EndRefreshes Expiry = "Alertmanager gets the end again"
	EndDelivered Expiry = "the receiver has got the end"
	EndDropped   Expiry = "the end has waited too long for a failing receiver"
)

// Finished reports whether the receiver gets nothing more about the alert.
func (e Expiry) Finished() bool { return e == EndDelivered || e == EndDropped }

// Expire decides whether the delivery of an alert is finished. tooManyAlerts is true if the store
// has reached its limit of alerts.
//
// An ended alert stays in the store until all its receivers know that it has ended. A dead receiver
// must not fill the store, so its notification is dropped after MaxEndWait, or when there are too
// many alerts.
func Expire(r Receiver, n Notification, tooManyAlerts bool, now time.Time) Expiry {
	if n.Firing {
		return StillFiring
	}
	age := now.Sub(n.Since)
	if n.Waiting {
		// Drop the notification about an ended alert only after this leader has tried to deliver
		// it. Its age alone does not prove that the receiver fails: the cluster may have been off,
		// or the clock may have jumped.
		overLimit := age >= MaxEndWait || tooManyAlerts
		if overLimit && r.Retrying {
			return EndDropped
		}
		return EndWaits
	}
	if n.LacksEnd() {
		return EndWaits
	}
	// A receiver is marked as failing until it accepts a request. So keep sending the ended alert
	// to a failing Alertmanager, even after endRefreshTime. Without requests, the mark would never
	// be cleared.
	needsRequests := age < endRefreshTime || r.Failing
	if r.Alertmanager && needsRequests {
		return EndRefreshes
	}
	return EndDelivered
}
