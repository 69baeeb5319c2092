package membership

import (
	"reflect"
	"time"

	"github.com/hashicorp/memberlist"
)

// memberlist probes and gossips 12 times a second, even if it knows no other member. A coordinator that has only outposts never gets one.
// So a member stops these tickers at its start, and starts them again for good when it learns of a second member.

// tickers are the tickers of a memberlist.
type tickers struct{ probe, gossip *time.Ticker }

// tickersOf returns the tickers of a new list, or nil if this version of memberlist keeps them elsewhere.
func tickersOf(list *memberlist.Memberlist) *tickers {
	// memberlist 0.7.0 can't pause, and does not export its tickers. Only Create and Shutdown write the field, so reading it needs no lock.
	field := reflect.ValueOf(list).Elem().FieldByName("tickers")
	if !field.IsValid() || field.Type() != reflect.TypeFor[[]*time.Ticker]() || field.Len() != 2 {
		return nil
	}
	return &tickers{probe: (*time.Ticker)(field.Index(0).UnsafePointer()), gossip: (*time.Ticker)(field.Index(1).UnsafePointer())}
}

// stopTickersLocked stops the tickers of a new list, unless another member has already joined.
func (m *Membership) stopTickersLocked(list *memberlist.Memberlist) {
	if len(m.members) > 1 {
		return
	}
	m.stopped = tickersOf(list)
	if m.stopped != nil {
		m.stopped.probe.Stop()
		m.stopped.gossip.Stop()
	}
}

// startTickersLocked undoes stopTickersLocked.
func (m *Membership) startTickersLocked() {
	if m.stopped != nil {
		m.stopped.probe.Reset(m.conf.ProbeInterval)
		m.stopped.gossip.Reset(m.conf.GossipInterval)
		m.stopped = nil
	}
}
