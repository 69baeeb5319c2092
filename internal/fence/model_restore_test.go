package fence

import (
	"slices"
	"time"
)

// This file adds restores to the model, with the rules of coordinator/backup/restore. During the
// recovery, nothing is sealed or bound, and the restored binding is assigned only if its agent
// still has a deadline for it. Otherwise it gets a new epoch when the recovery ends.

// recovery is what a term knows about a restore. The next term starts without it.
type recovery struct {
	recoveryEnd time.Duration
	confirmed   int64 // the restored epoch, once its agent has confirmed it
	rewriting   bool  // the term has decided to give the binding a new epoch, so a confirmation comes too late
}

// planRestore takes a snapshot at a random time, and restores it later.
func (w *world) planRestore() {
	taken := w.between(0, w.end)
	w.at(taken, func() {
		old := w.db
		w.at(w.between(taken, w.end), func() { w.restore(old) })
	})
}

// longestTTL returns the longest TTL that this history may grant. A real restore assumes at least
// ShutdownTTL, so it waits longer.
func (w *world) longestTTL() time.Duration {
	if w.f.shutdown > 0 {
		return ShutdownTTL
	}
	return slices.Max(w.ttls)
}

// restore kills all coordinators and replaces the store.
func (w *world) restore(s snap) {
	w.logf("revision %d is restored, with epoch %d on node %d", s.rev, s.epoch, s.node)
	w.note(restoredMovedBinding, slices.Contains(w.taken, s.epoch))
	if w.lone != nil {
		w.lone.dead = true
		w.startLone(w.between(ms, second))
	}
	for _, c := range w.coordinators {
		if !c.dead {
			c.exit(false)
		}
	}
	s.rev = w.db.rev + 1000
	s.generation = s.rev
	s.recovering = true
	s.leader = leaderKey{}
	for i, l := range s.leases {
		if l.State != "" {
			s.leases[i] = Record{State: Open, Grantor: l.Grantor, Session: l.Session, Incarnation: l.Incarnation, TTL: w.longestTTL()}
			s.leaseAt[i] = s.generation
		}
	}
	w.db = s
}

// unconfirmed reports whether the binding is from the snapshot, and may have ended after it.
func (r *recovery) unconfirmed(s *snap) bool {
	return s.recovering && s.epoch != 0 && s.epoch < s.generation && s.epoch != r.confirmed
}

// askLocalPods delays the full sync until the agent has reported whether it has the restored
// binding.
func (t *term) askLocalPods(c *conn) {
	w, n := t.w, c.n
	a, v := n.agent, t.view
	c.asking = true
	w.step(&a.process, t.latency(n), func() {
		slot, ok := a.slots[v.epoch]
		live := ok && !n.stopped[v.epoch] && n.deadline(slot, v.epoch) > n.clock()
		if c.session != n.session {
			return
		}
		w.step(&t.process, t.latency(n), func() {
			if live && v.node == n.id && !t.rewriting {
				t.confirmed = v.epoch
				w.note(confirmedBinding, true)
			}
			c.asking = false
			t.push(n.id)
		})
	})
}

// endRecovery ends the recovery if all leases from before the restore have expired.
func (t *term) endRecovery() {
	if t.on.clock() < t.recoveryEnd {
		return
	}
	rewrite := t.unconfirmed(t.view)
	t.rewriting = rewrite
	t.commit(func(s *snap) bool { return s.recovering }, func(s *snap, rev int64) {
		s.recovering = false
		s.recovery = t.revisions.RecoveryTermStart
		if rewrite {
			t.w.take(s)
			s.epoch = rev
		}
		t.w.logf("the recovery ends with epoch %d", s.epoch)
	}, func(int64, error) {})
}
