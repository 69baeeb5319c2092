package fence

import (
	"errors"
	"testing"
	"time"

	"pgregory.net/rapid"
)

const t10 = 10 * time.Second

var webHello = newHello(1, "i", "b")

// newHello returns a Hello with an empty Directory and Machine.
func newHello(session int64, instance, boot string) Hello {
	return Hello{Session: session, Incarnation: Incarnation{DataDirID: instance, Boot: boot}}
}

// opened returns a Grantor with an open lease for session 1. The coordinator started at time 100 s,
// and the lease was stored at time 101 s with revision 5.
func opened(t *testing.T) *Grantor {
	t.Helper()
	o := NewGrantor("run2", t10, Record{}, 0, 100*time.Second, 100*time.Second)
	rec, err := o.Admit(101*time.Second, webHello)
	if err != nil || !o.Opened(101*time.Second, rec, 5) {
		t.Fatalf("session 1 not opened: %v", err)
	}
	return o
}

func TestTTLOutOfBoundsIsRefused(t *testing.T) {
	for ttl, ok := range map[time.Duration]bool{
		MinTTL - 1: false, MinTTL: true, DefaultTTL: true, MaxTTL: true, MaxTTL + 1: false,
	} {
		if err := CheckTTL(ttl); (err == nil) != ok {
			t.Errorf("%v: %v", ttl, err)
		}
	}
}

func TestMarginAndRenewalFollowTheTTL(t *testing.T) {
	for _, c := range []struct{ ttl, margin, every time.Duration }{
		{3 * time.Second, time.Second, 600 * time.Millisecond},
		{5 * time.Second, time.Second, time.Second},
		{10 * time.Second, 2 * time.Second, time.Second},
		{2 * time.Minute, 24 * time.Second, time.Second},
	} {
		if m, e := Margin(c.ttl), RenewInterval(c.ttl); m != c.margin || e != c.every {
			t.Errorf("%v: margin %v, every %v", c.ttl, m, e)
		}
	}
}

func TestGrantorAdmit(t *testing.T) {
	open := Record{State: Open, Grantor: "run1", Session: 7, Incarnation: Incarnation{DataDirID: "i", Boot: "b"}, TTL: t10}
	with := func(change func(*Record)) Record {
		r := open
		change(&r)
		return r
	}
	for _, c := range []struct {
		name  string
		rec   Record
		now   time.Duration // the coordinator started at 100 s
		hello Hello
		want  error
	}{
		{"a node that never had a lease", Record{}, 100 * time.Second, webHello, nil},
		{"next session of the same incarnation", open, 100 * time.Second, newHello(8, "i", "b"), nil},
		{"a repeated session number", open, 200 * time.Second, newHello(7, "i", "b"), ErrStale},
		{"a lower session number from another boot", open, 200 * time.Second, newHello(6, "i", "c"), ErrStale},
		{"another boot before the inherited lease expires", open, 111 * time.Second, newHello(8, "i", "c"), ErrNameTaken},
		{"another boot after the lease expires", open, 112 * time.Second, newHello(8, "i", "c"), nil},
		{"another instance before the lease expires", open, 111 * time.Second, newHello(1, "j", "b"), ErrNameTaken},
		{"another instance after the lease expires", open, 112 * time.Second, newHello(1, "j", "b"), nil},
		{
			"another boot during a shutdown extension", with(func(r *Record) { r.TTL = ShutdownTTL }),
			243 * time.Second, newHello(8, "i", "c"), ErrNameTaken,
		},
		{"waits for the remaining time of a sealed lease", with(func(r *Record) { r.State, r.Remaining = Sealed, 4*time.Second }),
			103 * time.Second, newHello(1, "j", "b"), ErrNameTaken},
		{
			"admitted after the remaining time", with(func(r *Record) { r.State, r.Remaining = Sealed, 4*time.Second }),
			104 * time.Second, newHello(1, "j", "b"), nil,
		},
		{"a new session cancels a seal", with(func(r *Record) { r.State = Sealing }), 101 * time.Second, newHello(8, "i", "b"), nil},
		{"refused during quarantine", with(func(r *Record) {
			r.State = Sealed
			r.Quarantined = true
			r.Remaining = 4 * time.Second
		}),
			108 * time.Second, newHello(8, "i", "b"), ErrQuarantined},
		{"admitted after quarantine", with(func(r *Record) {
			r.State = Sealed
			r.Quarantined = true
			r.Remaining = 4 * time.Second
		}),
			109 * time.Second, newHello(8, "i", "b"), nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			o := NewGrantor("run2", t10, c.rec, 3, 100*time.Second, 100*time.Second)
			got, err := o.Admit(c.now, c.hello)
			if !errors.Is(err, c.want) {
				t.Fatalf("got %v, want %v", err, c.want)
			}
			if err == nil &&
				(got.State != Open || got.Grantor != "run2" || got.Session != c.hello.Session || got.Quarantined || got.Remaining != 0) {
				t.Errorf("got %+v", got)
			}
		})
	}
}

func TestValidLeaseAdmitsOnlySameDirectoryOrReboot(t *testing.T) {
	here := Incarnation{DataDirID: "i", Boot: "b", Directory: "d", Machine: "m"}
	with := func(change func(*Incarnation)) Incarnation {
		l := here
		change(&l)
		return l
	}
	for _, c := range []struct {
		name    string
		stored  Incarnation
		next    Incarnation
		renewed time.Duration // time since the last renewal; 0 means no renewal since the coordinator started 3 s ago
		want    error
	}{
		{"the same incarnation", here, here, time.Second, nil},
		{"a copy on the same machine", here, with(func(l *Incarnation) { l.Directory = "copy" }), time.Second, ErrNameTaken},
		{"a copy on another machine", here, Incarnation{"i", "other", "d", "other"}, 0, ErrNameTaken},
		{"the next boot of the machine", here, with(func(l *Incarnation) { l.Boot = "c" }), MinRebootTime, nil},
		{"the next boot, whose device numbers differ", here, with(func(l *Incarnation) { l.Boot, l.Directory = "c", "e" }), MinRebootTime, nil},
		{"the next boot after a restart of the coordinator", here, with(func(l *Incarnation) { l.Boot = "c" }), 0, nil},
		{"another boot while the previous one renews", here, with(func(l *Incarnation) { l.Boot = "c" }), MinRebootTime - 1, ErrNameTaken},
		{"another boot of a machine without an id", Incarnation{"i", "b", "d", ""}, Incarnation{"i", "c", "d", ""}, MinRebootTime, ErrNameTaken},
	} {
		t.Run(c.name, func(t *testing.T) {
			const now = 200 * time.Second
			rec := Record{State: Open, Grantor: "run1", Session: 1, Incarnation: c.stored, TTL: ShutdownTTL}
			o := NewGrantor("run2", t10, rec, 5, now-MinRebootTime, now-MinRebootTime)
			if c.renewed != 0 {
				rec.Grantor, rec.TTL = "run2", t10
				o.Opened(now-c.renewed, rec, 6)
			}
			got, err := o.Admit(now, Hello{Session: 2, Incarnation: c.next})
			if !errors.Is(err, c.want) {
				t.Fatalf("got %v, want %v", err, c.want)
			}
			if err == nil && got.Incarnation != c.next {
				t.Errorf("got %+v", got)
			}
			if err == nil && c.next.Boot != c.stored.Boot && got.TTL != t10 {
				t.Errorf("got TTL %v, want the previous boot's longer TTL to be dropped", got.TTL)
			}
		})
	}
}

func TestAdmittingAnotherAgentStopsAcks(t *testing.T) {
	o := opened(t)
	if _, err := o.Admit(113*time.Second, newHello(1, "j", "b")); err != nil { // 101 s + TTL + margin
		t.Fatal(err)
	}
	// The lease record for the new session has not been stored yet.
	if _, err := o.Renew(113*time.Second, 1); !errors.Is(err, ErrNotOpen) {
		t.Errorf("a late renewal: %v", err)
	}
}

func TestOnlyUnackedExtensionCanBeCancelled(t *testing.T) {
	for _, renewed := range []bool{false, true} {
		o := opened(t)
		hold, _ := o.Extend()
		o.Written(103*time.Second, hold, 6)
		if renewed {
			if _, err := o.Renew(104*time.Second, 1); err != nil {
				t.Fatal(err)
			}
		}
		rec, ok := o.CancelExtension()
		if ok == renewed || ok && rec.TTL != t10 {
			t.Fatalf("renewed %v: %+v, %v", renewed, rec, ok)
		}
		if _, err := o.Renew(105*time.Second, 1); (err == nil) != renewed {
			t.Errorf("renewed %v: the next renewal: %v", renewed, err)
		}
	}
}

func TestSealCountsRemainingTimeFromLastRenewal(t *testing.T) {
	o := opened(t)
	if _, err := o.Renew(110*time.Second, 1); err != nil {
		t.Fatal(err)
	}
	rec, _ := o.Record()
	rec.State = Sealing
	o.Observe(113*time.Second, rec, 6)
	sealed, ok := o.Seal(113 * time.Second)
	if want := 9 * time.Second; !ok || sealed.State != Sealed || sealed.Remaining != want || sealed.Session != 1 {
		t.Fatalf("got %+v, want %v left", sealed, want)
	}
	if _, err := o.Renew(113*time.Second, 1); !errors.Is(err, ErrNotOpen) {
		t.Errorf("a renewal after the seal: %v", err)
	}
}

func TestSealOfInheritedLeaseCountsFromCoordinatorStart(t *testing.T) {
	rec := Record{State: Sealing, Grantor: "run1", Session: 7, TTL: t10}
	o := NewGrantor("run2", t10, rec, 3, 100*time.Second, 104*time.Second)
	if got, ok := o.Seal(104 * time.Second); !ok || got.Remaining != 8*time.Second {
		t.Errorf("got %+v", got)
	}
}

func TestOpenedFailsAfterNewerSeal(t *testing.T) {
	o := NewGrantor("run2", t10, Record{}, 0, 0, time.Second)
	rec, err := o.Admit(time.Second, webHello)
	if err != nil {
		t.Fatal(err)
	}
	sealing := rec
	sealing.State = Sealing
	o.Observe(2*time.Second, rec, 5)
	o.Observe(2*time.Second, sealing, 6)
	if o.Opened(time.Second, rec, 5) {
		t.Error("opened")
	}
	if _, err := o.Renew(2*time.Second, 1); !errors.Is(err, ErrNotOpen) {
		t.Errorf("renewed: %v", err)
	}
}

func TestExtensionIsAckedOnlyAfterWrite(t *testing.T) {
	for _, seenFirst := range []bool{false, true} {
		o := opened(t)
		rec, ok := o.Extend()
		if !ok || rec.TTL != ShutdownTTL {
			t.Fatalf("got %+v", rec)
		}
		if ttl, _ := o.Renew(102*time.Second, 1); ttl != t10 {
			t.Errorf("before the record was written: %v", ttl)
		}
		if seenFirst {
			o.Observe(103*time.Second, rec, 6)
		}
		o.Written(103*time.Second, rec, 6)
		if ttl, err := o.Renew(104*time.Second, 1); err != nil || ttl != ShutdownTTL {
			t.Errorf("seen first %v: %v %v", seenFirst, ttl, err)
		}
		if _, ok := o.LowerTTL(0); ok {
			t.Error("the TTL was lowered in a session that had received the extension")
		}
		if rev, ok := o.Revision(1); !ok || rev != 6 {
			t.Errorf("the session's revision: %d %v", rev, ok)
		}
	}
}

func TestInheritedExtensionIsLoweredOnlyWhenUnused(t *testing.T) {
	old := Record{State: Open, Grantor: "run1", Session: 1, Incarnation: Incarnation{DataDirID: "i", Boot: "b"}, TTL: ShutdownTTL}
	o := NewGrantor("run2", t10, old, 5, 100*time.Second, 100*time.Second)
	rec, err := o.Admit(101*time.Second, newHello(2, "i", "b"))
	if err != nil || rec.TTL != ShutdownTTL {
		t.Fatalf("got %+v, %v: the longer T must be kept", rec, err)
	}
	o.Opened(101*time.Second, rec, 6)
	if ttl, _ := o.Renew(102*time.Second, 2); ttl != t10 {
		t.Errorf("acknowledged with %v", ttl)
	}
	if _, ok := o.LowerTTL(t10 + 1); ok {
		t.Error("the TTL was lowered while an armed timer depended on it")
	}
	low, ok := o.LowerTTL(t10)
	if !ok || low.TTL != t10 {
		t.Fatalf("the TTL was not lowered: %+v", low)
	}
	o.Written(103*time.Second, low, 7)
	// When the coordinator shuts down gracefully a second time, it extends the lease again.
	hold, ok := o.Extend()
	if !ok {
		t.Fatal("no second shutdown extension")
	}
	o.Written(104*time.Second, hold, 8)
	if ttl, _ := o.Renew(105*time.Second, 2); ttl != ShutdownTTL {
		t.Errorf("the second shutdown extension was acknowledged with %v", ttl)
	}
}

func TestExtendWorksOnInheritedExtension(t *testing.T) {
	old := Record{State: Open, Grantor: "run1", Session: 1, Incarnation: Incarnation{DataDirID: "i", Boot: "b"}, TTL: ShutdownTTL}
	o := NewGrantor("run2", t10, old, 5, 0, time.Second)
	rec, _ := o.Admit(time.Second, newHello(2, "i", "b"))
	o.Opened(time.Second, rec, 6)
	hold, _ := o.Extend()
	o.Written(2*time.Second, hold, 7)
	if ttl, _ := o.Renew(3*time.Second, 2); ttl != ShutdownTTL {
		t.Errorf("acknowledged with %v", ttl)
	}
}

func TestSealerWaitsFromFirstObservation(t *testing.T) {
	var s Sealer
	s.Observe(50*time.Second, Record{State: Sealed, Remaining: 8 * time.Second}, 4)
	for now, want := range map[time.Duration]bool{57 * time.Second: false, 58 * time.Second: true} {
		if rev, ok := s.Expired(now); ok != want || ok && rev != 4 {
			t.Errorf("at %v: %v %d", now, ok, rev)
		}
	}
	if left, ok := s.Remaining(55 * time.Second); !ok || left != 3*time.Second {
		t.Errorf("left %v %v", left, ok)
	}
	if left, ok := s.Remaining(58 * time.Second); ok {
		t.Errorf("an expired lease has %v remaining", left)
	}
	s.Observe(59*time.Second, Record{State: Open}, 5)
	if _, ok := s.Expired(time.Hour); ok {
		t.Error("expired although the lease was reopened")
	}
}

// The node opens a new session after every seal, but never renews its lease. Its pods must still
// move eventually.
func TestThirdSealQuarantinesNode(t *testing.T) {
	o := opened(t)
	var s Sealer
	revision := int64(5)
	session := int64(1)
	now := 101 * time.Second
	write := func(rec Record) {
		revision++
		o.Observe(now, rec, revision)
		s.Observe(now, rec, revision)
	}
	rec, _ := o.Record()
	s.Observe(now, rec, revision)
	for round := 1; round <= 3; round++ {
		sealing, _, ok := s.Seal(now)
		if !ok || sealing.Quarantined != (round == 3) {
			t.Fatalf("seal %d: %+v", round, sealing)
		}
		write(sealing)
		sealed, _ := o.Seal(now)
		write(sealed)
		now += 5 * time.Second
		session++
		rec, err := o.Admit(now, newHello(session, "i", "b"))
		if round < 3 {
			if err != nil {
				t.Fatal(err)
			}
			revision++
			o.Opened(now, rec, revision)
			s.Observe(now, rec, revision)
			continue
		}
		if !errors.Is(err, ErrQuarantined) {
			t.Fatalf("third: %v", err)
		}
	}
	now += 12 * time.Second
	if _, ok := s.Expired(now); !ok {
		t.Error("the node's pods can't move")
	}
	if !s.Unreliable(now) {
		t.Error("the node is not the last choice for placement")
	}
	// Old failures must not count against a node. In this second case, a node loses its lease and
	// reconnects twice within 4 s.
	// The third seal comes more than QuarantineWindow later, so it must not block the node from
	// reconnecting.
	var later Sealer
	for i, st := range []State{Open, Sealing, Open, Sealing, Open} {
		later.Observe(time.Duration(i)*time.Second, Record{State: st}, int64(i+1))
	}
	if rec, _, _ := later.Seal(QuarantineWindow + 5*time.Second); rec.Quarantined {
		t.Error("quarantined for old seals")
	}
}

func TestHolderExtendsFromWhenTheRenewalWasSent(t *testing.T) {
	h, b := NewHolder(), Binding{"u", 3}
	h.Begin(4)
	h.Sent(4, 1, 20*time.Second)
	h.Acked(4, 1, t10)
	if _, ok := h.Deadline(b); ok {
		t.Fatal("got a deadline before the binding was assigned")
	}
	h.Assign(4, true, []Binding{b})
	if _, ok := h.Deadline(b); ok {
		t.Fatal("a deadline without an acknowledgement since the full sync")
	}
	h.Sent(4, 2, 22*time.Second)
	h.Sent(4, 3, 23*time.Second)
	h.Acked(4, 3, t10)
	h.Acked(4, 2, t10) // out of order
	h.Acked(4, 9, t10) // renewal 9 was never sent
	h.Acked(3, 3, t10) // an older session
	if at, ok := h.Deadline(b); !ok || at != 33*time.Second {
		t.Errorf("deadline %v %v, want 33s", at, ok)
	}
	h.Withdraw(4, b)
	h.Sent(4, 4, 26*time.Second)
	h.Acked(4, 4, t10)
	if at, _ := h.Deadline(b); at != 33*time.Second {
		t.Errorf("extended to %v after it was withdrawn", at)
	}
}

func TestHolderForgetsAnOldSessionsAssignments(t *testing.T) {
	h := NewHolder()
	kept := Binding{"u", 3}
	gone := Binding{"v", 4}
	h.Begin(1)
	h.Assign(1, true, []Binding{kept, gone})
	h.Begin(2)
	h.Assign(1, true, []Binding{gone})
	if h.Assigned(gone) || h.Assigned(kept) {
		t.Fatal("assigned by an older session")
	}
	h.Assign(2, true, []Binding{kept})
	h.Sent(2, 1, time.Second)
	h.Acked(2, 1, t10)
	if _, ok := h.Deadline(gone); ok || !h.Assigned(kept) {
		t.Error("a binding that the new session omitted was extended")
	}
}

func TestHolderLimitsUnackedRenewals(t *testing.T) {
	h := NewHolder()
	h.Begin(1)
	for n := range uint64(10 * maxUnacked) {
		h.Sent(1, n, time.Duration(n))
	}
	if len(h.sent) > maxUnacked {
		t.Errorf("%d renewals are remembered", len(h.sent))
	}
}

func TestSupervisorPublishesAndArmsBeforeStart(t *testing.T) {
	s := NewSupervisor(30 * time.Second)
	now := 100 * time.Second
	if st := s.Next(now, 110*time.Second); st != (Step{Action: Publish, At: 110 * time.Second}) {
		t.Fatalf("first %+v", st)
	}
	if s.MayStart(now, 110*time.Second) {
		t.Error("may start before the timer is armed")
	}
	if st := s.Next(now, 108*time.Second); st != (Step{Action: Arm, At: 108 * time.Second}) {
		t.Fatalf("after the page's deadline was lowered: %+v", st)
	}
	if st := s.Next(now, 108*time.Second); st != (Step{Action: Publish, At: 108 * time.Second}) {
		t.Fatalf("got %+v, want the armed deadline to be published", st)
	}
	if s.MayStart(now, 100500*time.Millisecond) {
		t.Error("may start although the page's deadline was lowered")
	}
	if !s.MayStart(now, 108*time.Second) || s.MayStart(107*time.Second+1, 108*time.Second) {
		t.Error("want MayStart to be true with a second left, and false with less")
	}
	// The deadline is at 108 s, so SIGTERM is due at 107 s. The supervisor sleeps for half of the 7
	// s that remain.
	if st := s.Next(now, 108*time.Second); st != (Step{Action: Wait, Until: 103500 * time.Millisecond}) {
		t.Errorf("%+v", st)
	}
	if st := s.Next(107*time.Second, 108*time.Second); st.Action != Term {
		t.Errorf("at the deadline: %+v", st)
	}
	if st := s.Next(107*time.Second, 120*time.Second); st.Action != Wait || s.MayStart(107*time.Second, 120*time.Second) {
		t.Errorf("after the deadline: %+v", st)
	}
}

func TestSupervisorRefusesWithLessThanMinTimeToStart(t *testing.T) {
	for page, refused := range map[time.Duration]bool{0: true, 100500 * time.Millisecond: true, 101 * time.Second: false} {
		if st := NewSupervisor(0).Next(100*time.Second, page); (st.Action == Refuse) != refused {
			t.Errorf("%v: %+v", page, st)
		}
	}
}

func TestSupervisorKillsPodWhenSlotIsReassigned(t *testing.T) {
	s := NewSupervisor(0)
	for range 2 {
		s.Next(0, t10)
	}
	if st := s.Next(time.Second, 0); st != (Step{Action: Arm}) {
		t.Errorf("%+v", st)
	}
}

// The timer that kills a fenced pod must never be set later than either of two deadlines. One is
// the deadline that the supervisor reported to the agent. The other is the deadline that the agent
// wrote to their shared memory.
func TestArmedDeadlineNeverExceedsPublishedOrPage(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := NewSupervisor(time.Duration(rapid.IntRange(0, 5).Draw(t, "grace")) * time.Second)
		now, published, armed := time.Duration(0), time.Duration(0), time.Duration(0)
		for range 50 {
			now += time.Duration(rapid.SampledFrom([]int{0, 0, 0, 1, 300, 1000, 3000}).Draw(t, "ms")) * time.Millisecond
			page := now + time.Duration(rapid.SampledFrom([]int{500, 1000, 2000, 5000, 8000, 11000, 15000}).Draw(t, "left"))*time.Millisecond
			if rapid.IntRange(0, 20).Draw(t, "gone") == 20 {
				page = 0
			}
			if armed > 0 && now >= armed-KillLead {
				return // the kill timer has fired
			}
			switch st := s.Next(now, page); st.Action {
			case Publish:
				published = st.At
				if st.At < armed {
					t.Fatalf("%v published while %v is armed", st.At, armed)
				}
			case Arm:
				armed = st.At
				if armed == 0 {
					return // the supervisor is killed immediately
				}
				if armed > published || armed > page {
					t.Fatalf("armed %v, published %v, page %v", armed, published, page)
				}
			case Wait:
				if s.MayStart(now, page) && (armed-now < MinTimeToStart || page-now < MinTimeToStart) {
					t.Fatalf("may start at %v, armed %v, page %v", now, armed, page)
				}
			}
		}
	})
}
