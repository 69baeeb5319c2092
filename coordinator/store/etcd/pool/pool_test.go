package pool

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/wake"
)

// behaviour is how a member responds to one probe.
type behaviour struct {
	takes     time.Duration
	behind    int64
	elections uint64
	err       error
}

// simulate probes three members on fake time. They are healthy until it returns, and member 0 is in
// use.
// From then on, the callback decides.
func simulate(t *testing.T, behave func(member int) behaviour) *Pool {
	p := New(Config{Client: clientv3.Config{Endpoints: []string{"a", "b", "c"}}, Log: slog.New(slog.DiscardHandler)})
	var begun atomic.Bool
	for i, l := range p.links {
		go func() {
			for t.Context().Err() == nil {
				var b behaviour
				if begun.Load() {
					b = behave(i)
				}
				p.begin(l)
				wake.Sleep(t.Context(), b.takes+time.Millisecond)
				p.finish(l, &etcdserverpb.ResponseHeader{Revision: 10 - b.behind, RaftTerm: b.elections}, b.err)
				wake.Sleep(t.Context(), probeInterval)
			}
		}()
		time.Sleep(time.Second + rand.N(time.Second))
	}
	begun.Store(true)
	return p
}

func TestASickMemberIsLeftWithinASecondAndNamedUntilItRecovers(t *testing.T) {
	for want, fault := range map[error]behaviour{
		errSilent:        {takes: 25 * time.Second},
		errLate:          {takes: time.Second},
		errStale:         {behind: 1},
		context.Canceled: {err: context.Canceled},
	} {
		synctest.Test(t, func(t *testing.T) {
			var repaired atomic.Bool
			p := simulate(t, func(member int) behaviour {
				if member == 0 && !repaired.Load() {
					return fault
				}
				return behaviour{}
			})
			time.Sleep(900 * time.Millisecond)
			next := p.Current()
			if next.link.index == 0 || len(p.Unhealthy()) > 0 {
				t.Fatalf("%v: member %d is in use, and %v are named already", want, next.link.index, p.Unhealthy())
			}
			time.Sleep(reportAfter)
			for range 100 {
				time.Sleep(100 * time.Millisecond)
				if got := p.Unhealthy(); len(got) != 1 || got[0].Member != "a" || !errors.Is(got[0].Cause, want) {
					t.Fatalf("got %v, want a: %v", got, want)
				}
			}
			repaired.Store(true)
			time.Sleep(time.Minute)
			if p.Current() != next || len(p.Unhealthy()) > 0 {
				t.Errorf("%v: after the repair, member %d is in use, and %v are named", want, p.Current().link.index, p.Unhealthy())
			}
		})
	}
}

func TestTheRouteStaysIfNoMemberIsClearlyBetter(t *testing.T) {
	for name, behave := range map[string]func(int) behaviour{
		"all are slow": func(int) behaviour { return behaviour{takes: 500*time.Millisecond + rand.N(time.Second)} },
		"all stall together": func(int) behaviour {
			return behaviour{takes: time.Until(time.Now().Truncate(5 * time.Second).Add(3 * time.Second))}
		},
		"all fail":          func(int) behaviour { return behaviour{takes: time.Second, err: errSilent} },
		"others are nearer": func(member int) behaviour { return behaviour{takes: time.Duration(2-member) * 150 * time.Millisecond} },
	} {
		synctest.Test(t, func(t *testing.T) {
			p := simulate(t, behave)
			route := p.Current()
			time.Sleep(10 * time.Minute)
			if p.Current() != route {
				t.Errorf("%s: the route has changed", name)
			}
		})
	}
}

func TestAnElectionOfEtcdEndsTheCallsThatWaitForTheOldLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := simulate(t, func(int) behaviour { return behaviour{elections: 1} })
		call, cancel := p.Current().Context(t.Context())
		defer cancel()
		time.Sleep(time.Second)
		if r := p.Current(); call.Err() == nil || r.link.index != 0 || r.ended.Err() != nil {
			t.Errorf("the old call has %v, and the new route to member %d has %v", call.Err(), r.link.index, r.ended.Err())
		}
	})
}
