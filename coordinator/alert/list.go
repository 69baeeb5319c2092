package alert

import (
	"iter"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/silence"
)

// Status is a firing alert.
type Status struct {
	*rules.Alert
	Key rules.Key
	// Delivered lists the chats and webhooks that have accepted this state of the alert. HandedOver
	// lists such Alertmanagers and mail servers, which may still not pass it on. Waiting lists the
	// receivers that still have to get it, and each Alertmanager that has never passed it on
	// because of a silence or an inhibition.
	Delivered, HandedOver, Waiting []string
	// Silences has the silences that match the alert or some of its targets, with its
	// acknowledgement first. Silenced is true if they match the whole alert. A receiver that lacks
	// such an alert is in none of the lists above.
	Silences []*silence.Silence
	Silenced bool
}

func sortKey(k rules.Key) string {
	return ordered.Key(k.Name, k.Target.Check.String(), k.Target.URL, k.Target.Node, k.Subject)
}

// Scan returns the selected firing alerts of a range, sorted by name, check, URL, node and subject.
// It calls selected with a lock held, so that function must be quick.
func (a *Alerter) Scan(keys ordered.Range, selected func(rules.Key, *rules.Alert) bool) iter.Seq2[string, Status] {
	offset := a.clockOffset()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.followSilencesLocked()
	return ordered.Read(a.order.Scan(keys), ordered.With(&a.mu), func(key rules.Key) (Status, bool) {
		r := a.records[key]
		if r == nil || !r.Alert.Firing() || !selected(key, r.Alert) {
			return Status{}, false
		}
		return a.statusLocked(r, offset), true
	})
}

// statusLocked returns the Status of a record. offset is the result of clockOffset.
func (a *Alerter) statusLocked(r *record, offset time.Duration) Status {
	m := a.matchLocked(r)
	status := Status{Alert: r.Alert.Shifted(offset), Key: r.Key, Silences: m.silences, Silenced: m.All}
	for _, q := range a.queues {
		switch d, ok := r.Deliveries[q.id]; {
		case r.withholds(q) && !d.Begun:
		case r.waitsFor(q):
			status.Waiting = append(status.Waiting, q.String())
		case d.Suppressed:
			status.Waiting = append(status.Waiting, q.String()+", which has silenced or inhibited it")
		case d.RoutedTo != "":
			status.HandedOver = append(status.HandedOver, q.String()+": Alertmanager has it, for its receiver "+d.RoutedTo)
		case ok && display.PassesOn(q.Service):
			status.HandedOver = append(status.HandedOver, q.String())
		case ok:
			status.Delivered = append(status.Delivered, q.String())
		}
	}
	return status
}
