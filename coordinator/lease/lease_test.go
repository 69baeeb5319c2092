package lease

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
)

const ttl = 10 * time.Second

// faulty is a store that lets the test intercept the next commits.
type faulty struct {
	store.Store
	fail []func(commit func() (int64, error)) (int64, error)
}

func (f *faulty) CommitEach(ctx context.Context, ts []store.Txn) (revision int64, errs []error, err error) {
	commit := func() (int64, error) {
		revision, errs, err = f.Store.CommitEach(ctx, ts)
		return revision, err
	}
	next := func(commit func() (int64, error)) (int64, error) { return commit() }
	if len(f.fail) > 0 {
		next, f.fail = f.fail[0], f.fail[1:]
	}
	revision, err = next(commit)
	return revision, errs, err
}

// bench is a test fixture that runs Leases with a fake clock.
type bench struct {
	*Leases
	t     *testing.T
	ctx   context.Context
	store *faulty
	stop  context.CancelFunc
	done  chan struct{}
	runs  int
	begun time.Time
}

// bubble runs f with a coordinator that has just started on an empty store.
func bubble(t *testing.T, f func(b *bench)) {
	synctest.Test(t, func(t *testing.T) {
		b := &bench{t: t, ctx: t.Context(), store: &faulty{Store: memory.New()}, begun: time.Now()}
		b.restart()
		f(b)
		b.kill()
		b.store.Close()
	})
}

func (b *bench) kill() {
	if b.stop != nil {
		b.stop()
		<-b.done
	}
}

// restart simulates a coordinator restart on the same store.
func (b *bench) restart() {
	b.t.Helper()
	b.kill()
	b.runs++
	ctx, stop := context.WithCancel(b.ctx)
	b.stop, b.done = stop, make(chan struct{})
	cache := store.NewCache(b.store, slog.New(slog.DiscardHandler))
	var err error
	ready := make(chan struct{})
	go func() {
		defer close(b.done)
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			cache.Run(ctx)
		}()
		<-cache.Ready()
		b.Leases, err = New(Config{
			Grantor: string(rune('A' + b.runs)), TTL: ttl, Now: func() time.Duration { return time.Since(b.begun) + time.Second },
			Revisions: fence.Revisions{Claim: cache.View().Revision() + 1},
		}, b.store, cache, slog.New(slog.DiscardHandler))
		close(ready)
		b.Run(ctx)
		<-ended
	}()
	<-ready
	if err != nil {
		b.t.Fatal(err)
	}
	synctest.Wait()
}

func hello(session int64) Hello {
	return helloOf(session, fence.Incarnation{DataDirID: "i", Boot: "b"})
}

func helloOf(session int64, life fence.Incarnation) Hello {
	return Hello{"n1", fence.Hello{Session: session, Incarnation: life}}
}

func (b *bench) open(h Hello) Opened {
	b.t.Helper()
	o, err := b.Open(b.ctx, h)
	if err != nil {
		b.t.Fatal(err)
	}
	return o
}

func (b *bench) stored() (*spec.NodeLease, int64) {
	b.t.Helper()
	rec, err := b.store.Get(b.ctx, key("n1"))
	if err != nil {
		b.t.Fatal(err)
	}
	return rec.Value.(*spec.NodeLease), rec.Revision
}

// seal requests a seal, as the leader would.
func (b *bench) seal() {
	b.t.Helper()
	l, revision := b.stored()
	next := *l
	next.State = spec.LeaseSealing
	if _, err := b.store.Store.Commit(b.ctx, store.Txn{
		If: []store.Cond{{Key: key("n1"), Revision: revision}}, Then: []store.Write{{Key: key("n1"), Value: &next}},
	}); err != nil {
		b.t.Fatal(err)
	}
	synctest.Wait()
}

func (b *bench) renew(session int64, longest time.Duration) time.Duration {
	b.t.Helper()
	ack, err := b.Renew("n1", session, true, longest)
	if err != nil {
		b.t.Fatal(err)
	}
	synctest.Wait()
	return ack.TTL
}

func TestAnOpenedSessionIsStoredAndAcknowledged(t *testing.T) {
	bubble(t, func(b *bench) {
		o := b.open(hello(1))
		l, revision := b.stored()
		want := spec.NodeLease{State: spec.LeaseOpen, Grantor: "B", Session: 1, DataDirID: "i", Boot: "b", TTL: ttl}
		if *l != want || o.Revision != revision || o.TTL != ttl || o.RenewEvery != time.Second {
			t.Errorf("stored %+v at %d, opened %+v", l, revision, o)
		}
		if got := b.renew(1, 0); got != ttl {
			t.Errorf("acknowledged with %v", got)
		}
		if _, after := b.stored(); after != revision {
			t.Error("a renewal was written")
		}
	})
}

func TestSessionsAreRefusedByReason(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(3))
		for _, c := range []struct {
			h    Hello
			want error
		}{
			{hello(3), ErrSessionStale},
			{helloOf(1, fence.Incarnation{DataDirID: "other", Boot: "b"}), ErrNodeNameTaken},
			{helloOf(4, fence.Incarnation{DataDirID: "i", Boot: "rebooted"}), ErrNodeNameTaken},
		} {
			if _, err := b.Open(b.ctx, c.h); !errors.Is(err, c.want) {
				t.Errorf("%+v: %v, want %v", c.h, err, c.want)
			}
		}
		if _, err := b.Renew("n1", 2, true, 0); !errors.Is(err, ErrSealed) {
			t.Errorf("an older session renewed: %v", err)
		}
		time.Sleep(ttl + fence.Margin(ttl))
		b.open(helloOf(4, fence.Incarnation{DataDirID: "i", Boot: "rebooted"}))
	})
}

func TestSealStopsAcknowledgements(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		b.renew(1, 0)
		time.Sleep(5 * time.Second)
		b.seal()
		l, _ := b.stored()
		if want := ttl + fence.Margin(ttl) - 5*time.Second; l.State != spec.LeaseSealed || l.Remaining != want {
			t.Errorf("stored %+v, want %v left", l, want)
		}
		if _, err := b.Renew("n1", 1, true, 0); !errors.Is(err, ErrSealed) {
			t.Errorf("renewed: %v", err)
		}
		if _, ok := b.Revision("n1", 1); ok {
			t.Error("the session is still valid after the seal")
		}
	})
}

func TestASealCountsFromTheLastRenewalThatWasAcknowledged(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		time.Sleep(3 * time.Second)
		if _, err := b.Renew("n1", 1, true, 0); err != nil {
			t.Fatal(err)
		}
		b.seal()
		if l, _ := b.stored(); l.Remaining != ttl+fence.Margin(ttl) {
			t.Errorf("%v left, want %v", l.Remaining, ttl+fence.Margin(ttl))
		}
	})
}

func TestSealIsCompletedForPreviousRun(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		b.restart()
		time.Sleep(2 * time.Second)
		b.seal()
		if l, _ := b.stored(); l.State != spec.LeaseSealed || l.Remaining != 10*time.Second {
			t.Errorf("stored %+v: the wait is counted from this run's start", l)
		}
	})
}

func TestPendingSealIsCompletedAtStart(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		b.kill()
		b.stop = nil
		b.seal()
		b.restart()
		if l, _ := b.stored(); l.State != spec.LeaseSealed || l.Remaining != 12*time.Second {
			t.Errorf("stored %+v", l)
		}
	})
}

func TestAnUnansweredOpenThatWasWrittenIsOpen(t *testing.T) {
	bubble(t, func(b *bench) {
		b.store.fail = append(b.store.fail, func(commit func() (int64, error)) (int64, error) {
			commit()
			return 0, store.ErrUnknown
		})
		o := b.open(hello(1))
		if _, revision := b.stored(); o.Revision != revision {
			t.Errorf("opened at %d, stored at %d", o.Revision, revision)
		}
		b.renew(1, 0)
	})
}

func TestAnUnansweredOpenThatWasNotWrittenIsRefused(t *testing.T) {
	bubble(t, func(b *bench) {
		b.store.fail = append(b.store.fail, func(func() (int64, error)) (int64, error) { return 0, store.ErrUnknown })
		if _, err := b.Open(b.ctx, hello(1)); !errors.Is(err, store.ErrUnknown) {
			t.Errorf("%v", err)
		}
		if b.Activity("n1").Connected {
			t.Error("up")
		}
		b.open(hello(2))
	})
}

func TestOpenFailsIfSealedConcurrently(t *testing.T) {
	bubble(t, func(b *bench) {
		b.store.fail = append(b.store.fail, func(commit func() (int64, error)) (int64, error) {
			rev, err := commit()
			b.seal()
			return rev, err
		})
		if _, err := b.Open(b.ctx, hello(1)); !errors.Is(err, ErrSealed) {
			t.Errorf("%v", err)
		}
		if b.Activity("n1").Connected {
			t.Error("up")
		}
	})
}

func TestSealIsRetriedAfterStoreError(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		failing := func(func() (int64, error)) (int64, error) { return 0, store.ErrFull }
		b.store.fail = append(b.store.fail, failing, failing)
		b.seal()
		if l, _ := b.stored(); l.State != spec.LeaseSealing {
			t.Fatalf("stored %+v", l)
		}
		if _, err := b.Renew("n1", 1, true, 0); !errors.Is(err, ErrSealed) {
			t.Errorf("concurrent renewal: %v", err)
		}
		time.Sleep(time.Second)
		if l, _ := b.stored(); l.State != spec.LeaseSealed {
			t.Errorf("stored %+v", l)
		}
	})
}

// extend calls ExtendForShutdown, and keeps renewing the node's lease until that call returns. The
// results are the number of extended leases and the TTL of the last renewal.
func (b *bench) extend(session int64) (nodes int, last time.Duration) {
	ctx, cancel := context.WithTimeout(b.ctx, 3*time.Second)
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		nodes = b.ExtendForShutdown(ctx)
	}()
	for {
		synctest.Wait()
		select {
		case <-done:
			return nodes, last
		default:
		}
		last = b.renew(session, 0)
		time.Sleep(500 * time.Millisecond)
	}
}

func TestExtensionSurvivesRestartAndEndsWhenNoDeadlineNeedsIt(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		if n, last := b.extend(1); n != 1 || last != fence.ShutdownTTL {
			t.Fatalf("%d leases extended, acknowledged with %v", n, last)
		}
		b.restart()
		if _, err := b.Open(b.ctx, helloOf(1, fence.Incarnation{DataDirID: "other", Boot: "b"})); !errors.Is(err, ErrNodeNameTaken) {
			t.Errorf("another instance during the extension: %v", err)
		}
		if o := b.open(hello(2)); o.TTL != fence.ShutdownTTL {
			t.Errorf("opened with %v", o.TTL)
		}
		if got := b.renew(2, time.Minute); got != ttl {
			t.Errorf("acknowledged with %v", got)
		}
		if l, _ := b.stored(); l.TTL != fence.ShutdownTTL {
			t.Errorf("the extension ended although a deadline has a minute left: %+v", l)
		}
		b.renew(2, ttl)
		l, revision := b.stored()
		if l.TTL != ttl {
			t.Errorf("the extension did not end: %+v", l)
		}
		if now, ok := b.Revision("n1", 2); !ok || now != revision {
			t.Errorf("the session's revision is %d, stored %d", now, revision)
		}
	})
}

func TestQueuedLoweringDoesNotUndoExtension(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		b.extend(1)
		b.restart()
		b.open(hello(2))
		// Queue a write that restores the lease's normal TTL. Before that write runs, extend the
		// lease for another shutdown.
		s := b.slot("n1")
		s.mu.Lock()
		rec, ok := s.grantor.LowerTTL(0)
		_, revision := s.grantor.Record()
		s.lower = &pendingWrite{rec, revision}
		s.mu.Unlock()
		if !ok {
			t.Fatal("nothing to lower")
		}
		if !b.extendOne(b.ctx, "n1", s) {
			t.Fatal("the lease was not extended")
		}
		b.lowerAll(b.ctx)
		if l, _ := b.stored(); l.TTL != fence.ShutdownTTL {
			t.Errorf("stored %+v", l)
		}
	})
}

func TestExtensionRetriesAfterConflict(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		b.store.fail = append(b.store.fail, func(commit func() (int64, error)) (int64, error) {
			l, _ := b.stored()
			same := *l // rewriting the same value still changes the revision
			if _, err := b.store.Store.Commit(b.ctx, store.Txn{Then: []store.Write{{Key: key("n1"), Value: &same}}}); err != nil {
				t.Error(err)
			}
			return commit()
		})
		if n, last := b.extend(1); n != 1 || last != fence.ShutdownTTL {
			t.Errorf("%d leases extended, acknowledged with %v", n, last)
		}
	})
}

func TestSessionOpenedDuringShutdownIsExtended(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		b.extend(1)
		b.open(hello(2))
		if got := b.renew(2, 0); got != fence.ShutdownTTL {
			t.Errorf("acknowledged with %v", got)
		}
	})
}

func TestLostNodeDoesNotBlockShutdown(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		b.Closed("n1", 1)
		begin := time.Now()
		if n := b.ExtendForShutdown(b.ctx); n != 0 || time.Since(begin) > time.Second {
			t.Errorf("%d nodes after %v", n, time.Since(begin))
		}
	})
}

func TestOnlyASessionThatEndsSoonAfterARenewalShowsAnExit(t *testing.T) {
	for silence, want := range map[time.Duration]bool{0: true, 1500 * time.Millisecond: true, 3 * time.Second: false} {
		bubble(t, func(b *bench) {
			b.open(hello(1))
			time.Sleep(silence)
			b.Closed("n1", 1)
			if got := b.Activity("n1").Exited; got != want {
				t.Errorf("closed after %v: Exited is %v, want %v", silence, got, want)
			}
			b.open(hello(2))
			if b.Activity("n1").Exited {
				t.Error("the exit outlasts the next session's start")
			}
		})
	}
}

func TestActivity(t *testing.T) {
	bubble(t, func(b *bench) {
		if s := b.Activity("n1"); s != (Activity{Expired: true}) {
			t.Errorf("before the first session: %+v", s)
		}
		b.open(hello(1))
		time.Sleep(2 * time.Second)
		if s := b.Activity("n1"); s != (Activity{Ago: 2 * time.Second, Seen: true, Connected: true}) {
			t.Errorf("Hello must count as a renewal: %+v", s)
		}
		if _, err := b.Renew("n1", 1, false, 0); err != nil {
			t.Fatal(err)
		}
		if s := b.Activity("n1"); s.Ago != 2*time.Second {
			t.Errorf("a renewal before the full sync must not count: %+v", s)
		}
		b.renew(1, 0)
		b.Bye("n1", 1, 30*time.Second)
		b.Closed("n1", 1)
		time.Sleep(time.Second)
		if s := b.Activity("n1"); s != (Activity{Ago: time.Second, Seen: true, Exited: true, RestartGrace: 29 * time.Second}) {
			t.Errorf("after Bye %+v", s)
		}
		b.open(hello(2))
		b.Closed("n1", 1)
		if s := b.Activity("n1"); !s.Connected || s.RestartGrace != 0 {
			t.Errorf("after a reconnect and the close of the old stream: %+v", s)
		}
		time.Sleep(ttl + fence.Margin(ttl) - 1)
		if s := b.Activity("n1"); s.Expired {
			t.Error("expired too early")
		}
		b.restart()
		if s := b.Activity("n1"); s.Expired {
			t.Error("the lease counts as expired right after a coordinator restart")
		}
		time.Sleep(ttl + fence.Margin(ttl))
		if s := b.Activity("n1"); !s.Expired || s.Seen {
			t.Errorf("without any renewal in this run: %+v", s)
		}
	})
}

// delete removes the lease record, as an operator might do to free a node's name.
func (b *bench) delete() {
	b.t.Helper()
	if _, err := b.store.Store.Commit(b.ctx, store.Txn{Then: []store.Write{{Key: key("n1")}}}); err != nil {
		b.t.Fatal(err)
	}
	synctest.Wait()
}

func TestADeletedRecordIsWrittenAgainAtTheSecondTry(t *testing.T) {
	for name, write := range map[string]func(b *bench){
		"by the next session": func(b *bench) { b.open(hello(2)) },
		"by an extension": func(b *bench) {
			b.startExtending()
			b.renew(1, 0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(b *bench) {
				b.open(hello(1))
				b.delete()
				tries := 0
				var count func(commit func() (int64, error)) (int64, error)
				count = func(commit func() (int64, error)) (int64, error) {
					tries++
					if tries == 3 {
						return 0, errors.New("too many tries")
					}
					b.store.fail = append(b.store.fail, count)
					return commit()
				}
				b.store.fail = append(b.store.fail, count)
				write(b)
				if _, err := b.Open(b.ctx, helloOf(1, fence.Incarnation{DataDirID: "other", Boot: "b"})); !errors.Is(err, ErrNodeNameTaken) {
					t.Errorf("another instance: %v", err)
				}
				if l, _ := b.stored(); l.State != spec.LeaseOpen || tries > 2 {
					t.Errorf("stored %+v after %d tries", l, tries)
				}
			})
		})
	}
}

func TestAgentsAreReturningUntilAllAreBackOrNoneComes(t *testing.T) {
	bubble(t, func(b *bench) {
		other := func(session int64) Hello { return Hello{"n2", hello(session).Hello} }
		b.open(hello(1))
		b.open(other(1))
		b.restart()
		b.open(hello(2))
		b.open(hello(3))
		if !b.Returning() {
			t.Error("false, but a node is missing and another has just come")
		}
		time.Sleep(returnPause)
		if b.Returning() {
			t.Error("true, but none has come for a while")
		}
		b.open(other(2))
		if b.Returning() {
			t.Error("true, but all are back")
		}
	})
}

func TestOnlyANodesFirstSessionDelaysAHandOverForLonger(t *testing.T) {
	bubble(t, func(b *bench) {
		for i := range 5000 {
			b.Activity(fmt.Sprint("absent-", i))
		}
		arriving := func(after time.Duration) bool {
			time.Sleep(after)
			_, opened := b.Renewing(time.Second)
			return opened
		}
		b.open(hello(1))
		if !arriving(2 * time.Second) {
			t.Error("a large cluster gets no more time than a small one")
		}
		if arriving(b.cfg.TTL / 3) {
			t.Error("the wait takes more than a third of the lease")
		}
		b.open(hello(2))
		if !arriving(0) || arriving(2*time.Second) {
			t.Error("a later session must count for the given time only")
		}
	})
}

func TestADeletedNodeIsForgottenOnlyWithoutAValidLease(t *testing.T) {
	bubble(t, func(b *bench) {
		expectSlots := func(when string, want int) {
			if got := len(b.allSlots()); got != want {
				b.t.Errorf("%s: %d slots, want %d", when, got, want)
			}
		}
		b.open(hello(1))
		b.delete()
		expectSlots("with a valid lease", 1)
		time.Sleep(time.Minute)
		b.store.fail = append(b.store.fail, func(commit func() (int64, error)) (int64, error) {
			b.forgetDeletedNodes()
			expectSlots("while a lease opens", 1)
			return commit()
		})
		b.open(hello(2))
		time.Sleep(time.Minute)
		b.delete()
		expectSlots("after the expiry", 0)
	})
}
