package fleet

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/fence"
)

// renewAfter waits, and then renews the latest session.
func (l *simulatedLease) renewAfter(pause time.Duration) {
	time.Sleep(pause)
	l.Sent(l.sessions, 1)
	l.Acked(l.sessions, 1, fence.DefaultTTL)
}

// heldLease returns a lease that has just been renewed.
func heldLease() *simulatedLease {
	l := newSimulatedLease()
	session, _ := l.Hello()
	l.fullSync(session)
	l.renewAfter(0)
	return l
}

func TestLeaseCountsAsExpiredWheneverFencedPodsGetTheirStopSignal(t *testing.T) {
	for name, c := range map[string]struct {
		history func(*simulatedLease)
		want    int
	}{
		"just in time":  {func(l *simulatedLease) { l.renewAfter(8900 * time.Millisecond) }, 0},
		"just too late": {func(l *simulatedLease) { l.renewAfter(9100 * time.Millisecond) }, 1},
		"never renewed": {func(*simulatedLease) { time.Sleep(time.Hour) }, 1},
		"twice": {func(l *simulatedLease) {
			l.renewAfter(time.Minute)
			l.renewAfter(time.Minute)
		}, 2},
		"a slow acknowledgement": {func(l *simulatedLease) {
			l.Sent(l.sessions, 2)
			time.Sleep(5 * time.Second)
			l.Acked(l.sessions, 2, fence.DefaultTTL)
			l.renewAfter(5 * time.Second)
		}, 1},
		"acknowledgements before the full sync": {func(l *simulatedLease) {
			_, _ = l.Hello()
			for range 20 {
				l.renewAfter(time.Second)
			}
		}, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := heldLease()
			c.history(l)
			if got, again := l.takeExpiries(), l.takeExpiries(); got != c.want || again != 0 {
				t.Errorf("%s: %d expiries and then %d, want %d and 0", name, got, again, c.want)
			}
		})
	}
}

func TestReturnCountsOnlyRenewalsThatWereSentAfterTheKill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := heldLease()
		time.Sleep(time.Second)
		l.Sent(l.sessions, 2)
		f := &fleet{job: &job{Config: Config{LeaseTTL: fence.DefaultTTL}}, agents: []*simulatedAgent{{lease: l}}, killed: time.Now()}
		f.markOutage()
		l.Acked(l.sessions, 2, fence.DefaultTTL)
		l.renewAfter(11 * time.Second)
		l.renewAfter(2 * time.Second)
		session, _ := l.Hello()
		l.fullSync(session)
		if r := f.leasesAfterKill(); r.LastAck != 11_000 || r.LastSync != 13_000 || r.LateAcks != 1 || r.RenewalGap != 2000 {
			t.Errorf("%+v; want a late renewal after 11 s, a sync after 13 s, and a gap of 2 s", r)
		}
		time.Sleep(time.Second)
		if got := f.renewalGap(); got != time.Second {
			t.Errorf("the next gap is %v, want the second that has not ended", got)
		}
	})
}
