package election

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
)

var (
	errCut = errors.New("cut off")
	other  = store.Key{Family: store.Config, Name: "other"}
)

// candidate is a running Elector with its own link to the store. It is also its own member of Raft.
type candidate struct {
	*storetest.Faults
	leads, alone atomic.Bool
	// term is the current term, or nil.
	term  atomic.Pointer[Term]
	terms atomic.Int32
	// suspended is added to its clock.
	suspended atomic.Int64
	stop      func()
}

func (c *candidate) Leads() bool { return c.leads.Load() }
func (c *candidate) Alone() bool { return c.alone.Load() }

// cut makes all calls fail, and hides the store's changes.
func (c *candidate) cut() {
	c.On(func(storetest.Call) storetest.Fault { return storetest.Fault{Refuse: errCut} })
	c.HoldWatches()
}

func (c *candidate) certain() bool {
	t := c.term.Load()
	return t != nil && t.Certain()
}

// bubble runs a test with a function that starts candidates on one store.
func bubble(t *testing.T, embedded bool, test func(t *testing.T, start func(home string) *candidate)) {
	synctest.Test(t, func(t *testing.T) {
		s := memory.New()
		log := slog.New(slog.DiscardHandler)
		began := time.Now()
		var all []*candidate
		defer func() {
			for _, c := range all {
				c.stop()
			}
			for _, c := range all {
				c.Close()
			}
		}()
		test(t, func(home string) *candidate {
			c := &candidate{Faults: storetest.NewFaults(s)}
			cfg := Config{Name: home, Home: home, Now: func() time.Duration { return time.Since(began) + time.Duration(c.suspended.Load()) }}
			if embedded {
				cfg.Raft = c
			}
			ctx, cancel := context.WithCancel(t.Context())
			var running sync.WaitGroup
			cache := store.NewCache(c, log)
			running.Go(func() { _ = cache.Run(ctx) })
			<-cache.Ready()
			running.Go(func() {
				_ = New(cfg, c, cache, log).Run(ctx, func(ctx context.Context, term *Term) error {
					c.terms.Add(1)
					c.term.Store(term)
					<-ctx.Done()
					c.term.Store(nil)
					return nil
				})
			})
			all, c.stop = append(all, c), func() {
				cancel()
				running.Wait()
			}
			sleep(100 * time.Millisecond)
			return c
		})
	})
}

func sleep(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// leader starts a candidate that wins.
func leader(t *testing.T, start func(string) *candidate, home string) (*candidate, *Term) {
	t.Helper()
	c := start(home)
	c.leads.Store(true)
	sleep(100 * time.Millisecond)
	if !c.certain() {
		t.Fatalf("%s does not lead", home)
	}
	return c, c.term.Load()
}

func bothStores(t *testing.T, test func(t *testing.T, start func(string) *candidate)) {
	t.Run("embedded", func(t *testing.T) { bubble(t, true, test) })
	t.Run("external", func(t *testing.T) { bubble(t, false, test) })
}

func TestOneTermLastsWhileNothingFails(t *testing.T) {
	bothStores(t, func(t *testing.T, start func(string) *candidate) {
		a, term := leader(t, start, "a")
		b := start("b")
		sleep(time.Minute)
		if a.terms.Load() != 1 || b.terms.Load() != 0 || !a.certain() {
			t.Errorf("a had %d terms and b %d, want only a's first", a.terms.Load(), b.terms.Load())
		}
		if _, revision, _ := a.List(t.Context()); revision != term.Revision {
			t.Errorf("the store's revision has gone from %d to %d", term.Revision, revision)
		}
	})
}

func TestCutOffLeaderIsUncertainBeforeItsSuccessorsWaitIsOver(t *testing.T) {
	bothStores(t, func(t *testing.T, start func(string) *candidate) {
		a, _ := leader(t, start, "a")
		b, cutAt := start("b"), time.Now()
		a.cut()
		for b.leads.Store(true); !b.certain(); sleep(10 * time.Millisecond) {
			if time.Since(cutAt) > leaseTTL+100*time.Millisecond {
				t.Fatal("b has not taken over")
			}
		}
		sleep(b.term.Load().Wait * 10 / 11)
		if a.certain() {
			t.Errorf("a is still certain after a wait of %v", b.term.Load().Wait)
		}
	})
}

func TestSlowStoreEndsTheTermOnlyIfRaftHasAnotherLeaderOrItLasts(t *testing.T) {
	bubble(t, true, func(t *testing.T, start func(string) *candidate) {
		a, first := leader(t, start, "a")
		stall := func(d time.Duration) (lasted bool) {
			term := a.term.Load()
			a.On(func(storetest.Call) storetest.Fault { return storetest.Fault{Refuse: errCut} })
			sleep(d)
			if term.Certain() {
				t.Errorf("certain after %v without a proof", d)
			}
			a.On(nil)
			sleep(time.Second)
			return term.Certain()
		}
		if !stall(4*time.Second) || a.term.Load() != first {
			t.Error("a short stall has ended the term")
		}
		if stall(fence.Certainty + maxDoubt + time.Second) {
			t.Error("the term has outlasted a long stall")
		}
		a.leads.Store(false)
		if stall(fence.Certainty + time.Millisecond) {
			t.Error("the term has outlasted its certainty and Raft's leadership")
		}
	})
}

func TestCertaintyCountsFromTheRequest(t *testing.T) {
	bothStores(t, func(t *testing.T, start func(string) *candidate) {
		a, _ := leader(t, start, "a")
		var last atomic.Pointer[time.Time]
		a.On(func(c storetest.Call) storetest.Fault {
			if c.Op == storetest.KeepAlive {
				return storetest.Fault{}
			} else if last.CompareAndSwap(nil, new(time.Now())) {
				return storetest.Fault{Delay: time.Second}
			}
			return storetest.Fault{Refuse: errCut}
		})
		sleep(verifyInterval)
		sleep(time.Until(last.Load().Add(fence.Certainty - time.Millisecond)))
		if !a.certain() {
			t.Error("the slow proof has not counted")
		}
		sleep(time.Millisecond)
		if a.certain() {
			t.Error("the leader is certain for longer than fence.Certainty after its last request")
		}
	})
}

func TestLeaderIsUncertainRightAfterASuspend(t *testing.T) {
	bothStores(t, func(t *testing.T, start func(string) *candidate) {
		a, term := leader(t, start, "a")
		a.suspended.Add(int64(fence.Certainty))
		if term.Certain() {
			t.Error("it is still certain")
		}
	})
}

func TestHangingProofsEndNoTermWhileOthersSucceed(t *testing.T) {
	bothStores(t, func(t *testing.T, start func(string) *candidate) {
		a, _ := leader(t, start, "a")
		began := time.Now()
		a.On(func(storetest.Call) storetest.Fault {
			if time.Since(began)/verifyInterval%3 != 2 {
				return storetest.Fault{Delay: time.Hour}
			}
			return storetest.Fault{}
		})
		sleep(time.Minute)
		if a.terms.Load() != 1 || !a.certain() {
			t.Errorf("it had %d terms", a.terms.Load())
		}
	})
}

func TestDeposedTermCanNeitherWriteNorRead(t *testing.T) {
	bubble(t, true, func(t *testing.T, start func(string) *candidate) {
		a, old := leader(t, start, "a")
		put := store.Swap(other, 0, &spec.Blob{})
		if _, err := old.Store().Commit(t.Context(), store.Swap(other, 7, nil)); !errors.Is(err, store.ErrConflict) {
			t.Errorf("an ordinary conflict: %v", err)
		}
		a.HoldWatches()
		a.On(func(c storetest.Call) storetest.Fault {
			return storetest.Fault{Unanswered: c.Op == storetest.Commit, Late: time.Second}
		})
		_, _ = old.Store().Commit(t.Context(), put) // it arrives after the takeover
		a.On(nil)
		a.leads.Store(false)
		b, _ := leader(t, start, "b")
		_, commitErr := old.Store().Commit(t.Context(), put)
		_, _, eachErr := old.Store().CommitEach(t.Context(), []store.Txn{put})
		for what, err := range map[string]error{"Commit": commitErr, "CommitEach": eachErr, "Confirm": old.Confirm(t.Context())} {
			if !errors.Is(err, ErrNotLeader) {
				t.Errorf("%s: %v, want %v", what, err, ErrNotLeader)
			}
		}
		sleep(2 * time.Second)
		if _, err := b.Get(t.Context(), other); !errors.Is(err, store.ErrNotFound) {
			t.Errorf("a write of the old term is stored: %v", err)
		}
	})
}

func TestLateClaimDeposesNobody(t *testing.T) {
	bubble(t, true, func(t *testing.T, start func(string) *candidate) {
		a := start("a")
		a.On(func(c storetest.Call) storetest.Fault {
			a.leads.Store(false)
			return storetest.Fault{Unanswered: true, Late: time.Second}
		})
		a.leads.Store(true)
		sleep(100 * time.Millisecond)
		b, _ := leader(t, start, "b")
		sleep(time.Minute)
		if b.terms.Load() != 1 || !b.certain() {
			t.Errorf("b had %d terms", b.terms.Load())
		}
	})
}

func TestUnansweredClaimIsRepeated(t *testing.T) {
	bothStores(t, func(t *testing.T, start func(string) *candidate) {
		a, term := leader(t, start, "a")
		var lost atomic.Bool
		a.On(func(c storetest.Call) storetest.Fault {
			return storetest.Fault{Unanswered: c.Op == storetest.Commit && c.Txns[0].Then[0].Key == Key && !lost.Swap(true)}
		})
		term.End(errCut)
		sleep(time.Second)
		if !lost.Load() || !a.certain() || a.term.Load().ID == term.ID {
			t.Error("no new term has begun")
		}
	})
}

func TestLoneMemberNeedsNoProofAndNoWaitUntilItGrows(t *testing.T) {
	bubble(t, true, func(t *testing.T, start func(string) *candidate) {
		a := start("a")
		a.alone.Store(true)
		a.leads.Store(true)
		sleep(time.Second)
		a.cut()
		sleep(time.Minute)
		if !a.certain() || a.term.Load().Wait != 0 {
			t.Fatal("it is uncertain, or waits for earlier leaders")
		}
		a.alone.Store(false)
		sleep(fence.Certainty)
		if a.certain() {
			t.Error("it is certain without a proof, although there is another member")
		}
	})
}

func TestLoneMemberReadsNothingAndStaysCertainWhenItGrows(t *testing.T) {
	bubble(t, true, func(t *testing.T, start func(string) *candidate) {
		a := start("a")
		a.alone.Store(true)
		a.leads.Store(true)
		sleep(time.Second)
		var calls atomic.Int32
		a.On(func(storetest.Call) storetest.Fault {
			calls.Add(1)
			return storetest.Fault{}
		})
		sleep(time.Minute)
		if calls.Load() > 0 {
			t.Errorf("it has made %d calls to the store", calls.Load())
		}
		a.alone.Store(false)
		for range 100 {
			if !a.certain() {
				t.Fatal("it is uncertain")
			}
			sleep(fence.Certainty / 10)
		}
	})
}

func TestExternalKeyIsFreeAtOnceAfterAHandOverOrARestart(t *testing.T) {
	bubble(t, false, func(t *testing.T, start func(string) *candidate) {
		a, term := leader(t, start, "a")
		b := start("b")
		term.End(ErrHandOver)
		sleep(100 * time.Millisecond)
		if !b.certain() || a.terms.Load() != 1 {
			t.Fatalf("after a hand-over, b leads: %v", b.certain())
		}
		b.cut()
		b.stop()
		if again := start("b"); !again.certain() {
			t.Error("a restarted coordinator waits for its own key")
		}
	})
}

func TestRunEndsWithTheErrorOfATermOrOfTheStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, log := memory.New(), slog.New(slog.DiscardHandler)
		cache := store.NewCache(s, log)
		go func() { _ = cache.Run(t.Context()) }()
		<-cache.Ready()
		e := New(Config{Now: func() time.Duration { return 0 }}, s, cache, log)
		fail := func(context.Context, *Term) error { return errCut }
		if err := e.Run(t.Context(), fail); !errors.Is(err, errCut) {
			t.Errorf("got %v, want the term's error", err)
		}
		s.Close()
		if err := e.Run(t.Context(), fail); !errors.Is(err, store.ErrClosed) {
			t.Errorf("got %v, want %v", err, store.ErrClosed)
		}
	})
}

// hangingStore has a List that ignores its context, as the embedded etcd 3.7.5 does while its disk
// hangs.
type hangingStore struct {
	store.Store
	thawed chan struct{}
}

func (s hangingStore) List(context.Context, ...store.Family) ([]store.Record, int64, error) {
	<-s.thawed
	return nil, 0, errCut
}

func TestConfirmEndsWithItsContextWhileTheDiskHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := hangingStore{thawed: make(chan struct{})}
		defer close(s.thawed)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := (&Term{elector: &Elector{store: s}}).Confirm(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want the error of the context", err)
		}
	})
}

func TestConfirmNeedsTheStoreAndACacheWithAllEarlierWrites(t *testing.T) {
	bothStores(t, func(t *testing.T, start func(string) *candidate) {
		a, term := leader(t, start, "a")
		a.HoldWatches()
		a.Commit(t.Context(), store.Swap(other, 0, &spec.Blob{}))
		time.AfterFunc(time.Second, a.ReleaseWatches)
		if err := term.Confirm(t.Context()); err != nil || term.elector.cache.View().Lookup(other) == nil {
			t.Errorf("Confirm returns %v before the cache has the write", err)
		}
		a.cut()
		if err := term.Confirm(t.Context()); !errors.Is(err, errCut) {
			t.Errorf("without the store: got %v, want %v", err, errCut)
		}
	})
}

func TestATermBeginsOnlyWhenTheCacheHasItsClaim(t *testing.T) {
	bubble(t, true, func(t *testing.T, start func(string) *candidate) {
		a := start("a")
		a.HoldWatches()
		a.leads.Store(true)
		sleep(time.Second)
		early := a.terms.Load()
		a.ReleaseWatches()
		sleep(0)
		if early > 0 || !a.certain() {
			t.Errorf("%d terms with an old cache; leads with a current one: %t", early, a.certain())
		}
	})
}

func TestAReplacedTermEndsAtOnceOrWithoutAWatchAtItsNextProof(t *testing.T) {
	for _, delay := range []time.Duration{0, verifyInterval} {
		bothStores(t, func(t *testing.T, start func(string) *candidate) {
			a, term := leader(t, start, "a")
			if delay > 0 {
				a.HoldWatches()
			}
			a.Commit(t.Context(), store.Swap(Key, term.Revision, &spec.Leadership{Home: "b"}))
			sleep(delay)
			if term.Certain() {
				t.Errorf("it is still certain after %v", delay)
			}
		})
	}
}
