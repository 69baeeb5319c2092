package lease

import (
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/fence"
)

func (b *bench) resumeForwarded(wantTTL time.Duration, wantErr error) {
	b.t.Helper()
	if ack, err := b.ResumeForwarded(hello(1)); ack.TTL != wantTTL || !errors.Is(err, wantErr) {
		b.t.Errorf("ResumeForwarded = %v, %v, want %v, %v", ack.TTL, err, wantTTL, wantErr)
	}
}

func TestForwardedResumptionsEndWithTheTakeover(t *testing.T) {
	inherit(t, func(b *bench) {
		time.Sleep(takeoverTime(1))
		b.resumeForwarded(ttl, nil)
		if a := b.Activity("n1"); !a.Connected || !a.Resumed || a.Ago != 0 {
			t.Errorf("in the takeover: %+v", a)
		}
		time.Sleep(time.Second)
		b.resumeForwarded(0, ErrSealed)
		if a := b.Activity("n1"); a.Connected || a.Resumed || a.Expired {
			t.Errorf("after the takeover: %+v", a)
		}
		b.resume(ttl, nil)
		if a := b.Activity("n1"); !a.Connected {
			t.Errorf("after the agent has come itself: %+v", a)
		}
	})
}

func TestNodeHasReturnedOnlyWhenItComesItself(t *testing.T) {
	inherit(t, func(b *bench) {
		b.resumeForwarded(ttl, nil)
		if !b.Returning() {
			t.Error("false, but the only node has reached only a follower")
		}
		b.resume(ttl, nil)
		if b.Returning() {
			t.Error("true, but the only node has come")
		}
	})
}

func TestOneDeadNodeOfTwentyDoesNotProlongTheReturn(t *testing.T) {
	bubble(t, func(b *bench) {
		node := func(i int, session int64) Hello { return Hello{strconv.Itoa(i), hello(session).Hello} }
		for i := range 20 {
			b.open(node(i, 1))
		}
		b.restart()
		for i := range 19 {
			if !b.Returning() {
				t.Errorf("false after %d of 20 nodes", i)
			}
			b.open(node(i, 2))
		}
		if b.Returning() {
			t.Error("true after 19 of 20 nodes")
		}
	})
}

func TestForwardedResumptionDoesNotReviveAnAgentThatHasLeftThisLeader(t *testing.T) {
	inherit(t, func(b *bench) {
		b.resume(ttl, nil)
		b.resumeForwarded(ttl, nil)
		b.Closed("n1", 1)
		b.resumeForwarded(0, ErrSealed)
		if a := b.Activity("n1"); a.Connected || !a.Exited {
			t.Errorf("activity %+v", a)
		}
	})
}

func TestForwardedResumptionIsRefusedByTheLeaderOfTheSession(t *testing.T) {
	bubble(t, func(b *bench) {
		b.open(hello(1))
		b.resumeForwarded(0, ErrSealed)
	})
}

func TestForwardedResumptionMustNameTheIncarnation(t *testing.T) {
	inherit(t, func(b *bench) {
		if _, err := b.ResumeForwarded(helloOf(1, fence.Incarnation{DataDirID: "i", Boot: "other"})); !errors.Is(err, ErrSealed) {
			t.Errorf("got %v, want %v", err, ErrSealed)
		}
		if a := b.Activity("n1"); a.Seen {
			t.Errorf("activity %+v", a)
		}
	})
}

func TestUncertainLeaderAcknowledgesNoForwardedResumption(t *testing.T) {
	inherit(t, func(b *bench) {
		b.cfg.Certain = func() bool { return false }
		b.resumeForwarded(0, ErrUncertain)
	})
}

// A leader hands over if more agents wait at another coordinator than renew with the leader itself.
func TestForwardedResumptionDoesNotCountAsReachingTheLeader(t *testing.T) {
	inherit(t, func(b *bench) {
		time.Sleep(5 * time.Second)
		b.resumeForwarded(ttl, nil)
		if nodes, arriving := b.Renewing(time.Second); nodes != 0 || arriving {
			t.Errorf("through a follower: %d nodes, arriving %t", nodes, arriving)
		}
		b.resume(ttl, nil)
		if nodes, arriving := b.Renewing(time.Second); nodes != 1 || !arriving {
			t.Errorf("directly: %d nodes, arriving %t", nodes, arriving)
		}
	})
}
