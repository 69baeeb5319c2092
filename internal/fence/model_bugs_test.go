package fence

import "time"

// The functions in this file call a state machine for the simulation. If the simulation has a
// seeded bug, they change the arguments, the state or the result of the call, so that the state
// machine behaves as if it had that bug.

// observe calls Grantor.Observe.
func (w *world) observe(g *Grantor, now time.Duration, rec Record, revision int64) {
	wasOpen := g.open
	g.Observe(now, rec, revision)
	if w.bug == bugAckAfterSeal {
		g.open = wasOpen
	}
}

// seal calls Grantor.Seal.
func (w *world) seal(g *Grantor, now time.Duration) (Record, bool) {
	wasOpen := g.open
	rec, ok := g.Seal(now)
	switch {
	case w.bug == bugAckAfterSeal:
		g.open = wasOpen
	case w.bug == bugMargin:
		rec.Remaining = max(0, rec.Remaining-Margin(rec.TTL))
	case w.bug == bugNoRestartWait && (rec.Grantor != g.self || !g.own):
		rec.Remaining = max(0, g.start-now)
	}
	return rec, ok
}

// cancelExtension calls Grantor.CancelExtension.
func (w *world) cancelExtension(g *Grantor) (Record, bool) {
	if w.bug == bugLostExtension && g.extensionAcked {
		g.extensionAcked = false
		defer func() { g.extensionAcked = true }()
	}
	return g.CancelExtension()
}

// expired calls Sealer.Expired.
func (w *world) expired(s *Sealer, now time.Duration) (revision int64, ok bool) {
	if w.bug == bugInherited {
		now += s.rec.Remaining
	}
	return s.Expired(now)
}

// acked calls Holder.Acked.
func (w *world) acked(h *Holder, session int64, n uint64, ttl, now time.Duration) []Binding {
	if _, sent := h.sent[n]; sent && session == h.session && w.bug == bugAckTime {
		h.sent[n] = now
	}
	if w.bug != bugAckBeforeSet {
		return h.Acked(session, n, ttl)
	}
	// Pretend, for this call only, that the full sync has assigned every binding.
	synced := h.synced
	sessions := map[*deadline]int64{}
	h.synced = true
	for _, d := range h.bindings {
		sessions[d] = d.session
		d.session = h.session
	}
	moved := h.Acked(session, n, ttl)
	h.synced = synced
	for d, was := range sessions {
		d.session = was
	}
	return moved
}

// assign calls Holder.Assign.
func (w *world) assign(h *Holder, session int64, full bool, bindings []Binding) {
	if w.bug == bugOldSessionSet {
		session = h.session
	}
	h.Assign(session, full, bindings)
}

// mayStart calls Supervisor.MayStart.
func (w *world) mayStart(s *Supervisor, now, sharedDeadline time.Duration) bool {
	if w.bug != bugStartUnarmed {
		return s.MayStart(now, sharedDeadline)
	}
	armed := *s
	armed.armed = sharedDeadline
	return armed.MayStart(now, sharedDeadline)
}

// nextStep calls Supervisor.Next.
func (w *world) nextStep(s *Supervisor, now, sharedDeadline time.Duration) Step {
	published := s.published
	step := s.Next(now, sharedDeadline)
	if w.bug == bugPublishLate && s.stage == arming {
		// Skip the step Publish. The supervisor makes up for it after it has armed the timer.
		s.published = published
		return s.Next(now, sharedDeadline)
	}
	return step
}
