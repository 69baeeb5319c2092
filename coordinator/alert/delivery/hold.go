package delivery

import "time"

// Alertmanager passes on the alerts of a group together: first after its group_wait, and then after
// each group_interval. It tells no person of an alert that begins and ends between two such
// moments. So each alert fires there for a minimum time, which is called the hold.

const (
	// maxGroupTime limits the group_wait or group_interval that a hold covers. One route for daily
	// summaries must not delay the ends of all alerts for a day.
	maxGroupTime = 15 * time.Minute
	// doubtTime is how long Alertmanager can be away without a failed request: refreshInterval and
	// the timeout of a request.
	doubtTime = refreshInterval + 30*time.Second
)

// Hold returns the hold for an Alertmanager whose longest group_wait or group_interval is
// groupTime.
//
// The margin is 15 s for the default times. That is less than group_wait, so the hold does not
// delay the end of a new group's alert.
func Hold(groupTime time.Duration) time.Duration {
	groupTime = min(groupTime, maxGroupTime)
	return groupTime + max(groupTime/20, time.Second)
}

// SendsFiring reports whether a receiver gets an alert as firing.
//
// Programs ignore the end of an alert that they have not seen firing. So Alertmanager and webhooks
// first get such an alert as firing. A chat needs no second message, because a person understands
// that an outage has begun and ended.
func SendsFiring(r Receiver, n Notification, now time.Time) bool {
	unseen := n.Waiting && !n.Begun && !r.Collects
	return n.Firing || unseen || now.Before(n.HoldUntil)
}

// LacksEnd reports whether the receiver has yet to get the end of an ended alert.
func (s State) LacksEnd() bool { return s.Waiting || !s.HoldUntil.IsZero() }

// HoldIsOver reports whether an ended alert has fired in Alertmanager for long enough, so that the
// state must become waiting.
func (n Notification) HoldIsOver(now time.Time) bool { return n.isHeld() && !now.Before(n.HoldUntil) }

// isHeld reports whether an ended alert waits for nothing but the end of its hold.
func (n Notification) isHeld() bool { return !n.Firing && !n.Waiting && !n.HoldUntil.IsZero() }

// MayBeLost reports whether Alertmanager may have lost the alert during its hold. Alertmanager
// keeps its alerts only in memory. broken is a time at which it has failed a request, or has
// started.
func (s State) MayBeLost(broken time.Time) bool {
	return s.Started.Before(broken) && s.HoldUntil.After(broken.Add(-doubtTime))
}

// Forget returns the state for a receiver that has lost the alert. The alert then begins again
// there, with a new hold.
func (s State) Forget(now time.Time) State { return State{Waiting: true, Since: s.Await(now).Since} }

// Acceptance describes a notification that a receiver has accepted.
type Acceptance struct {
	// SentFiring is the result of [SendsFiring]. Ended means that the alert had ended when it was
	// sent.
	SentFiring, Ended bool
	// Changed means that the alert has changed during the request.
	Changed bool
	// Started and Hold are set only for Alertmanager. They count only if this notification begins
	// the alert there.
	Started time.Time
	Hold    time.Duration
}

// Accept returns the state after an acceptance.
func (s State) Accept(a Acceptance, now time.Time) State {
	switch {
	case !a.SentFiring && a.Changed: // the alert has begun again, and the receiver has got only the end of the earlier one
		return State{Waiting: true, Since: now}
	case !a.SentFiring:
		s.HoldUntil = time.Time{}
	case !s.Begun && a.Hold > 0:
		s.Started = a.Started
		s.HoldUntil = now.Add(a.Hold)
	}
	endFollows := a.SentFiring && a.Ended && s.HoldUntil.IsZero()
	s.Waiting = a.Changed || endFollows
	s.Begun = s.Begun || a.SentFiring
	s.InDoubt = false
	s.Since = now
	return s
}
