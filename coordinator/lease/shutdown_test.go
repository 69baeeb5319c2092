package lease

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/fence"
)

// startExtending calls ExtendForShutdown in the background with a timeout of one minute. The
// channel receives its result.
func (b *bench) startExtending() <-chan int {
	n := make(chan int, 1)
	go func() {
		ctx, cancel := context.WithTimeout(b.ctx, time.Minute)
		defer cancel()
		n <- b.ExtendForShutdown(ctx)
	}()
	synctest.Wait()
	return n
}

func TestExtensionWaitsForAcknowledgedRenewal(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		b.renew(1, 0) // this renewal gets the normal TTL, so the lease must not count as extended
		n := b.startExtending()
		time.Sleep(time.Second)
		select {
		case n := <-n:
			t.Fatalf("%d leases count as extended before any acknowledgement", n)
		default:
		}
		if got := b.renew(1, 0); got != fence.ShutdownTTL {
			t.Errorf("acknowledged with %v", got)
		}
		begin := time.Now()
		if got := <-n; got != 1 || time.Since(begin) > 100*time.Millisecond {
			t.Errorf("%d nodes, after %v", got, time.Since(begin))
		}
	})
}

func TestExtensionDoesNotWaitForClosedSession(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		n, begin := b.startExtending(), time.Now()
		b.Closed("n1", 1)
		if got := <-n; got != 0 || time.Since(begin) > 100*time.Millisecond {
			t.Errorf("%d nodes, after %v", got, time.Since(begin))
		}
	})
}

func TestUnacknowledgedExtensionIsReverted(t *testing.T) {
	for _, c := range []struct {
		name string
		do   func(b *bench) // runs during ExtendForShutdown
		want time.Duration
	}{
		{"the session closes before the shutdown", nil, ttl},
		{"the session closes during the shutdown", func(b *bench) { b.Closed("n1", 1) }, ttl},
		{"the session ends after a renewal", func(b *bench) {
			b.renew(1, 0)
			b.Closed("n1", 1)
		}, fence.ShutdownTTL},
	} {
		bubble(t, func(b *bench) {
			b.open(hello(1))
			if c.do == nil {
				b.Closed("n1", 1)
			}
			n := b.startExtending()
			if c.do != nil {
				c.do(b)
			}
			<-n
			if l, _ := b.stored(); l.TTL != c.want {
				t.Errorf("%s: lease TTL = %v, want %v", c.name, l.TTL, c.want)
			}
		})
	}
}

// The store's watch can show the extension before the response to the write arrives.
func TestRenewalDuringTheWriteOfAnExtensionDoesNotLowerTheTTL(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		respond := make(chan struct{})
		b.store.fail = append(b.store.fail, func(commit func() (int64, error)) (int64, error) {
			revision, err := commit()
			<-respond
			return revision, err
		})
		n := b.startExtending()
		b.renew(1, ttl)
		close(respond)
		synctest.Wait()
		granted := b.renew(1, ttl)
		<-n
		if l, _ := b.stored(); l.TTL != fence.ShutdownTTL || granted != fence.ShutdownTTL {
			t.Errorf("stored %v and granted %v, want %v for both", l.TTL, granted, fence.ShutdownTTL)
		}
	})
}

func TestOpenRetriesAfterConflict(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		b.store.fail = append(b.store.fail, func(commit func() (int64, error)) (int64, error) {
			l, _ := b.stored()
			sealed := *l
			sealed.State = "sealed"
			if _, err := b.store.Store.Commit(b.ctx, store.Txn{Then: []store.Write{{Key: key("n1"), Value: &sealed}}}); err != nil {
				t.Error(err)
			}
			return commit()
		})
		o := b.open(hello(2))
		if l, revision := b.stored(); l.Session != 2 || l.State != "open" || revision != o.Revision {
			t.Errorf("stored at %d, opened at %d: %+v", revision, o.Revision, l)
		}
		b.renew(2, 0)
	})
}

func TestByeOfOlderSessionIsIgnored(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		b.open(hello(2))
		b.Bye("n1", 1, time.Minute)
		if b.Activity("n1").RestartGrace != 0 {
			t.Error("the Bye of an older session was accepted")
		}
		b.Bye("n1", 2, time.Minute)
		if b.Activity("n1").RestartGrace != time.Minute {
			t.Error("the Bye of the current session was ignored")
		}
	})
}
