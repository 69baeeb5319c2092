package lease

import (
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/fence"
)

func deletesLease(c store.Change) bool { return c.Key.Family == store.NodeLeases && c.Record == nil }

func (l *Leases) countOpening(node string, change int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.opening[node] += change
	if l.opening[node] == 0 {
		delete(l.opening, node)
	}
}

// forgetDeletedNodes drops the slots of the nodes that the store no longer has.
func (l *Leases) forgetDeletedNodes() {
	v := l.cache.View()
	for node, s := range l.allSlots() {
		if _, exists := v.NodeInfo(node); !exists && v.Lookup(key(node)) == nil {
			l.forget(node, s)
		}
	}
}

// forget drops a slot. Only the slot knows the last renewal, so it stays while its lease is valid
// or is being opened.
func (l *Leases) forget(node string, s *slot) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.opening[node] > 0 || !s.grantor.Expired(l.cfg.Now()) {
		return
	}
	// A concurrent renewal may still have the slot. A Grantor without a record refuses it.
	s.grantor = fence.NewGrantor(l.cfg.Grantor, l.cfg.TTL, fence.Record{}, 0, l.start, l.cfg.Now())
	delete(l.slots, node)
}
