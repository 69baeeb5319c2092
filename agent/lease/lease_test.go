package lease

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// fakePage is a Page in ordinary memory.
type fakePage struct {
	epoch           [MaxSlots + 1]int64
	deadline, armed [MaxSlots + 1]time.Duration
}

func (p *fakePage) Assign(slot int, epoch int64) {
	p.epoch[slot] = epoch
	p.deadline[slot] = 0
	p.armed[slot] = 0
}
func (p *fakePage) SetDeadline(slot int, at time.Duration) { p.deadline[slot] = at }
func (p *fakePage) Deadline(slot int, epoch int64) time.Duration {
	if p.epoch[slot] != epoch {
		return 0
	}
	return p.deadline[slot]
}
func (p *fakePage) Armed(slot int) time.Duration { return p.armed[slot] }
func (p *fakePage) Latest() (latest time.Duration) {
	for i := range p.epoch {
		latest = max(latest, p.deadline[i], p.armed[i])
	}
	return latest
}

const (
	t0  = 100 * time.Second
	ttl = 10 * time.Second
)

// fixture is a Lease with a fakePage and a fake clock.
type fixture struct {
	*Lease
	t    *testing.T
	dir  string
	page *fakePage
	now  time.Duration
}

func newFixture(t *testing.T) *fixture {
	b := &fixture{t: t, dir: t.TempDir(), page: &fakePage{}, now: t0}
	b.restart()
	return b
}

// restart simulates an agent restart with the same directory.
func (b *fixture) restart() {
	b.t.Helper()
	var err error
	cfg := Config{Dir: b.dir, Page: func() Page { return b.page }, Now: func() time.Duration { return b.now }}
	if b.Lease, err = New(cfg, func() string { return "made" }); err != nil {
		b.t.Fatal(err)
	}
}

// session opens a session, assigns the bindings and acknowledges the first renewal.
func (b *fixture) session(all ...fence.Binding) int64 {
	b.t.Helper()
	n, err := b.Hello()
	if err != nil {
		b.t.Fatal(err)
	}
	b.Assign(n, true, all)
	b.Sent(n, 1)
	b.Acked(n, 1, ttl)
	return n
}

func (b *fixture) slot(x fence.Binding) int {
	b.t.Helper()
	slot, err := b.Slot(b.t.Context(), x.UID, x.Epoch)
	if err != nil {
		b.t.Fatal(err)
	}
	return slot
}

var web, db = fence.Binding{UID: "web", Epoch: 7}, fence.Binding{UID: "db", Epoch: 9}

func TestSessionNumbersRiseAcrossRestartsAndTheDataDirIDStays(t *testing.T) {
	b := newFixture(t)
	last := int64(0)
	for range 3 {
		for range 2 {
			n, err := b.Hello()
			if err != nil || n <= last {
				t.Fatalf("session %d after %d: %v", n, last, err)
			}
			last = n
		}
		b.restart()
		if b.Incarnation().DataDirID != "made" {
			t.Fatalf("data directory ID %q", b.Incarnation().DataDirID)
		}
	}
}

func TestDataDirIDChangesAfterCopyButNotAfterReboot(t *testing.T) {
	here := fence.Incarnation{Boot: "b", Directory: "d", Machine: "m"}
	for _, c := range []struct {
		name  string
		then  fence.Incarnation // stored by the previous run of the agent
		now   fence.Incarnation
		moved bool
	}{
		{"a restart", here, here, false},
		{"a reboot", here, fence.Incarnation{Boot: "c", Directory: "e", Machine: "m"}, false},
		{"a copy on this machine", here, fence.Incarnation{Boot: "b", Directory: "copy", Machine: "copy"}, true},
		{"a copy on another machine", here, fence.Incarnation{Boot: "c", Directory: "d", Machine: "copy"}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			startAgent := func(here fence.Incarnation, instance string) *Lease {
				l, err := New(Config{Dir: dir, Here: here}, func() string { return instance })
				if err != nil {
					t.Fatal(err)
				}
				return l
			}
			first := startAgent(c.then, "first")
			n, err := first.Hello()
			if err != nil {
				t.Fatal(err)
			}
			next := startAgent(c.now, "second")
			if moved := next.Incarnation().DataDirID == "second"; moved != c.moved || next.Moved() != c.moved {
				t.Errorf("instance %+v, moved %v", next.Incarnation(), next.Moved())
			}
			if m, err := next.Hello(); err != nil || (m == n+1) == c.moved {
				t.Errorf("session %d after %d, %v", m, n, err)
			}
		})
	}
}

func TestHelloFailsIfSessionNumberCannotBeSaved(t *testing.T) {
	b := newFixture(t)
	n := b.session(web)
	if err := os.RemoveAll(b.dir); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Hello(); err == nil {
		t.Fatal("got a session number that was not saved")
	}
	b.Sent(n, 2)
	if b.slot(web) == 0 {
		t.Error("the previous session was lost")
	}
}

func TestADamagedSessionFileIsRefused(t *testing.T) {
	for _, content := range []string{"", "{", `{"session":4}`, `{"instance":"i","session":-1}`} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "session.json"), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := New(Config{Dir: dir}, func() string { return "made" })
		if err == nil || !strings.Contains(err.Error(), "session.json is damaged") {
			t.Errorf("%q: %v", content, err)
		}
	}
}

func TestAnAcknowledgementMovesTheDeadlineOnThePage(t *testing.T) {
	b := newFixture(t)
	n := b.session(web)
	slot := b.slot(web)
	if got := b.page.Deadline(slot, web.Epoch); got != t0+ttl {
		t.Errorf("initial deadline %v", got)
	}
	b.now += time.Second
	b.Sent(n, 2)
	b.now += time.Second
	b.Acked(n, 2, ttl)
	if got, want := b.page.Deadline(slot, web.Epoch), t0+time.Second+ttl; got != want {
		t.Errorf("deadline %v, want %v, counted from the send time", got, want)
	}
	if b.slot(web) != slot {
		t.Error("the second call returned a different slot")
	}
	b.Withdraw(n, []fence.Binding{web})
	b.Sent(n, 3)
	b.Acked(n, 3, ttl)
	if got, want := b.page.Deadline(slot, web.Epoch), t0+time.Second+ttl; got != want {
		t.Errorf("a withdrawn binding has deadline %v", got)
	}
}

func TestSlotNeedsAssignmentAndAcknowledgement(t *testing.T) {
	b := newFixture(t)
	n, err := b.Hello()
	if err != nil {
		t.Fatal(err)
	}
	atOnce, cancel := context.WithCancel(t.Context())
	cancel()
	refused := func(when string) {
		t.Helper()
		if _, err := b.Slot(atOnce, web.UID, web.Epoch); !errors.Is(err, ErrNotAssigned) {
			t.Errorf("%s: %v", when, err)
		}
	}
	refused("before the full sync")
	b.Assign(n, false, []fence.Binding{web})
	refused("before the full sync is complete")
	b.Assign(n, true, []fence.Binding{web})
	refused("before an acknowledgement")
	b.Sent(n, 1)
	b.Acked(n, 1, ttl)
	b.slot(web)
	b.now += ttl - fence.MinTimeToStart + 1
	refused("with under a second left")
	if _, err := b.Hello(); err != nil {
		t.Fatal(err)
	}
	refused("under a newer session")
}

func TestSlotWaitsBrieflyForAcknowledgement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		n := b.session(web)
		b.Assign(n, false, []fence.Binding{db})
		b.Sent(n, 2)
		start := time.Now()
		go func() {
			time.Sleep(5 * time.Millisecond)
			b.Acked(n, 1, ttl) // this renewal was sent before the assignment arrived
			time.Sleep(5 * time.Millisecond)
			b.Acked(n, 2, ttl)
		}()
		b.slot(db)
		if time.Since(start) != 10*time.Millisecond {
			t.Errorf("got the slot after %v, although it was usable after 10ms", time.Since(start))
		}
		b.Assign(n, false, []fence.Binding{{UID: "late", Epoch: 11}})
		start = time.Now()
		if _, err := b.Slot(t.Context(), "late", 11); !errors.Is(err, ErrNotAssigned) || time.Since(start) != ackWait {
			t.Errorf("without an acknowledgement: %v after %v", err, time.Since(start))
		}
		if _, err := b.Slot(t.Context(), "never", 12); !errors.Is(err, ErrNotAssigned) || time.Since(start) != ackWait {
			t.Errorf("unassigned binding: %v, after another %v", err, time.Since(start)-ackWait)
		}
	})
}

func TestSlotsAreUniqueUntilExhausted(t *testing.T) {
	b := newFixture(t)
	all := make([]fence.Binding, MaxSlots+1)
	for i := range all {
		all[i] = fence.Binding{UID: "p", Epoch: int64(i + 1)}
	}
	b.session(all...)
	seen := map[int]bool{}
	for _, x := range all[:MaxSlots] {
		slot := b.slot(x)
		if slot < 1 || slot > MaxSlots || seen[slot] {
			t.Fatalf("slot %d", slot)
		}
		seen[slot] = true
	}
	if _, err := b.Slot(t.Context(), "p", MaxSlots+1); !errors.Is(err, ErrNoSlot) {
		t.Errorf("one binding too many: %v", err)
	}
	b.Release("p", 5)
	b.slot(all[MaxSlots])
}

func TestSlotArmedByUnknownSupervisorIsSkipped(t *testing.T) {
	b := newFixture(t)
	b.page.armed[1] = t0 + time.Second // a supervisor set this kill timer before the agent restarted
	b.session(web)
	if slot := b.slot(web); slot != 2 {
		t.Errorf("slot %d", slot)
	}
}

func TestAdoptedPodKeepsSlotAndDeadline(t *testing.T) {
	b := newFixture(t)
	b.session(web)
	slot := b.slot(web)
	b.now += time.Second
	b.restart()
	b.Adopt(web.UID, web.Epoch, slot)
	b.session(web, db)
	if b.slot(db) == slot || b.slot(web) != slot {
		t.Error("the binding's slot was reused")
	}
	if got, want := b.page.Deadline(slot, web.Epoch), t0+time.Second+ttl; got != want {
		t.Errorf("deadline %v, want %v", got, want)
	}
}

func TestLongestCountsDeadlinesTimersAndPodsThatAreNotAdoptedYet(t *testing.T) {
	b := newFixture(t)
	if got := b.Longest(); got != 0 {
		t.Errorf("remaining time without pods: %v", got)
	}
	b.session(web)
	slot := b.slot(web)
	b.now += 4 * time.Second
	if got := b.Longest(); got != 6*time.Second {
		t.Errorf("remaining time from the deadline: %v", got)
	}
	b.page.armed[slot] = b.now + 100*time.Second
	if got := b.Longest(); got != 100*time.Second {
		t.Errorf("remaining time from the armed timer: %v", got)
	}
	b.restart()
	if got := b.Longest(); got != 100*time.Second {
		t.Errorf("remaining time after a restart, before adoption: %v", got)
	}
}

func TestSlotsAreAssignedAgainOnNewPage(t *testing.T) {
	b := newFixture(t)
	n := b.session(web)
	slot := b.slot(web)
	b.page = &fakePage{}
	if b.slot(web) != slot || b.page.Deadline(slot, web.Epoch) != t0+ttl {
		t.Errorf("requesting a slot: %v", b.page.Deadline(slot, web.Epoch))
	}
	b.page = &fakePage{}
	b.now += time.Second
	b.Sent(n, 2)
	b.Acked(n, 2, ttl)
	if got := b.page.Deadline(slot, web.Epoch); got != t0+time.Second+ttl {
		t.Errorf("acknowledged: %v", got)
	}
}

func TestNothingIsKeptOfPodsThatAreGone(t *testing.T) {
	testenv.Slow(t, "syncs a file a thousand times")
	b := newFixture(t)
	for i := range int64(1000) {
		x := fence.Binding{UID: "p", Epoch: i + 1}
		n := b.session(x, db)
		if i%2 == 0 {
			b.slot(x)
			b.Withdraw(n, []fence.Binding{x})
			b.Release(x.UID, x.Epoch)
		}
	}
	b.session(db)
	if left := b.holder.Unassigned(); len(left) != 0 || len(b.slots) != 0 {
		t.Errorf("kept %d bindings, %d slots", len(left), len(b.slots))
	}
}
