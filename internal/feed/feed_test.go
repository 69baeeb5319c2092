package feed

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestSlowFollowerLosesItsOldestEventsAndDelaysNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f Feed[string, int]
		follow := func(pause, leaveAfter time.Duration, want string) {
			ctx, cancel := context.WithTimeout(t.Context(), leaveAfter)
			defer cancel()
			got := ""
			err := f.Follow(ctx, 2, func(subject string) bool { return subject == "mine" }, func(events []int, dropped uint64) error {
				got += fmt.Sprintf("%v-%d ", events, dropped)
				time.Sleep(pause)
				return nil
			})
			if got != want || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("got %q and %v, want %q", got, err, want)
			}
		}
		go follow(0, 25*time.Second, "[]-0 [0]-0 [1]-0 ")
		go follow(45*time.Second, time.Hour, "[]-0 [2 3]-2 [4]-0 ")
		for event := range 5 {
			time.Sleep(10 * time.Second)
			f.Publish("mine", event)
			f.Publish("other", event)
		}
		time.Sleep(time.Hour)
		synctest.Wait()
		if len(f.followers) != 0 {
			t.Errorf("%d followers are left", len(f.followers))
		}
	})
}
