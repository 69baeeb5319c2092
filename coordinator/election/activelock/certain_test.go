package activelock

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
)

// slowStore is a store with slow responses. It stops responding once slowStore.cut is true.
type slowStore struct {
	store.Store
	delay time.Duration
	cut   atomic.Bool
	// asked is the time at which the last answered request was sent.
	asked atomic.Pointer[time.Time]
}

func (d *slowStore) answer(ctx context.Context, sent time.Time) error {
	if d.cut.Load() {
		<-ctx.Done()
		return ctx.Err()
	}
	time.Sleep(d.delay)
	d.asked.Store(&sent)
	return nil
}

func (d *slowStore) KeepAlive(ctx context.Context, id store.LeaseID) error {
	if err := d.answer(ctx, time.Now()); err != nil {
		return err
	}
	return d.Store.KeepAlive(ctx, id)
}

func (d *slowStore) Commit(ctx context.Context, t store.Txn) (int64, error) {
	if err := d.answer(ctx, time.Now()); err != nil {
		return 0, err
	}
	return d.Store.Commit(ctx, t)
}

// A claim's validity must be measured from when the request was sent. Otherwise a slow response would extend the claim.
func TestProofIsValidFromSendTime(t *testing.T) {
	certain := func(delay, serves time.Duration) (after time.Duration) {
		bubble(t, func(ctx context.Context, s store.Store, began time.Time) {
			d := &slowStore{Store: s, delay: delay}
			c, err := Wait(ctx, config("a", "home-a", began), d, slog.New(slog.DiscardHandler))
			if err != nil {
				t.Fatal(err)
			}
			if serves > 0 {
				go func() { _ = c.Run(ctx) }()
			}
			time.Sleep(serves)
			d.cut.Store(true)
			for c.Valid() {
				time.Sleep(10 * time.Millisecond)
			}
			after = time.Since(*d.asked.Load())
		})
		return after
	}
	for what, serves := range map[string]time.Duration{"the initial claim": 0, "a renewal": time.Minute} {
		near, far := certain(0, serves), certain(interval/2, serves)
		if far > near+10*time.Millisecond {
			t.Errorf("after %s the proof is valid for %v, but for %v if responses take %v", what, near, far, interval/2)
		}
	}
}
