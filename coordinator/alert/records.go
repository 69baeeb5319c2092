package alert

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/alert/delivery"
	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// restoreDelay is how long notifications wait after a restore from a snapshot. All firing alerts of
// the snapshot are then sent again. The delay lets the rules first end those that are out of date.
const restoreDelay = 15 * time.Second

// record is the latest state of an alert. It exists until the alert has ended and all its receivers
// have got the end. Earlier states are not kept. An ended alert includes its start time, so a
// receiver that has missed the start still learns of the outage.
type record struct {
	Key   rules.Key    `json:"Key"`
	Alert *rules.Alert `json:"Alert"`
	// Deliveries has the receivers that get the alert's changes and its end, by queue.id.
	Deliveries map[string]delivery.State `json:"Deliveries"`
	// Silenced is the effect of the silences on the deliveries. It is stored, so that the next
	// leader notices the end of a silence.
	Silenced silenced `json:"Silenced,omitzero"`
	// Untold has the silenced targets that the receivers with delivery.State.Partial have never
	// got.
	Untold []verdict.TargetID `json:"Untold,omitempty"`
	// changed is when the alert last changed. For a loaded record it is an estimate.
	changed time.Time
	// announcements counts how often a silence or an acknowledgement has queued the alert again.
	announcements int
	// match caches the result of Alerter.matchLocked.
	match *match
}

// isCritical reports whether the alert is important enough for frequent reminders. CheckDown always
// is, whatever severity its check has set.
func (r *record) isCritical() bool {
	return r.Key.Name == rules.CheckDown || r.Alert.Labels["severity"] == rules.Critical
}

// stored is a value in the store, as JSON.
type stored struct {
	record
	Generation int64 `json:"Generation"`
	// Health is set only at healthKey. Its keys are queue.id.
	Health map[string]health `json:"Health,omitempty"`
}

var healthKey = rules.Key{Name: "receivers"}

// await records that the receiver with this id has yet to get the latest state of the alert.
func (r *record) await(id string, now time.Time) {
	r.Deliveries[id] = r.Deliveries[id].Await(now)
}

// queueLocked records a new state of an alert.
func (a *Alerter) queueLocked(key rules.Key, state *rules.Alert) {
	r := a.recordLocked(key, state)
	old := r.Alert
	if old != nil && old.ID != state.ID {
		r.forgetSilences(a.queues)
	}
	r.Alert = state
	r.match = nil
	begins := old == nil || !old.Firing()
	// A job can fail with each ping. Its new count needs no write, because the next leader reads it
	// from the check's record.
	if !begins && onlyCountsRuns(old, state) {
		a.activateLocked(r)
		return
	}
	// Update r.changed only for a change that receivers get. They get no message if only the
	// annotation last_hop (the last router that answers) has changed. A message to a chat waits for
	// a quiet time after r.changed, so such a change would only delay the message.
	if begins || differs(old, state) || !slices.Equal(old.Receivers, state.Receivers) {
		r.changed = a.now()
	}
	left := targetsThatLeft(old, state)
	for id, d := range r.Deliveries {
		switch {
		case begins && !d.LacksEnd():
			delete(r.Deliveries, id)
		case differs(old, state):
			r.awaitChange(id, left, a.now())
		}
	}
	if begins || state.Firing() {
		a.addReceivers(r)
	}
	a.markLocked(r)
}

// onlyCountsRuns reports whether the count of a job's failed runs is the only news in the next
// state of an alert.
func onlyCountsRuns(old, next *rules.Alert) bool {
	counted := old.Annotations[rules.FailedRuns] != next.Annotations[rules.FailedRuns]
	return counted && !differs(old, next) && slices.Equal(old.Receivers, next.Receivers)
}

// differs reports whether two states of an alert differ so much that a receiver must get the new
// one. It need not compare EndsAt, because the end of an alert always adds the annotation
// "resolution".
func differs(a, b *rules.Alert) bool {
	if a == b {
		return false
	}
	texts := func(alert *rules.Alert) map[string]string {
		all := maps.Clone(alert.Annotations)
		delete(all, rules.LastHop)
		delete(all, rules.FailedRuns)
		delete(all, rules.LastFailure)
		// The texts of this alert list its nodes. A node that joins or leaves the list is not worth
		// a message.
		if alert.Labels["alertname"] == rules.NodeNetworkBlocked {
			delete(all, "summary")
			delete(all, "description")
		}
		return all
	}
	return !maps.Equal(texts(a), texts(b)) || !a.StartsAt.Equal(b.StartsAt)
}

// recordLocked returns the record for a new state of an alert, and creates it if needed.
//
// Receivers identify an alert by its labels. If the labels have changed, receivers see two alerts,
// and must be told that the old alert has ended. So the old record is ended and moved to another
// key (see replacedKey). It stays there until its end is delivered. If the old labels return before
// then, the record moves back.
func (a *Alerter) recordLocked(key rules.Key, state *rules.Alert) *record {
	if r := a.records[key]; r != nil {
		if maps.Equal(r.Alert.Labels, state.Labels) {
			return r
		}
		if r.Alert.Firing() {
			a.queueLocked(key, r.Alert.Ended("replaced", a.now()))
		}
		r.Key = replacedKey(key, r.Alert)
		a.markLocked(r)
	}
	r := a.records[replacedKey(key, state)]
	if r == nil {
		return &record{Key: key, Deliveries: map[string]delivery.State{}}
	}
	a.deleteLocked(r.Key)
	a.backlog.MarkLocked(r.Key)
	r.Key = key
	return r
}

func replacedKey(key rules.Key, state *rules.Alert) rules.Key {
	key.Subject += fmt.Sprintf("%q", state.Labels)
	return key
}

// addReceivers queues an alert for each receiver that should get the alert and has not got it yet.
func (a *Alerter) addReceivers(r *record) {
	for _, q := range a.queues {
		if _, known := r.Deliveries[q.id]; !known && a.routed(r, q) {
			r.await(q.id, a.now())
		}
	}
}

// markLocked schedules the write of a changed record. It deletes the record if the alert has ended
// and all deliveries are finished.
func (a *Alerter) markLocked(r *record) {
	a.affected[r.Key] = true
	a.backlog.MarkLocked(r.Key)
	if a.records[r.Key] == nil {
		a.order.Set(sortKey(r.Key), r.Key)
	}
	a.records[r.Key] = r
	a.activateLocked(r)
	for _, d := range r.Deliveries {
		if !d.Finished {
			return
		}
	}
	if !r.Alert.Firing() {
		a.deleteLocked(r.Key)
	}
}

// activateLocked makes the receivers of a changed record review it.
func (a *Alerter) activateLocked(r *record) {
	for _, q := range a.queues {
		q.pending = nil
		if d, known := r.Deliveries[q.id]; known && !d.Finished {
			q.active[r.Key] = r
		} else {
			delete(q.active, r.Key)
		}
	}
}

func (a *Alerter) deleteLocked(key rules.Key) {
	delete(a.records, key)
	a.order.Delete(sortKey(key))
	for _, q := range a.queues {
		q.pending = nil
		delete(q.active, key)
	}
}

// rerouteLocked adapts the loaded records to the receivers that are configured now. A new receiver
// gets the firing alerts. It also gets the ended alerts that were waiting for a removed receiver,
// because the new receiver may be the removed one with a corrected URL.
func (a *Alerter) rerouteLocked() {
	orphans := 0
	for _, r := range a.records {
		wanted := r.Alert.Firing()
		for id, d := range r.Deliveries {
			if a.hasQueue(id) {
				continue
			}
			delete(r.Deliveries, id)
			if d.Waiting {
				wanted = true
				orphans++
			}
		}
		if wanted {
			a.addReceivers(r)
		}
		a.markLocked(r)
	}
	if orphans > 0 {
		a.deps.Log.Warn("a receiver was removed while notifications waited for it", "notifications", orphans)
	}
}

func (a *Alerter) hasQueue(id string) bool {
	return slices.ContainsFunc(a.queues, func(q *queue) bool { return q.id == id })
}

// load reads the records that the previous leader has stored.
func (a *Alerter) load(records iter.Seq[*spec.Blob]) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for blob := range records {
		var s stored
		err := json.Unmarshal(blob.Data, &s)
		a.loaded[s.Key] = blob.Data
		switch {
		case s.Key == healthKey:
			// Write the record again, to drop the entries of removed receivers.
			a.backlog.MarkLocked(healthKey)
			for _, q := range a.queues {
				q.resume(s.Health[q.id], a.now())
			}
		case err != nil || s.Alert == nil || s.Alert.Annotations == nil || s.Deliveries == nil:
			a.deps.Log.Warn("cannot read a stored alert: it may be sent again", "err", err)
		default:
			a.loadAlert(&s)
		}
	}
	// The times of changes are not stored, but a chat must not start its wait for further changes
	// again. All records get the same time.
	// Their order in a message is then random, so that successive leaders don't all begin with an
	// alert that the receiver refuses.
	var lastChange time.Time
	for _, r := range a.records {
		for _, d := range r.Deliveries {
			if d.Waiting {
				lastChange = spec.Later(lastChange, d.Since)
			}
		}
	}
	for _, r := range a.records {
		r.changed = lastChange
		r.doubtWaiting(a.queues)
	}
}

func (a *Alerter) loadAlert(s *stored) {
	for id, d := range s.Deliveries {
		// Before a restore, a clock may have been ahead by an unknown amount. No wait must become
		// longer for that.
		if ahead := d.Since.Sub(a.now()); ahead > 0 && !d.HoldUntil.IsZero() {
			d.HoldUntil = d.HoldUntil.Add(-ahead)
		}
		d.Since = spec.Earlier(d.Since, a.now())
		s.Deliveries[id] = d
		if s.Generation != a.deps.Generation && s.Alert.Firing() {
			s.await(id, a.now())
			// The alert may have ended and begun again since the snapshot. So its receivers learn
			// again who has taken it.
			s.Silenced.Taken = acknowledgement{}
			a.startDelay = restoreDelay
		}
	}
	a.markLocked(&s.record)
}

// storedName returns the name of an alert's record in the store. It must never change, because a
// leader deletes the records of earlier builds by this name.
func storedName(key rules.Key) string {
	return receiver.ShortHash(fmt.Sprintf("{%q {%q %q} %q}%s", key.Name, key.Target.Check, key.Target.URL, key.Subject, key.Target.Node))
}

// writeLocked implements backlog.Owner.Record.
func (a *Alerter) writeLocked(key rules.Key) (write *store.Write, rest time.Duration) {
	write = &store.Write{Key: store.Key{Family: store.Alerts, Name: storedName(key)}}
	s := stored{record: *cmp.Or(a.records[key], &record{Key: key}), Generation: a.deps.Generation, Health: map[string]health{}}
	if key == healthKey {
		for _, q := range a.queues {
			s.Health[q.id] = q.health
		}
	}
	if s.Alert != nil || key == healthKey {
		data, _ := json.Marshal(s) // never fails
		if bytes.Equal(data, a.loaded[key]) {
			return nil, 0
		}
		write.Value = &spec.Blob{Data: data}
	}
	delete(a.loaded, key)
	return write, 0
}

// commit implements backlog.Owner.Commit.
func (a *Alerter) commit(ctx context.Context, txn store.Txn) (int64, error) {
	// First store the facts that the rules have read, such as the verdicts of checks. Only then
	// store the alerts. If the next leader found facts that are older than an alert, it would
	// wrongly end the alert or begin it again.
	if a.deps.Flush != nil {
		a.deps.Flush(ctx)
	}
	return a.deps.Store.Commit(ctx, txn)
}
