package membership

import (
	"testing"
	"testing/synctest"
	"time"
)

// This test fails if an upgrade of memberlist moves its tickers.
func TestALoneMemberRestsAndThenFindsTheDeathOfItsFirstPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		lone := c.start("c", c.seed)
		time.Sleep(time.Minute)
		lone.Membership.mu.Lock()
		stopped := lone.stopped
		lone.Membership.mu.Unlock()
		if stopped == nil {
			t.Fatal("the tickers run")
		}
		peer := c.start("n1", "10.0.0.2:7702")
		until(t, time.Second, "n1 is alive", func() bool { return lone.state("n1") == Alive })
		peer.crash()
		until(t, 5*time.Second, "n1 is dead", func() bool { return lone.state("n1") == Dead })
	})
}
