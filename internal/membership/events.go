package membership

import (
	"time"

	"github.com/hashicorp/memberlist"
)

// events is a Membership in the role of memberlist's event, conflict and merge delegates. The
// separate type keeps these callbacks out of Membership's API. They run under memberlist's lock and
// must not block.
type events Membership

func (e *events) NotifyJoin(n *memberlist.Node) { (*Membership)(e).record(n, Alive) }

func (e *events) NotifyUpdate(n *memberlist.Node) { (*Membership)(e).record(n, Alive) }

func (e *events) NotifyLeave(n *memberlist.Node) {
	state := Dead
	if meta, err := decodeMeta(n.Meta); err == nil && meta.Leaving {
		state = Left
	}
	(*Membership)(e).record(n, state)
}

// record stores a member's latest state.
func (m *Membership) record(n *memberlist.Node, state State) {
	meta, err := decodeMeta(n.Meta)
	if err != nil {
		m.deps.Log.Warn("gossip: member has malformed metadata", "node", n.Name, "err", err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	before, known := m.members[n.Name]
	member := Member{Name: n.Name, State: state, Address: n.Address(), Meta: meta, Since: before.Since}
	if !known || before.State != state || before.Meta.Run != meta.Run {
		member.Since = time.Now()
	}
	m.members[n.Name] = member
}

const (
	// conflictExpiry is how long a name conflict is remembered after memberlist last reported it.
	conflictExpiry = 2 * maxRejoin
	// conflictGrace is how long a name conflict may last before it is logged. Shorter conflicts are
	// normal after a restart at a new address.
	conflictGrace = time.Minute
)

// nameConflict tracks another process that uses this member's name.
type nameConflict struct {
	since  time.Time // when the conflict was first seen
	last   time.Time // when the conflict was last seen
	logged time.Time // when the conflict was last logged
}

// NotifyConflict implements memberlist.ConflictDelegate. It is called when two addresses claim the
// same member name.
func (e *events) NotifyConflict(existing, other *memberlist.Node) {
	m := (*Membership)(e)
	if existing.Name != m.cfg.Name {
		m.deps.Log.Debug("gossip: two members have the same name", "node", existing.Name, "address", existing.Address(), "other", other.Address())
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	c := &m.conflict
	if now.Sub(c.last) > conflictExpiry {
		c.since = now
	}
	c.last = now
	if now.Sub(c.since) > conflictGrace && now.Sub(c.logged) > conflictGrace {
		c.logged = now
		m.deps.Log.Error("gossip: this member is ignored because another has the same name", "node", m.cfg.Name, "other", other.Address())
	}
}
