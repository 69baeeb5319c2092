package membership

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// firewall drops some of a member's outgoing traffic.
type firewall struct {
	memberlist.Transport
	// maxDatagram and maxWrite are the largest sizes that pass. Zero drops everything.
	maxDatagram, maxWrite atomic.Int64
	// largest is the size of the largest datagram so far.
	largest atomic.Int64
}

func (f *firewall) install(cfg *Config) {
	f.maxDatagram.Store(1 << 16)
	f.maxWrite.Store(1 << 20)
	f.Transport = cfg.Transport
	cfg.Transport = f
}

func (f *firewall) WriteTo(b []byte, to string) (time.Time, error) {
	f.largest.Store(max(f.largest.Load(), int64(len(b))))
	if int64(len(b)) > f.maxDatagram.Load() {
		return time.Now(), nil
	}
	return f.Transport.WriteTo(b, to)
}

func (f *firewall) DialTimeout(to string, timeout time.Duration) (net.Conn, error) {
	conn, err := f.Transport.DialTimeout(to, timeout)
	if err != nil {
		return nil, err
	}
	return filteredConn{conn, f}, nil
}

type filteredConn struct {
	net.Conn
	firewall *firewall
}

func (c filteredConn) Write(b []byte) (int, error) {
	if int64(len(b)) > c.firewall.maxWrite.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

var gossipPaths = []spec.NodePath{spec.PathGossipUDP, spec.PathGossipTCP}

// The TCP ping is written by hand, so this test also shows that memberlist understands it.
func TestEachGossipPathIsTestedWithPacketsOfFullSize(t *testing.T) {
	const open = 1 << 16
	for name, c := range map[string]struct {
		maxDatagram, maxWrite int64
		target, address       string
		udp, tcp              spec.NodePathOutcome
	}{
		"open":             {open, open, "n1", "10.0.0.2:7702", spec.PathAnswered, spec.PathAnswered},
		"no UDP":           {0, open, "n1", "10.0.0.2:7702", spec.PathSilent, spec.PathAnswered},
		"no TCP":           {open, 0, "n1", "10.0.0.2:7702", spec.PathAnswered, spec.PathSilent},
		"a small MTU":      {1399, 1399, "n1", "10.0.0.2:7702", spec.PathSmallOnly, spec.PathSmallOnly},
		"another member":   {open, open, "n1", "10.0.0.3:7702", spec.PathSilent, spec.PathSilent},
		"nothing is there": {open, open, "n1", "10.0.0.99:7702", spec.PathSilent, spec.PathRefused},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, _ := startFive(t)
				var wall firewall
				tester := cluster.start("tester", "10.0.0.9:7702", wall.install)
				time.Sleep(time.Second)
				wall.maxDatagram.Store(c.maxDatagram)
				wall.maxWrite.Store(c.maxWrite)
				began := time.Now()
				got := tester.TestPaths(t.Context(), &spec.NodePathTest{
					Mode: spec.TestEach, Paths: gossipPaths, Target: c.target, GossipAddress: c.address,
				})
				if want := (spec.NodePathReport{GossipUDP: c.udp, GossipTCP: c.tcp}); got != want {
					t.Errorf("got %+v, want %+v", got, want)
				}
				if took := time.Since(began); took > 2*time.Second+spec.TravelTime(4, 2*time.Millisecond) {
					t.Errorf("the test took %v", took)
				}
				if size := wall.largest.Load(); size != int64(tester.conf.UDPBufferSize) {
					t.Errorf("the largest datagram had %d bytes, want %d", size, tester.conf.UDPBufferSize)
				}
			})
		})
	}
}

func TestRefusalOnThePodNetworkIsAnAnswerOnlyWithoutAListener(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, ms := startFive(t)
		ms[1].deps.PingPods = func(context.Context, netip.Prefix, bool, time.Duration) spec.NodePathOutcome { return spec.PathRefused }
		for listens, want := range map[bool]spec.NodePathOutcome{true: spec.PathRefused, false: spec.PathAnswered} {
			test := &spec.NodePathTest{
				Mode: spec.TestEach, Paths: []spec.NodePath{spec.PathPodNetwork}, PodCIDR: "10.77.3.0/24", PodsListen: listens,
			}
			if got := ms[1].TestPaths(t.Context(), test).PodNetwork; got != want {
				t.Errorf("with PodsListen %v: got %q, want %q", listens, got, want)
			}
		}
	})
}

func TestEveryModeEndsInTimeIfNothingAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ms := startFive(t)
		c.net.Isolate("10.0.0.3:7702")
		ms[1].deps.PingPods = func(_ context.Context, _ netip.Prefix, _ bool, timeout time.Duration) spec.NodePathOutcome {
			time.Sleep(timeout)
			return spec.PathSilent
		}
		limits := map[spec.NodePathTestMode]time.Duration{
			spec.TestPoll: 600 * time.Millisecond, spec.TestAny: time.Second, spec.TestEach: 2 * time.Second,
		}
		for mode, limit := range limits {
			began := time.Now()
			got := ms[1].TestPaths(t.Context(), &spec.NodePathTest{
				Mode: mode, Paths: spec.AllNodePaths, Target: "n2", GuardAddress: "10.0.0.3:7704", GossipAddress: "10.0.0.3:7702",
				PodCIDR: "10.77.3.0/24",
			})
			silent := spec.PathSilent
			want := spec.NodePathReport{Guard: silent, GossipUDP: silent, GossipTCP: silent, PodNetwork: silent}
			if took := time.Since(began); got != want || took > limit {
				t.Errorf("%s: got %+v after %v, want silence within %v", mode, got, took, limit)
			}
		}
	})
}

func TestOnlyTheNodesOwnGuardCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ms := startFive(t)
		c.guard["guard"] = GuardResult{State: GuardAnswered, Answer: fence.GuardStatus{BootID: "ab12", Agent: fence.AgentDead, Supervisors: 1}}
		for bootID, want := range map[string]spec.NodePathReport{
			"ab-12": {Guard: spec.PathAnswered, PodsRun: true},
			"cd-34": {Guard: spec.PathOtherMachine},
		} {
			test := &spec.NodePathTest{
				Mode: spec.TestPoll, Paths: []spec.NodePath{spec.PathGuard}, Target: "n2", BootID: bootID, GuardAddress: "guard",
			}
			if got := ms[1].TestPaths(t.Context(), test); got != want {
				t.Errorf("boot ID %s: got %+v, want %+v", bootID, got, want)
			}
			want.GossipUDP = spec.PathAnswered
			if got, err := ms[0].AskToPoll(t.Context(), "n1", test); err != nil || got != want {
				t.Errorf("boot ID %s, by gossip: got %+v and %v, want %+v", bootID, got, err, want)
			}
		}
	})
}

func TestTheNodesKernelAnswersForPodsWithoutAPodNetwork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ms := startFive(t)
		test := &spec.NodePathTest{Mode: spec.TestAny, Paths: []spec.NodePath{spec.PathPodNetwork}, Address: "10.0.0.3"}
		if got := ms[1].TestPaths(t.Context(), test); !got.Reached() {
			t.Errorf("with a closed port: %+v, want an answer", got)
		}
		c.net.Isolate("10.0.0.3:" + discardPort)
		if got := ms[1].TestPaths(t.Context(), test); got.PodNetwork != spec.PathSilent {
			t.Errorf("after a cut: %+v, want silence", got)
		}
	})
}

// suspectsWithin returns the suspects that the members name during d.
func suspectsWithin(d time.Duration, ms []*member) []string {
	var mu sync.Mutex
	var names []string
	var wg sync.WaitGroup
	for _, m := range ms {
		wg.Go(func() {
			for range d / time.Second {
				time.Sleep(time.Second)
				if name := m.TakeSuspect(); name != "" {
					mu.Lock()
					names = append(names, name)
					mu.Unlock()
				}
			}
		})
	}
	wg.Wait()
	return names
}

// In memberlist 0.7.0, a member that only one other can reach is alive most of the time, because
// indirect probes and refutations pass through that member. memberlist has no event for the failed
// direct probes, but calls Config.DisableTcpPingsForNode for each (state.go, probeNode).
func TestAgentsSuspectAMemberThatOnlyTheCoordinatorReaches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ms := startFive(t)
		if names := suspectsWithin(20*time.Second, ms); len(names) > 0 {
			t.Errorf("in a healthy cluster, the suspects are %v", names)
		}
		c.net.Cut(func(a, b string) bool { return a == "10.0.0.5:7702" && b != c.seed })
		names := suspectsWithin(6*time.Second, ms[:4])
		if want := []string{"n4"}; !slices.Equal(slices.Compact(names), want) {
			t.Errorf("the suspects are %v, want %v", names, want)
		}
	})
}

func TestBlockedUDPRaisesNoSuspicion(t *testing.T) {
	testenv.Slow(t, "simulates minutes of gossip")
	synctest.Test(t, func(t *testing.T) {
		c, ms := startFive(t)
		var wall firewall
		ms = append(ms, c.start("n5", "10.0.0.9:7702", wall.install))
		time.Sleep(5 * time.Second)
		wall.maxDatagram.Store(0)
		if names := suspectsWithin(20*time.Second, ms); len(names) > 0 {
			t.Errorf("the suspects are %v, although TCP works", names)
		}
	})
}
