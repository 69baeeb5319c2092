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

	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// restoreDelay is the time in which the rules can end the stale alerts of a snapshot, before all others are sent again.
const restoreDelay = 15 * time.Second

// record is the latest state of an alert. It exists until the alert has ended and all its receivers know that. An ended alert names its
// start, so a receiver that was away still learns of the outage.
type record struct {
	Key   rules.Key
	Alert *rules.Alert
	// Deliveries has the receivers that get the alert's changes and its end, by queue.id.
	Deliveries map[string]delivery
	// changed is when the alert last changed, or was loaded.
	changed time.Time
}

type delivery struct {
	// Waiting means that the receiver lacks the latest state.
	Waiting bool
	// Since is when the wait began, or when the receiver accepted.
	Since time.Time
	// Begun means that the receiver has accepted a firing state.
	Begun bool
	// Finished means that the alert has ended, and that the receiver needs nothing more.
	Finished bool
}

// stored is a value in the store, as JSON.
type stored struct {
	record
	Generation int64
	// Waiting has the queue.settingHash of each waiting receiver. Older builds have it in place of Deliveries.
	Waiting []string
	// Health is set only at healthKey. Its keys are queue.id.
	Health map[string]health `json:",omitempty"`
}

var healthKey = rules.Key{Name: "receivers"}

// await notes that a receiver lacks the latest state.
func (r *record) await(id string) {
	if d := r.Deliveries[id]; !d.Waiting {
		r.Deliveries[id] = delivery{Waiting: true, Begun: d.Begun, Since: time.Now()}
	}
}

// queueLocked records a new state of an alert.
func (a *Alerter) queueLocked(key rules.Key, state *rules.Alert) {
	r := a.recordLocked(key, state)
	old := r.Alert
	r.Alert = state
	begins := old == nil || !old.Firing()
	if begins || differs(old, state) || !slices.Equal(old.Receivers, state.Receivers) { // a late path must not delay a chat's message
		r.changed = time.Now()
	}
	for id, d := range r.Deliveries {
		switch {
		case begins && !d.Waiting:
			delete(r.Deliveries, id)
		case differs(old, state):
			r.await(id)
		}
	}
	if begins || state.Firing() {
		a.addReceivers(r)
	}
	a.markLocked(r)
}

// differs reports whether a receiver that has one state of an alert needs the other. An end always adds an annotation.
func differs(a, b *rules.Alert) bool {
	texts := func(alert *rules.Alert) map[string]string {
		all := maps.Clone(alert.Annotations)
		delete(all, rules.LastHop)
		if alert.Labels["alertname"] == rules.NodeNetworkBlocked { // its texts change with each node that joins or leaves it
			delete(all, "summary")
			delete(all, "description")
		}
		return all
	}
	return !maps.Equal(texts(a), texts(b)) || !a.StartsAt.Equal(b.StartsAt)
}

// recordLocked returns the record for a new state. Receivers identify an alert by its labels. So a record with other labels ends, and
// moves to another key until that end is delivered.
func (a *Alerter) recordLocked(key rules.Key, state *rules.Alert) *record {
	if r := a.records[key]; r != nil {
		if maps.Equal(r.Alert.Labels, state.Labels) {
			return r
		}
		if r.Alert.Firing() {
			a.queueLocked(key, r.Alert.Ended("replaced", time.Now()))
		}
		r.Key = replacedKey(key, r.Alert)
		a.markLocked(r)
	}
	r := a.records[replacedKey(key, state)]
	if r == nil {
		return &record{Key: key, Deliveries: map[string]delivery{}}
	}
	delete(a.records, r.Key)
	a.backlog.MarkLocked(r.Key)
	r.Key = key
	return r
}

func replacedKey(key rules.Key, state *rules.Alert) rules.Key {
	key.Subject += fmt.Sprintf("%q", state.Labels)
	return key
}

// addReceivers queues an alert for those of its receivers that have never had it.
func (a *Alerter) addReceivers(r *record) {
	for _, q := range a.queues {
		if _, known := r.Deliveries[q.id]; !known && a.routed(r, q) {
			r.await(q.id)
		}
	}
}

// markLocked keeps a changed record, or deletes it if no receiver needs it.
func (a *Alerter) markLocked(r *record) {
	a.backlog.MarkLocked(r.Key)
	a.records[r.Key] = r
	for _, d := range r.Deliveries {
		if !d.Finished {
			return
		}
	}
	if !r.Alert.Firing() {
		delete(a.records, r.Key)
	}
}

// rerouteLocked adapts the loaded records to this term's receivers. A new one gets the firing alerts. It also gets the ends that
// waited for a removed one, because it may be that receiver with a corrected URL.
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

// load continues where the previous leader has stopped.
func (a *Alerter) load(records iter.Seq[*spec.Blob]) {
	for blob := range records {
		var s stored
		err := json.Unmarshal(blob.Data, &s)
		a.loaded[s.Key] = blob.Data
		switch {
		case s.Key == healthKey:
			a.backlog.MarkLocked(healthKey) // a receiver may have been removed
			for _, q := range a.queues {
				q.health = s.Health[q.id]
				q.FailingSince = notAfterNow(q.FailingSince)
			}
		case err != nil || s.Alert == nil || s.Alert.Annotations == nil:
			a.deps.Log.Warn("cannot read a stored alert: it may be sent again", "err", err)
		default:
			a.loadAlert(&s)
		}
	}
}

func (a *Alerter) loadAlert(s *stored) {
	if s.Deliveries == nil { // an older build has queued the alert for all receivers
		s.Generation = a.deps.Generation
		s.Deliveries = map[string]delivery{}
		for _, q := range a.queues {
			if a.routed(&s.record, q) {
				s.Deliveries[q.id] = delivery{Waiting: slices.Contains(s.Waiting, q.settingHash), Begun: true, Since: time.Now()}
			}
		}
	}
	for id, d := range s.Deliveries {
		d.Since = notAfterNow(d.Since)
		s.Deliveries[id] = d
		if s.Generation != a.deps.Generation && s.Alert.Firing() {
			s.await(id)
			a.startDelay = restoreDelay
		}
	}
	s.changed = time.Now()
	a.markLocked(&s.record)
}

// notAfterNow corrects a time from a leader whose clock was ahead.
func notAfterNow(t time.Time) time.Time { return spec.Earlier(t, time.Now()) }

// writeLocked implements backlog.Owner.Record.
func (a *Alerter) writeLocked(key rules.Key) (write *store.Write, rest time.Duration) {
	write = &store.Write{Key: store.Key{Family: store.Alerts, Name: receiver.ShortHash(fmt.Sprintf("%q", key))}}
	s := stored{record: *cmp.Or(a.records[key], &record{Key: key}), Generation: a.deps.Generation, Health: map[string]health{}}
	for _, q := range a.queues {
		if key == healthKey {
			s.Health[q.id] = q.health
		} else if s.Deliveries[q.id].Waiting {
			s.Waiting = append(s.Waiting, q.settingHash)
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
	if a.deps.Flush != nil { // with older facts than the alert, the next leader would end the alert or begin it again
		a.deps.Flush(ctx)
	}
	return a.deps.Store.Commit(ctx, txn)
}
