package coordinator

import (
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/wake"
)

func TestSlowDiskIsNamedWithItsTimeAndAnIdleOneGetsNoWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var delay, syncs, revision atomic.Int64
		var leaderless atomic.Bool
		timer := &diskTimer{coordinator: "c1", suspect: leaderless.Load, revision: revision.Load, log: slog.New(slog.DiscardHandler)}
		timer.sync = func() {
			syncs.Add(1)
			wake.Sleep(t.Context(), time.Duration(delay.Load()))
		}
		go timer.run(t.Context())
		expect := func(syncTime, after time.Duration, want string) {
			t.Helper()
			delay.Store(int64(syncTime))
			time.Sleep(after)
			if got := fmt.Sprint(timer.problems()); !strings.Contains(got, want) {
				t.Fatalf("got %s, want %q", got, want)
			}
		}
		expect(0, time.Hour+time.Second, "[]")
		if syncs.Load() > 0 {
			t.Errorf("an idle disk got %d writes", syncs.Load())
		}
		revision.Add(1)
		expect(700*time.Millisecond, 5*time.Second, "[]")
		expect(700*time.Millisecond, time.Minute, "c1 has a slow disk, where a sync takes 700ms")
		expect(time.Millisecond, 5*time.Second, "[]")
		leaderless.Store(true)
		expect(time.Hour, 15*time.Second, "has hung for 1")
	})
}
