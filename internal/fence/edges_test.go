package fence

import (
	"errors"
	"testing"
	"time"
)

func TestExtendNeverShortensTTL(t *testing.T) {
	o := NewGrantor("run2", MaxTTL, Record{}, 0, time.Second, time.Second)
	rec, _ := o.Admit(2*time.Second, webHello)
	o.Opened(2*time.Second, rec, 5)
	if extended, ok := o.Extend(); !ok || extended.TTL != MaxTTL {
		t.Errorf("extended to %v after acknowledgements of %v", extended.TTL, MaxTTL)
	}
}

func TestSealWaitsForInheritedExtension(t *testing.T) {
	o := NewGrantor("run2", t10, Record{State: Open, Grantor: "run1", Session: 1, Incarnation: Incarnation{DataDirID: "i", Boot: "b"},
		TTL: ShutdownTTL}, 5, time.Second, time.Second)
	rec, err := o.Admit(2*time.Second, newHello(2, "i", "b"))
	if err != nil || rec.TTL != ShutdownTTL || !o.Opened(2*time.Second, rec, 6) {
		t.Fatalf("%+v %v", rec, err)
	}
	rec.State = Sealing
	o.Observe(3*time.Second, rec, 7)
	sealed, ok := o.Seal(3 * time.Second)
	if want := ShutdownTTL + Margin(ShutdownTTL) - time.Second; !ok || sealed.Remaining != want {
		t.Errorf("remaining %v, want %v: deadlines from the shutdown extension may still apply", sealed.Remaining, want)
	}
}

// A new coordinator writes a node's lease, but the store's response is lost. So this coordinator
// acknowledges no renewal. The lease must not expire early, because a renewal acknowledged by the
// previous coordinator may still be valid.
func TestUnconfirmedOpenDoesNotExpireEarly(t *testing.T) {
	o := NewGrantor("run2", t10, Record{State: Open, Grantor: "run1", Session: 1, Incarnation: Incarnation{DataDirID: "i", Boot: "b"},
		TTL: t10}, 5, 100*time.Second, 100*time.Second)
	o.Observe(101*time.Second, Record{
		State: Open, Grantor: "run2", Session: 2, Incarnation: Incarnation{DataDirID: "i", Boot: "b"}, TTL: t10,
	}, 6)
	if o.Expired(112*time.Second - 1) {
		t.Error("expired while the previous coordinator's grant may still be valid")
	}
	if !o.Expired(112 * time.Second) {
		t.Error("not expired at the grantor's start plus TTL and margin")
	}
}

func TestAckNeverExceedsStoredTTL(t *testing.T) {
	o := opened(t)
	rec, _ := o.Record()
	rec.TTL = MinTTL
	o.Observe(102*time.Second, rec, 6)
	if ttl, err := o.Renew(102*time.Second, 1); err != nil || ttl != MinTTL {
		t.Errorf("%v %v", ttl, err)
	}
}

func TestInheritedLeaseExpiresByStoredTTL(t *testing.T) {
	o := NewGrantor("run2", MinTTL, Record{State: Open, Grantor: "run1", Session: 1, Incarnation: Incarnation{DataDirID: "i", Boot: "b"},
		TTL: t10}, 5, 100*time.Second, 100*time.Second)
	if o.Expired(112*time.Second-1) || !o.Expired(112*time.Second) {
		t.Error("the wait does not match the stored lease")
	}
}

func TestSealedLeaseExpiryCountsFromWrite(t *testing.T) {
	o := opened(t)
	rec, _ := o.Record()
	rec.State = Sealing
	o.Observe(101*time.Second, rec, 6)
	sealed, _ := o.Seal(103 * time.Second)
	o.Written(104*time.Second, sealed, 7)
	if _, err := o.Admit(104*time.Second+sealed.Remaining-1, newHello(1, "other", "b")); !errors.Is(err, ErrNameTaken) {
		t.Errorf("admitted before the remaining time had passed: %v", err)
	}
	if _, err := o.Admit(104*time.Second+sealed.Remaining, newHello(1, "other", "b")); err != nil {
		t.Error(err)
	}
}

func TestSealOfExpiredLeaseHasNoRemainingTime(t *testing.T) {
	o := opened(t)
	rec, _ := o.Record()
	rec.State = Sealing
	o.Observe(time.Hour, rec, 6)
	if sealed, ok := o.Seal(time.Hour); !ok || sealed.Remaining != 0 {
		t.Errorf("remaining %v", sealed.Remaining)
	}
}

func TestObservedChangeStopsAcks(t *testing.T) {
	is := func(change func(*Record)) Record {
		rec, _ := opened(t).Record()
		change(&rec)
		return rec
	}
	for name, rec := range map[string]Record{
		"sealing": is(func(r *Record) { r.State = Sealing }),
		"sealed":  is(func(r *Record) { r.State = Sealed }),
		"owner":   is(func(r *Record) { r.Grantor = "run3" }),
		"session": is(func(r *Record) { r.Session = 2 }),
	} {
		o := opened(t)
		o.Observe(102*time.Second, rec, 6)
		for session := range int64(3) {
			if _, err := o.Renew(102*time.Second, session); !errors.Is(err, ErrNotOpen) {
				t.Errorf("%s: session %d acknowledged", name, session)
			}
		}
	}
	o := opened(t)
	rec, _ := o.Record()
	o.Observe(102*time.Second, is(func(r *Record) { r.State = Sealed }), 5) // ignored, because the revision is not newer
	o.Observe(102*time.Second, rec, 4)
	if o.revision != 5 {
		t.Error("the revision went backwards")
	}
	if _, err := o.Renew(103*time.Second, 1); err != nil {
		t.Errorf("an outdated record ended the session: %v", err)
	}
}

func TestNewSessionDoesNotUseExtension(t *testing.T) {
	o := opened(t)
	extended, _ := o.Extend()
	o.Written(102*time.Second, extended, 6)
	rec, _ := o.Admit(103*time.Second, newHello(2, "i", "b"))
	o.Opened(103*time.Second, rec, 7)
	if ttl, err := o.Renew(104*time.Second, 2); err != nil || ttl != t10 {
		t.Errorf("%v %v", ttl, err)
	}
}

func TestOnlyAnOpenLeaseIsSealed(t *testing.T) {
	for _, st := range []State{"", Sealing, Sealed} {
		var s Sealer
		s.Observe(time.Second, Record{State: st}, 4)
		if _, _, ok := s.Seal(2 * time.Second); ok {
			t.Errorf("%q is sealed again", st)
		}
		if st != Sealed {
			if _, ok := s.Expired(time.Hour); ok {
				t.Errorf("%q has expired", st)
			}
		}
		if s.Unreliable(2 * time.Second) {
			t.Errorf("%q, not quarantined, is the last choice", st)
		}
	}
}

func TestQuarantineLastsUntilPodsCanMove(t *testing.T) {
	o := NewGrantor("run2", t10, Record{State: Sealed, Session: 1, Incarnation: Incarnation{DataDirID: "i", Boot: "b"},
		TTL: t10, Remaining: 8 * time.Second, Quarantined: true}, 5, 0, 100*time.Second)
	var s Sealer
	rec, revision := o.Record()
	s.Observe(100*time.Second, rec, revision)
	if _, ok := s.Expired(108 * time.Second); !ok {
		t.Error("the node's pods may not move yet")
	}
	if _, err := o.Admit(108*time.Second+QuarantineGrace-1, newHello(2, "i", "b")); !errors.Is(err, ErrQuarantined) {
		t.Errorf("admitted too early: %v", err)
	}
	if rec, err := o.Admit(108*time.Second+QuarantineGrace, newHello(2, "i", "b")); err != nil || rec.Quarantined {
		t.Errorf("%+v %v", rec, err)
	}
}

func TestHolderRequiresFullSyncOfCurrentSession(t *testing.T) {
	h := NewHolder()
	b, other := Binding{"u", 7}, Binding{"v", 8}
	h.Begin(1)
	h.Assign(1, false, []Binding{b})
	if h.Assigned(b) {
		t.Error("before the full sync")
	}
	h.Assign(1, true, nil)
	if !h.Assigned(b) || h.Assigned(other) {
		t.Error("wrong assignments after the full sync")
	}
	h.Adopt(other, time.Second)
	if h.Assigned(other) {
		t.Error("a binding counts as assigned only because it is running")
	}
	h.Begin(2)
	h.Assign(2, false, []Binding{b})
	h.Sent(2, 1, time.Second)
	if h.Assigned(b) || h.Unassigned() != nil || h.Acked(2, 1, t10) != nil {
		t.Error("the previous session's full sync was applied")
	}
	h.Assign(2, true, nil)
	h.Withdraw(1, b)
	if !h.Assigned(b) {
		t.Error("withdrawn by an older session")
	}
	h.Withdraw(2, b)
	if h.Assigned(b) {
		t.Error("a withdrawn binding is still assigned")
	}
}

func TestShorterAckLowersDeadline(t *testing.T) {
	h := NewHolder()
	b := Binding{"u", 7}
	h.Begin(1)
	h.Assign(1, true, []Binding{b})
	h.Sent(1, 1, time.Second)
	h.Acked(1, 1, ShutdownTTL)
	h.Sent(1, 2, 2*time.Second)
	if moved := h.Acked(1, 2, t10); len(moved) != 1 || h.MaxRemaining(2*time.Second) != t10 {
		t.Errorf("moved %v, longest %v", moved, h.MaxRemaining(2*time.Second))
	}
}

func TestAckOfOlderSessionIsIgnored(t *testing.T) {
	h := NewHolder()
	b := Binding{"u", 7}
	h.Begin(1)
	h.Sent(1, 5, time.Second)
	h.Begin(2)
	h.Assign(2, true, []Binding{b})
	if moved := h.Acked(2, 5, t10); moved != nil {
		t.Errorf("%v was extended by a renewal number that this session never sent", moved)
	}
}

func TestAdoptingKeepsTheLaterDeadline(t *testing.T) {
	h := NewHolder()
	b := Binding{"u", 7}
	h.Adopt(b, 9*time.Second)
	h.Adopt(b, 4*time.Second)
	if at, ok := h.Deadline(b); !ok || at != 9*time.Second {
		t.Errorf("%v %v", at, ok)
	}
}

func TestQuarantinedNodeStaysLastChoiceAfterItRejoins(t *testing.T) {
	var s Sealer
	s.Observe(100*time.Second, Record{State: Sealed, Quarantined: true, Remaining: 4 * time.Second}, 1)
	s.Observe(110*time.Second, Record{State: Open}, 2)
	for now, want := range map[time.Duration]bool{110 * time.Second: true, 163 * time.Second: true, 164 * time.Second: false} {
		if got := s.Unreliable(now); got != want {
			t.Errorf("Unreliable(%v) = %v, want %v", now, got, want)
		}
	}
}

// Two agents ask for an expired lease. The watch shows the first one's write before the store's
// response arrives.
func TestLateResponseDoesNotOpenAReplacedSession(t *testing.T) {
	g := opened(t)
	first, _ := g.Admit(time.Hour, newHello(2, "i", "b"))
	g.Observe(time.Hour, first, 6)
	rival, err := g.Admit(time.Hour, newHello(1, "rival", "b"))
	if err != nil {
		t.Fatal(err)
	}
	if g.Opened(time.Hour, first, 6) || !g.Opened(time.Hour, rival, 7) {
		t.Error("want only the rival's session to open")
	}
}
