package lease

import (
	"errors"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/fence"
)

// inherit runs f in a term that follows the one in which session 1 was opened.
func inherit(t *testing.T, f func(b *bench)) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		b.restart()
		f(b)
	})
}

func (b *bench) resume(wantTTL time.Duration, wantErr error) {
	b.t.Helper()
	if ack, err := b.Resume(hello(1)); ack.TTL != wantTTL || !errors.Is(err, wantErr) {
		b.t.Errorf("Resume = %v, %v, want %v, %v", ack.TTL, err, wantTTL, wantErr)
	}
}

func TestUncertainLeaderTakesResumeOnlyAsSignOfLife(t *testing.T) {
	inherit(t, func(b *bench) {
		certain := false
		b.cfg.Certain = func() bool { return certain }
		b.resume(0, ErrUncertain)
		if a := b.Activity("n1"); !a.Seen || !a.Connected {
			t.Errorf("activity %+v", a)
		}
		certain = true
		b.resume(ttl, nil)
	})
}

func TestNodeCountsAsResumedUntilItsNextFullSync(t *testing.T) {
	inherit(t, func(b *bench) {
		b.resume(ttl, nil)
		b.open(hello(2))
		b.Closed("n1", 1)
		b.resume(0, ErrSealed)
		for _, synced := range []bool{false, true} {
			_, err := b.Renew("n1", 2, synced, 0)
			if a := b.Activity("n1"); err != nil || !a.Connected || a.Resumed == synced {
				t.Errorf("synced=%t: %+v, %v", synced, a, err)
			}
		}
	})
}

func TestSealCountsFromLastResumeAndEndsItInAllTerms(t *testing.T) {
	inherit(t, func(b *bench) {
		time.Sleep(time.Minute)
		b.resume(ttl, nil)
		time.Sleep(time.Second)
		b.seal()
		if l, _ := b.stored(); l.Remaining != ttl+fence.Margin(ttl)-time.Second {
			t.Errorf("stored %+v", l)
		}
		b.resume(0, ErrSealed)
		b.restart()
		b.resume(0, ErrSealed)
	})
}

func TestResumedLeaseIsExtendedAndOnlyANewSessionLowersIt(t *testing.T) {
	inherit(t, func(b *bench) {
		b.resume(ttl, nil)
		extended := b.startExtending()
		b.resume(fence.ShutdownTTL, nil)
		if n := <-extended; n != 1 {
			t.Errorf("%d leases were extended, want 1", n)
		}
		b.restart()
		b.resume(ttl, nil)
		b.renew(1, 0)
		if l, _ := b.stored(); l.TTL != fence.ShutdownTTL {
			t.Errorf("in the inherited session: %+v", l)
		}
		b.open(hello(2))
		b.renew(2, 0)
		if l, _ := b.stored(); l.TTL != ttl {
			t.Errorf("in the next session: %+v", l)
		}
	})
}

func TestOpenWithUnknownOutcomeEndsTheInheritedSession(t *testing.T) {
	inherit(t, func(b *bench) {
		b.resume(ttl, nil)
		time.Sleep(time.Minute)
		b.store.fail = append(b.store.fail, func(func() (int64, error)) (int64, error) { return 0, store.ErrUnknown })
		if _, err := b.Open(b.ctx, helloOf(1, fence.Incarnation{DataDirID: "rival", Boot: "b"})); !errors.Is(err, store.ErrUnknown) {
			t.Errorf("got %v, want %v", err, store.ErrUnknown)
		}
		b.resume(0, ErrSealed)
	})
}

func TestDeposedLeaderDoesNotResumeANodeThatJoinedItsSuccessor(t *testing.T) {
	bubble(t, func(b *bench) {
		rec := fence.Record{State: fence.Open, Grantor: "successor", Session: 1, Incarnation: hello(1).Incarnation, TTL: ttl}
		revision, err := b.store.Commit(b.ctx, store.Swap(key("n1"), 0, Spec(rec)))
		if err := errors.Join(err, b.cache.Wait(b.ctx, revision)); err != nil {
			b.t.Fatal(err)
		}
		b.resume(0, ErrSealed)
	})
}

func TestNodeHasReturnedWithItsLeaseAndNotWithItsSession(t *testing.T) {
	bubble(t, func(b *bench) {
		other := Hello{"n2", hello(1).Hello}
		b.open(hello(1))
		b.open(other)
		b.restart()
		b.resume(ttl, nil)
		time.Sleep(returnPause)
		b.open(hello(2))
		if b.Returning() {
			t.Error("true after the session of a node whose lease was already back")
		}
		if _, err := b.Resume(other); err != nil || b.Returning() {
			t.Errorf("true, or the error %v, after the last lease was resumed", err)
		}
	})
}
