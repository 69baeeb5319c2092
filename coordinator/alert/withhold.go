package alert

import (
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/alert/delivery"
	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks/verdict"
)

// This file applies silences to the deliveries. A silenced notification keeps waiting, but it is
// not sent and does not count as late. If the silence ends first, all receivers get the alert. If
// the alert ends first, only those that have it get the end.

// silenced is the effect of the silences on one alert. It is stored as JSON, and its slice is never
// modified.
type silenced struct {
	// All is true if the whole alert is silenced or acknowledged.
	All bool `json:"All,omitempty"`
	// Targets has the targets of a group that other silences than an acknowledgement match. In a
	// record, it also has those that have left the alert while they were silenced.
	Targets []verdict.TargetID `json:"Targets,omitempty"`
	Taken   acknowledgement    `json:"Taken,omitzero"`
}

// acknowledgement is zero unless a user has taken the alert. UID is that of the silence.
type acknowledgement struct {
	UID    string `json:"UID"`
	User   string `json:"User"`
	Reason string `json:"Reason"`
}

// replaces reports whether an acknowledgement is news after an earlier one, which may be zero.
func (a acknowledgement) replaces(earlier acknowledgement) bool {
	return a.UID != "" && a.UID != earlier.UID
}

func (s silenced) equal(other silenced) bool {
	return s.All == other.All && s.Taken == other.Taken && slices.Equal(s.Targets, other.Targets)
}

func (s silenced) includes(target verdict.TargetID) bool {
	return s.All || slices.Contains(s.Targets, target)
}

func setOf(targets []verdict.TargetID) map[verdict.TargetID]bool {
	if len(targets) == 0 {
		return nil
	}
	set := map[verdict.TargetID]bool{}
	for _, id := range targets {
		set[id] = true
	}
	return set
}

// minus returns the targets of a that are not in b, in a new slice.
func minus(a, b []verdict.TargetID) []verdict.TargetID {
	if len(a) == 0 {
		return nil
	}
	inB := setOf(b)
	return slices.DeleteFunc(slices.Clone(a), func(id verdict.TargetID) bool { return inB[id] })
}

// common returns the targets of a that are also in b, in a new slice.
func common(a, b []verdict.TargetID) []verdict.TargetID { return minus(a, minus(a, b)) }

func union(a, b []verdict.TargetID) []verdict.TargetID { return slices.Concat(a, minus(b, a)) }

// withholds reports whether a silence stops all messages about the alert to a receiver.
func (r *record) withholds(q *queue) bool {
	if !r.Silenced.All {
		return false
	}
	n := delivery.Notification{State: r.Deliveries[q.id], Firing: r.Alert.Firing(), Silenced: true, Acknowledged: r.Silenced.Taken.UID != ""}
	return delivery.Withholds(delivery.Receiver{Alertmanager: q.Kind == receiver.Alertmanager}, n)
}

func (r *record) firesSilently() bool { return r.Silenced.All && r.Alert.Firing() }

// waitsFor reports whether a notification waits for a receiver, and no silence stops it.
func (r *record) waitsFor(q *queue) bool { return r.Deliveries[q.id].Waiting && !r.withholds(q) }

// hasTold reports whether the receiver with this state has got the alert, and with it the target.
func (r *record) hasTold(d delivery.State, target verdict.TargetID) bool {
	leftOut := d.Partial && slices.Contains(r.Untold, target)
	return d.Begun && !leftOut
}

// losesSilence reports whether a match ends the silence of the alert, or of one of its targets.
func (r *record) losesSilence(m *match) bool {
	if m.All {
		return false
	}
	return r.Silenced.All || len(common(minus(r.Silenced.Targets, m.Targets), r.Alert.Targets)) > 0
}

// applyLocked makes a match the state of a record, and queues the messages that follow from the
// difference.
func (a *Alerter) applyLocked(r *record, m *match) {
	lifted := r.losesSilence(m)
	// An alert that has ended under a silence stays silenced.
	if lifted && !r.Alert.Firing() {
		return
	}
	next := m.silenced
	next.Targets = union(m.Targets, minus(r.Silenced.Targets, r.Alert.Targets))
	if next.equal(r.Silenced) {
		return
	}
	switch {
	case lifted:
		a.announceLiftLocked(r, m)
	case next.Taken.replaces(r.Silenced.Taken) && r.Alert.Firing():
		a.announceAcknowledgementLocked(r)
	}
	r.Silenced = next
	a.markLocked(r)
	a.wakeQueues()
}

// announceLiftLocked queues an alert for all its receivers, because a silence has ended.
func (a *Alerter) announceLiftLocked(r *record, m *match) {
	now := a.now()
	r.announcements++
	r.changed = now
	untold := minus(r.Untold, minus(r.Alert.Targets, m.Targets))
	revealsTargets := len(untold) < len(r.Untold)
	r.Untold = untold
	for id := range r.Deliveries {
		d := r.awaitDespiteSilence(id, now)
		getsNewTargets := d.Partial && revealsTargets
		d.Unsilenced = d.Begun && !getsNewTargets
		r.Deliveries[id] = d
	}
}

// announceAcknowledgementLocked queues the message about who has taken an alert. An Alertmanager
// that lacks the alert gets nothing, because it would page a person.
func (a *Alerter) announceAcknowledgementLocked(r *record) {
	r.announcements++
	for _, q := range a.queues {
		d, known := r.Deliveries[q.id]
		wouldPage := q.Kind == receiver.Alertmanager && !d.Begun
		if known && !wouldPage {
			d = r.awaitDespiteSilence(q.id, a.now())
			d.LacksAcknowledgement = true
			r.Deliveries[q.id] = d
		}
	}
}

// awaitDespiteSilence returns a receiver's state after a change that silences do not stop. The time
// under a silence is no delay.
func (r *record) awaitDespiteSilence(id string, now time.Time) delivery.State {
	d := r.Deliveries[id].Await(now)
	if r.Silenced.All {
		d.Since = now
	}
	return d
}

// targetsThatLeft returns the targets that are in one state of a firing alert, and not in the next
// one. old may be nil.
func targetsThatLeft(old, next *rules.Alert) []verdict.TargetID {
	if old == nil || len(next.Targets) >= len(old.Targets) {
		return nil
	}
	return minus(old.Targets, next.Targets)
}

// awaitChange is like await, for a change in which some targets may have left the alert. That is
// the end for these targets. So it passes all silences, unless the targets were silenced and the
// receiver has never got them.
func (r *record) awaitChange(id string, left []verdict.TargetID, now time.Time) {
	isNews := func(target verdict.TargetID) bool {
		return r.hasTold(r.Deliveries[id], target) || !r.Silenced.includes(target)
	}
	switch {
	case len(left) == 0:
		r.await(id, now)
	case slices.ContainsFunc(left, isNews):
		d := r.awaitDespiteSilence(id, now)
		d.LacksRecovery = true
		r.Deliveries[id] = d
	}
}

// forgetSilences prepares a record for a new alert with the same labels.
func (r *record) forgetSilences(queues []*queue) {
	for _, q := range queues {
		d, known := r.Deliveries[q.id]
		if r.withholds(q) && !d.Begun && !d.InDoubt {
			delete(r.Deliveries, q.id)
		} else if known {
			d.LacksRecovery = false
			d.Unsilenced = false
			r.Deliveries[q.id] = d
		}
	}
	r.Silenced = silenced{}
	r.Untold = nil
}

// doubtWaiting notes for a loaded record that the previous leader may have sent what still waits,
// without storing the acceptance.
func (r *record) doubtWaiting(queues []*queue) {
	for _, q := range queues {
		if d := r.Deliveries[q.id]; r.waitsFor(q) && !d.Begun && q.Error == "" {
			d.InDoubt = true
			r.Deliveries[q.id] = d
		}
	}
}

// noteDoubt records that a receiver may have got notifications, although their request has failed.
func (a *Alerter) noteDoubt(q *queue, batch []notification) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, n := range batch {
		if d, known := n.source.Deliveries[q.id]; known && !d.Begun && !d.InDoubt {
			d.InDoubt = true
			n.source.Deliveries[q.id] = d
			a.markLocked(n.source)
		}
	}
}

// dropSilencedEnds finishes the deliveries of the alerts that have ended under a silence, if a
// receiver has never got them. Only the receiver's goroutine may do that, because a running request
// could still deliver such an alert.
func (a *Alerter) dropSilencedEnds(q *queue) {
	dropped := map[rules.Key]*rules.Alert{}
	a.mu.Lock()
	a.followSilencesLocked()
	for key, r := range q.active {
		if !r.Alert.Firing() && r.withholds(q) && r.Deliveries[q.id].Waiting {
			dropped[key] = r.Alert
			r.Deliveries[q.id] = delivery.State{Finished: true}
			a.markLocked(r)
		}
	}
	a.mu.Unlock()
	if len(dropped) > 0 && a.deps.Delivered != nil {
		a.deps.Delivered(dropped)
	}
}

// audibleAlert returns the alert without the targets that a receiver must not get, and with its
// acknowledgement.
//
// A receiver never gets a silenced target that it lacks. Chats and webhooks also get no repeat of
// one that they have, but they get its end.
func (n notification) audibleAlert(q *queue) *rules.Alert {
	var hidden []verdict.TargetID
	switch {
	case !n.Begun:
		hidden = n.Silenced.Targets
	case n.Partial:
		hidden = n.Untold
	}
	if !n.Alert.Firing() {
		return rules.Without(n.Key, n.Alert, hidden)
	}
	if q.Kind != receiver.Alertmanager {
		hidden = union(hidden, common(n.Silenced.Targets, n.Alert.Targets))
	}
	alert := rules.Without(n.Key, n.Alert, hidden)
	taken := n.Silenced.Taken
	if taken.UID == "" {
		return alert
	}
	acknowledged := *alert
	acknowledged.Annotations = maps.Clone(alert.Annotations)
	acknowledged.Annotations[rules.AcknowledgedBy] = taken.User
	if taken.Reason != "" {
		acknowledged.Annotations[rules.AcknowledgedReason] = taken.Reason
	}
	return &acknowledged
}
