package membership

import (
	"net"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/musterhq/muster/internal/model/spec"
)

// slowLink delays what a member sends by half of a round trip. Its connections need one round trip
// to open, and one for the answer.
type slowLink struct {
	memberlist.Transport
	roundTrip *atomic.Int64
}

func (l slowLink) WriteTo(b []byte, to string) (time.Time, error) {
	b = slices.Clone(b)
	time.AfterFunc(time.Duration(l.roundTrip.Load()/2), func() { _, _ = l.Transport.WriteTo(b, to) })
	return time.Now(), nil
}

func (l slowLink) DialTimeout(to string, timeout time.Duration) (net.Conn, error) {
	roundTrip := time.Duration(l.roundTrip.Load())
	if roundTrip > timeout {
		time.Sleep(timeout)
		return nil, os.ErrDeadlineExceeded
	}
	time.Sleep(2 * roundTrip)
	return l.Transport.DialTimeout(to, timeout)
}

// startSlowPair starts the members a and b. The round trip between them is 0 at first.
func startSlowPair(t *testing.T) (a, b *member, roundTrip *atomic.Int64) {
	c := newCluster(t)
	roundTrip = &atomic.Int64{}
	slow := func(cfg *Config) { cfg.Transport = slowLink{cfg.Transport, roundTrip} }
	a = c.start("a", c.seed, slow)
	b = c.start("b", "10.0.0.2:7702", slow)
	time.Sleep(5 * time.Second)
	return a, b, roundTrip
}

const farApart = 2 * spec.MaxAgentRoundTrip

var gossipWorks = spec.NodePathReport{GossipUDP: spec.PathAnswered, GossipTCP: spec.PathAnswered}

func TestATestWaitsForTheLeadersEstimate(t *testing.T) {
	for _, mode := range []spec.NodePathTestMode{spec.TestPoll, spec.TestEach} {
		synctest.Test(t, func(t *testing.T) {
			a, _, roundTrip := startSlowPair(t)
			roundTrip.Store(int64(farApart))
			test := &spec.NodePathTest{Mode: mode, Paths: gossipPaths, Target: "b", RoundTrip: farApart}
			if got := a.TestPaths(t.Context(), test); got != gossipWorks {
				t.Errorf("%s: got %+v", mode, got)
			}
		})
	}
}

func TestWaitsFollowADelayThatBeginsAndEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, roundTrip := startSlowPair(t)
		poll := &spec.NodePathTest{Mode: spec.TestPoll, Paths: gossipPaths, Target: "b"}
		roundTrip.Store(int64(farApart))
		time.Sleep(20 * time.Second)
		a.TakeSuspect()
		for range 100 {
			if got := a.TestPaths(t.Context(), poll); got != gossipWorks {
				t.Fatalf("a poll without an estimate got %+v", got)
			}
			// memberlist raises a member's score for each failed probe, and for each suspicion that
			// the member refutes.
			if a.list.GetHealthScore() > 0 || a.TakeSuspect() != "" {
				t.Fatal("a distant member is suspected")
			}
		}
		roundTrip.Store(0)
		time.Sleep(3 * time.Second)
		b.crash()
		began := time.Now()
		a.TestPaths(t.Context(), poll)
		if took := time.Since(began); took > 600*time.Millisecond {
			t.Errorf("a poll took %v after the delay had ended", took)
		}
	})
}

func TestADistantGuardGetsTwoRoundTrips(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	began := time.Now()
	QueryGuard(t.Context(), listener.Addr().String(), spec.MaxAgentRoundTrip)
	if took := time.Since(began); took < guardTimeout+2*spec.MaxAgentRoundTrip {
		t.Errorf("the query gave up after %v", took)
	}
}

func TestDistanceFollowsTheSameRuleAsAtTheLeader(t *testing.T) {
	d := distances{byAddress: map[string]roundTrips{}}
	var atLeader spec.RoundTrips
	for i, next := range []time.Duration{3, 9, 8, 7, 6, 9, 1, 4, 5, 6, 7, 8, 9} {
		got, known := d.to("a")
		if want, wantKnown := atLeader.Smallest(); got != want || known != wantKnown {
			t.Errorf("after %d measurements: got %v, %t, want %v, %t", i, got, known, want, wantKnown)
		}
		d.add("a", next)
		atLeader.Add(next)
	}
}
