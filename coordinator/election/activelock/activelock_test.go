package activelock

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/spec"
)

// fault is a failure mode of the etcd member that a coordinator is connected to.
type fault int32

const (
	none fault = iota
	// hangs means that the etcd member never responds.
	hangs
	// oldLeader simulates an etcd leader that has been replaced. It acknowledges lease renewals, but does not apply them. It
	// ignores all other requests.
	oldLeader
	// late means that the etcd member applies writes, but its responses are lost.
	late
)

// member is a coordinator's connection to the store.
type member struct {
	store.Store
	fault atomic.Int32
	// delay is how long Commit waits after a write before it returns.
	delay time.Duration
}

func (m *member) set(f fault) { m.fault.Store(int32(f)) }

func (m *member) hang(ctx context.Context) error {
	if fault(m.fault.Load()) == none {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second) // the request timeout of the etcd store
	defer cancel()
	<-ctx.Done()
	return ctx.Err()
}

func (m *member) KeepAlive(ctx context.Context, id store.LeaseID) error {
	if fault(m.fault.Load()) == oldLeader {
		return nil
	}
	if err := m.hang(ctx); err != nil {
		return err
	}
	return m.Store.KeepAlive(ctx, id)
}

func (m *member) Get(ctx context.Context, k store.Key) (store.Record, error) {
	if err := m.hang(ctx); err != nil {
		return store.Record{}, err
	}
	return m.Store.Get(ctx, k)
}

func (m *member) Grant(ctx context.Context, ttl time.Duration) (store.LeaseID, error) {
	if err := m.hang(ctx); err != nil {
		return 0, err
	}
	return m.Store.Grant(ctx, ttl)
}

func (m *member) Commit(ctx context.Context, t store.Txn) (int64, error) {
	if fault(m.fault.Load()) == late {
		_, _ = m.Store.Commit(ctx, t)
	}
	if err := m.hang(ctx); err != nil {
		return 0, fmt.Errorf("%w: %w", store.ErrUnknown, err)
	}
	defer time.Sleep(m.delay)
	return m.Store.Commit(ctx, t)
}

func config(owner, home string, began time.Time) Config {
	return Config{Owner: owner, Home: home, Name: owner, Now: func() time.Duration { return time.Since(began) + time.Second }}
}

func bubble(t *testing.T, f func(ctx context.Context, s store.Store, began time.Time)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := memory.New()
		ctx, cancel := context.WithCancel(t.Context())
		defer func() { cancel(); synctest.Wait(); _ = s.Close() }()
		f(ctx, s, time.Now())
	})
}

func TestTakeoverWaitsUntilPreviousRunHasStopped(t *testing.T) {
	for name, f := range map[string]fault{"its member hangs": hangs, "its member is an old leader": oldLeader} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(ctx context.Context, s store.Store, began time.Time) {
				m := &member{Store: s, delay: interval * 3 / 4}
				first, err := Wait(ctx, config("a", "home-a", began), m, slog.New(slog.DiscardHandler))
				if err != nil || !first.Valid() {
					t.Fatalf("first claim: %v", err)
				}
				lost := make(chan error, 1)
				go func() { lost <- first.Run(ctx) }()
				claimed := make(chan *Claim, 1)
				go func() {
					c, _ := Wait(ctx, config("b", "home-b", began), s, slog.New(slog.DiscardHandler))
					claimed <- c
				}()
				time.Sleep(time.Hour + interval/2) // end the sleep while a request is in flight
				synctest.Wait()
				if !first.Valid() || len(claimed) != 0 {
					t.Fatalf("after an hour: valid %v, another serves %v", first.Valid(), len(claimed) != 0)
				}
				m.set(f)
				cut := time.Now()
				if err := <-lost; !errors.Is(err, ErrLost) {
					t.Errorf("it ended with %v", err)
				}
				if took := time.Since(cut); took > proofTTL || first.Valid() {
					t.Errorf("it stopped after %v, want at most %v; valid %v", took, proofTTL, first.Valid())
				}
				stopped := time.Now()
				second := <-claimed
				if waited := time.Since(stopped); waited < TTL-proofTTL || time.Since(cut) > 2*TTL+interval {
					t.Errorf("the second run became active %v after the first stopped, and %v after the fault", waited, time.Since(cut))
				}
				if !second.Valid() {
					t.Error("the second claim is not valid")
				}
			})
		})
	}
}

// This test mixes store faults, expired leases and coordinator failures at random. At most one coordinator may be active at a
// time, and only the writes of that coordinator may succeed.
func TestAtMostOneCoordinatorIsActive(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			ctx, cancel := context.WithCancel(context.Background())
			s, began := memory.New(), time.Now()
			var running sync.WaitGroup
			defer func() { cancel(); running.Wait(); _ = s.Close() }()
			members := make([]*member, 3)
			claims := make([]atomic.Pointer[Claim], len(members))
			for i := range members {
				members[i] = &member{Store: s}
				rate := time.Duration(rapid.IntRange(95, 105).Draw(t, "clock rate in percent"))
				running.Go(func() {
					for run := 0; ctx.Err() == nil; run++ {
						cfg := config(fmt.Sprint(i, "/", run), fmt.Sprint("home-", i), began)
						cfg.Now = func() time.Duration { return time.Since(began)*rate/100 + time.Second }
						c, err := Wait(ctx, cfg, members[i], slog.New(slog.DiscardHandler))
						if err != nil {
							return
						}
						claims[i].Store(c)
						_ = c.Run(ctx)
					}
				})
			}
			for range rapid.IntRange(1, 30).Draw(t, "steps") {
				if rapid.IntRange(0, 9).Draw(t, "the store ends a lease early") == 0 {
					if c := claims[rapid.IntRange(0, len(claims)-1).Draw(t, "whose")].Load(); c != nil {
						_ = s.Revoke(ctx, c.lease)
					}
				} else {
					members[rapid.IntRange(0, len(members)-1).Draw(t, "member")].set(fault(rapid.IntRange(int(none), int(late)).Draw(t, "fault")))
				}
				for range rapid.IntRange(0, 100).Draw(t, "quarters of a second") {
					time.Sleep(interval / 8)
					synctest.Wait()
					var serving []string
					var newest *Claim
					for i := range claims {
						c := claims[i].Load()
						if c != nil && c.Valid() {
							serving = append(serving, c.cfg.Owner)
						}
						if c != nil && (newest == nil || c.revision > newest.revision) {
							newest = c
						}
					}
					if len(serving) > 1 {
						t.Fatalf("%v are all active after %v", serving, time.Since(began))
					}
					if len(serving) == 1 && serving[0] != newest.cfg.Owner {
						t.Fatalf("%s is active after %s has replaced it", serving[0], newest.cfg.Owner)
					}
				}
			}
			for _, m := range members {
				m.set(none)
			}
			time.Sleep(4 * TTL)
			synctest.Wait()
			for i := range claims {
				if c := claims[i].Load(); c != nil && c.Valid() {
					return
				}
			}
			t.Fatal("no coordinator is active after all faults have ended")
		})
	})
}

func TestWritesOfARunThatHasBeenReplacedAreRefused(t *testing.T) {
	bubble(t, func(ctx context.Context, s store.Store, began time.Time) {
		log := slog.New(slog.DiscardHandler)
		first, err := Wait(ctx, config("a", "home-a", began), s, log)
		if err != nil {
			t.Fatal(err)
		}
		put := func(c *Claim, name string) error {
			write := store.Txn{Then: []store.Write{{Key: store.Key{Family: store.Config, Name: name}, Value: &spec.Blob{}}}}
			_, errs, err := c.Store().CommitEach(ctx, []store.Txn{write})
			_, one := c.Store().Commit(ctx, write)
			return errors.Join(append(errs, err, one)...)
		}
		if err := put(first, "x"); err != nil {
			t.Errorf("a write of the run that serves: %v", err)
		}
		// The second coordinator takes over before the first one notices.
		second, err := Wait(ctx, config("b", "home-a", began), s, log)
		if err != nil {
			t.Fatal(err)
		}
		if err := put(first, "y"); !errors.Is(err, store.ErrConflict) {
			t.Errorf("a write of the first: %v", err)
		}
		if err := put(second, "y"); err != nil {
			t.Errorf("a write of the second: %v", err)
		}
		time.Sleep(proofTTL)
		if err := put(second, "z"); !errors.Is(err, ErrLost) {
			t.Errorf("a write without a proof: %v", err)
		}
	})
}

func TestEarlyLeaseExpiryDoesNotAllowEarlyTakeover(t *testing.T) {
	bubble(t, func(ctx context.Context, s store.Store, began time.Time) {
		first, err := Wait(ctx, config("a", "home-a", began), s, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		if err := s.Revoke(ctx, first.lease); err != nil { // simulate a clock jump in etcd
			t.Fatal(err)
		}
		if _, err := Wait(ctx, config("b", "home-b", began), s, slog.New(slog.DiscardHandler)); err != nil {
			t.Fatal(err)
		}
		if first.Valid() {
			t.Error("two runs are active at the same time")
		}
		if err := first.Run(ctx); !errors.Is(err, ErrLost) {
			t.Errorf("first run: %v, want ErrLost", err)
		}
	})
}

func TestNoWaitAfterReleaseOrRestartOnSameDirectory(t *testing.T) {
	bubble(t, func(ctx context.Context, s store.Store, began time.Time) {
		log := slog.New(slog.DiscardHandler)
		if _, err := Wait(ctx, config("a", "home-a", began), s, log); err != nil {
			t.Fatal(err)
		}
		again, err := Wait(ctx, config("a2", "home-a", began), s, log) // restart after SIGKILL
		if err != nil {
			t.Fatal(err)
		}
		again.Release(ctx)
		if _, err := Wait(ctx, config("b", "home-b", began), s, log); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); took != 0 {
			t.Errorf("the claims took %v, want no wait", took)
		}
	})
}

func TestReplacedRunStops(t *testing.T) {
	bubble(t, func(ctx context.Context, s store.Store, began time.Time) {
		first, err := Wait(ctx, config("a", "home-a", began), s, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		lost := make(chan error, 1)
		go func() { lost <- first.Run(ctx) }()
		// Start a second coordinator that claims to have the same data directory ("home-a"), although the first is still running.
		second, err := Wait(ctx, config("b", "home-a", began), s, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		go func() { _ = second.Run(ctx) }()
		time.Sleep(interval)
		synctest.Wait()
		if first.Valid() || !second.Valid() {
			t.Errorf("valid: the first %v, the second %v", first.Valid(), second.Valid())
		}
		select {
		case err := <-lost:
			if !errors.Is(err, ErrLost) {
				t.Errorf("it ended with %v", err)
			}
		default:
			t.Error("the replaced run did not stop")
		}
	})
}

func TestOneOfTwoSimultaneousCandidatesWins(t *testing.T) {
	bubble(t, func(ctx context.Context, s store.Store, began time.Time) {
		claimed := make(chan *Claim, 2)
		for _, name := range []string{"a", "b"} {
			go func() {
				c, _ := Wait(ctx, config(name, "home-"+name, began), s, slog.New(slog.DiscardHandler))
				claimed <- c
			}()
		}
		first := <-claimed
		go func() { _ = first.Run(ctx) }()
		time.Sleep(time.Hour)
		if synctest.Wait(); len(claimed) != 0 {
			t.Error("both candidates are active")
		}
	})
}
