package membership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/musterhq/muster/internal/fence"

	"github.com/musterhq/muster/internal/membership/simnet"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

var key = []byte("0123456789abcdef0123456789abcdef")

// cluster is a set of members on a simulated network.
type cluster struct {
	t    *testing.T
	net  *simnet.Network
	seed string
	log  *slog.Logger
	// asked counts guard queries.
	asked atomic.Int32
	// merges counts the lists that joins have delivered.
	merges atomic.Int32
	// guard maps an address to the result of querying its fake guard.
	guard map[string]GuardResult
}

// member is a running Membership that records the departures of other members.
type member struct {
	*Membership
	endpoint *simnet.Endpoint
	stop     func()

	mu         sync.Mutex
	departures []Member
}

// departureRecorder records the state in which each departure leaves a member, however briefly it
// lasts.
type departureRecorder struct {
	*events
	m *member
}

func (r departureRecorder) NotifyLeave(n *memberlist.Node) {
	r.events.NotifyLeave(n)
	got, _ := r.m.Member(n.Name)
	r.m.mu.Lock()
	defer r.m.mu.Unlock()
	r.m.departures = append(r.m.departures, got)
}

func newCluster(t *testing.T) *cluster {
	// Let memberlist's last pings time out. The fake clock stops when the test ends, so pending
	// pings would wait forever.
	t.Cleanup(func() { time.Sleep(30 * time.Second) })
	return &cluster{t: t, net: simnet.New(time.Millisecond), seed: "10.0.0.1:7702", log: logger(), guard: map[string]GuardResult{}}
}

func logger() *slog.Logger {
	if os.Getenv("MUSTER_TEST_LOG") != "" {
		return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	return slog.New(slog.DiscardHandler)
}

func (c *cluster) start(name, address string, edit ...func(*Config)) *member {
	c.t.Helper()
	endpoint, err := c.net.Listen(address)
	if err != nil {
		c.t.Fatal(err)
	}
	m := &member{endpoint: endpoint}
	cfg := Config{
		Name: name, Cluster: "c1", Key: key, Transport: endpoint, Meta: Meta{Role: Agent, BootID: "boot"},
		Seeds: func() []string { return []string{c.seed} },
	}
	for _, f := range edit {
		f(&cfg)
	}
	m.Membership, err = New(cfg, Deps{
		Log: c.log,
		Guard: func(_ context.Context, at string, _ time.Duration) GuardResult {
			c.asked.Add(1)
			return c.guard[at]
		},
	})
	if err != nil {
		c.t.Fatal(err)
	}
	m.conf.Events = departureRecorder{(*events)(m.Membership), m}
	m.conf.Merge = mergeCounter{(*events)(m.Membership), &c.merges}
	// memberlist sends each message four times to random members. Among five members, about one
	// message in 200 misses a given one.
	// Only the next full exchange of state repairs that, and for a departure it is too late. These
	// tests need every message.
	m.conf.RetransmitMult *= 3
	ctx, cancel := context.WithCancel(c.t.Context())
	done := make(chan error, 1)
	go func() { done <- m.Run(ctx) }()
	var once sync.Once
	m.stop = func() {
		once.Do(func() {
			cancel()
			if err := <-done; err != nil {
				c.t.Errorf("%s: Run: %v", name, err)
			}
		})
	}
	c.t.Cleanup(m.stop)
	return m
}

// crash stops a member without notifying its peers.
func (m *member) crash() {
	m.endpoint.Crash()
	m.stop()
}

func (m *member) state(name string) State {
	got, _ := m.Member(name)
	return got.State
}

func (m *member) departuresOf(name string) []Member {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(m.departures), func(d Member) bool { return d.Name != name })
}

// until polls a condition until it is true. It returns the elapsed time on the fake clock.
func until(t *testing.T, within time.Duration, what string, ok func() bool) time.Duration {
	t.Helper()
	start := time.Now()
	for !ok() {
		if time.Since(start) > within {
			t.Fatalf("not within %v: %s", within, what)
		}
		time.Sleep(10 * time.Millisecond)
	}
	return time.Since(start)
}

// startFive starts a coordinator and four agents, and waits until they all see each other.
func startFive(t *testing.T) (*cluster, []*member) {
	c := newCluster(t)
	ms := []*member{c.start("c", c.seed, func(cfg *Config) { cfg.Meta.Role = Coordinator })}
	for i := range 4 {
		ms = append(ms, c.start(fmt.Sprintf("n%d", i+1), fmt.Sprintf("10.0.0.%d:7702", i+2)))
	}
	took := until(t, 5*time.Second, "all members see each other", func() bool {
		for _, m := range ms {
			for _, other := range []string{"c", "n1", "n2", "n3", "n4"} {
				if m.state(other) != Alive {
					return false
				}
			}
		}
		return true
	})
	t.Logf("all members see each other after %v", took)
	return c, ms
}

func TestMembersFindEachOtherThroughASeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, ms := startFive(t)
		if got, _ := ms[1].Member("c"); got.Meta.Role != Coordinator || got.Address != "10.0.0.1:7702" || got.Meta.Run == "" {
			t.Errorf("n1 sees the coordinator as %+v", got)
		}
		if got := len(ms[1].Members()); got != 5 {
			t.Errorf("n1 lists %d members, want 5", got)
		}
	})
}

func TestACrashedMemberIsDeadWithinSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, ms := startFive(t)
		ms[4].crash()
		took := until(t, 15*time.Second, "n4 is dead", func() bool { return ms[0].state("n4") == Dead })
		t.Logf("dead after %v", took)
		time.Sleep(time.Second)
		if got := ms[0].state("n4"); got != Dead {
			t.Errorf("a second later n4 is %s, want dead", got)
		}
		for _, m := range ms[:4] {
			if got := m.state("n1"); got != Alive {
				t.Errorf("%s sees n1 %s, want alive", m.cfg.Name, got)
			}
		}
	})
}

func TestGracefulShutdownIsReportedAsLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, ms := startFive(t)
		start := time.Now()
		ms[4].stop()
		if took := time.Since(start); took > 2*time.Second {
			t.Errorf("leaving took %v, want at most 2s", took)
		}
		until(t, 5*time.Second, "n4 has left", func() bool { return ms[0].state("n4") == Left })
		time.Sleep(30 * time.Second)
		for _, c := range ms[0].departuresOf("n4") {
			if c.State == Dead {
				t.Errorf("an orderly stop was shown as %+v", c)
			}
		}
	})
}

func TestQuickRestartChangesRunAndBootID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ms := startFive(t)
		before, _ := ms[0].Member("n4")
		ms[4].crash()
		c.start("n4", "10.0.0.5:7702", func(cfg *Config) { cfg.Meta.BootID = "boot-2" })
		took := until(t, 10*time.Second, "the new run is seen", func() bool {
			got, _ := ms[0].Member("n4")
			return got.Meta.Run != before.Meta.Run && got.Meta.BootID == "boot-2"
		})
		t.Logf("seen after %v", took)
		time.Sleep(20 * time.Second)
		if d := ms[0].departuresOf("n4"); len(d) > 0 {
			t.Errorf("a quick restart on the same address was shown as %+v", d)
		}
	})
}

func TestMemberRejoinsFromNewAddress(t *testing.T) {
	testenv.Slow(t, "simulates minutes of gossip")
	for _, pause := range []time.Duration{0, 2 * time.Second, 4 * time.Second} {
		t.Run(pause.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, ms := startFive(t)
				ms[4].crash()
				time.Sleep(pause)
				n4 := c.start("n4", "10.0.0.99:7702")
				took := until(t, 20*time.Second, "all see n4 at its new address", func() bool {
					for _, m := range ms[:4] {
						if got, _ := m.Member("n4"); got.State != Alive || got.Address != "10.0.0.99:7702" {
							return false
						}
					}
					return true
				})
				t.Logf("rejoined %v after the restart", took)
				time.Sleep(time.Minute)
				if got, _ := ms[0].Member("n4"); got.State != Alive || n4.state("c") != Alive {
					t.Errorf("later: n4 is %+v", got)
				}
			})
		})
	}
}

func TestAPartitionHealsByItself(t *testing.T) {
	testenv.Slow(t, "simulates minutes of gossip")
	for _, lasts := range []time.Duration{20 * time.Second, 3 * time.Minute} {
		t.Run(lasts.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, ms := startFive(t)
				c.net.Isolate("10.0.0.5:7702")
				until(t, 20*time.Second, "n4 is dead for the others", func() bool {
					return ms[0].state("n4") == Dead && ms[1].state("n4") == Dead
				})
				until(t, 40*time.Second, "the others are dead for n4", func() bool { return ms[4].state("c") == Dead && ms[4].state("n1") == Dead })
				time.Sleep(lasts)
				c.net.Cut(nil)
				took := until(t, 35*time.Second, "all members see each other again", func() bool {
					return ms[0].state("n4") == Alive && ms[1].state("n4") == Alive && ms[4].state("c") == Alive && ms[4].state("n1") == Alive
				})
				t.Logf("healed %v after the network", took)
			})
		})
	}
}

// Each of three machines has a coordinator and an agent, so both sides of a partition have a live
// seed.
func TestAPartitionHealsWhenBothSidesHaveSeeds(t *testing.T) {
	testenv.Slow(t, "simulates minutes of gossip")
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		seeds := []string{"10.0.0.1:7702", "10.0.0.1:7706", "10.0.0.2:7702", "10.0.0.2:7706", "10.0.0.3:7702", "10.0.0.3:7706"}
		var all []*member
		for i, address := range seeds {
			all = append(all, c.start(fmt.Sprint("m", i), address, func(cfg *Config) { cfg.Seeds = func() []string { return seeds } }))
		}
		allAlive := func() bool {
			return !slices.ContainsFunc(all, func(m *member) bool {
				return slices.ContainsFunc(all, func(other *member) bool { return m.state(other.cfg.Name) != Alive })
			})
		}
		until(t, 5*time.Second, "all are alive", allAlive)
		c.net.Cut(func(a, b string) bool { return strings.HasPrefix(a, "10.0.0.1:") != strings.HasPrefix(b, "10.0.0.1:") })
		time.Sleep(3 * time.Minute)
		if allAlive() {
			t.Fatal("nobody has noticed the partition")
		}
		c.net.Cut(nil)
		t.Logf("healed %v after the network", until(t, 2*time.Minute, "all are alive again", allAlive))
	})
}

func TestAWitnessAnswersBeforeGossipHasRecovered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ms := startFive(t)
		c.net.Isolate("10.0.0.2:7702")
		until(t, time.Minute, "both are dead to each other", func() bool { return ms[0].state("n1") == Dead && ms[1].state("c") == Dead })
		c.net.Cut(nil)
		if got, err := ms[0].Ask(t.Context(), "n1", Request{Node: "n4", Gossip: "10.0.0.5:7702"}); err != nil || !got.Agent {
			t.Errorf("n1 sees %+v, %v, want the agent", got, err)
		}
	})
}

func TestRejoinRecoversWithinSecondsAfterPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t)
		agents := []string{"10.0.0.2:7702", "10.0.0.3:7702", "10.0.0.4:7702"}
		all := []*member{cluster.start("c", cluster.seed, func(cfg *Config) {
			cfg.Meta.Role, cfg.Seeds = Coordinator, func() []string { return agents }
		})}
		for i, address := range agents {
			all = append(all, cluster.start(fmt.Sprintf("n%d", i+1), address))
		}
		c := all[0]
		see := func(want State) func() bool {
			return func() bool {
				return !slices.ContainsFunc(all[1:], func(m *member) bool { return m.state("c") != want || c.state(m.cfg.Name) != want })
			}
		}
		until(t, 5*time.Second, "all are alive", see(Alive))
		for _, lasts := range []time.Duration{10 * time.Second, time.Minute, 3 * time.Minute} {
			cluster.net.Isolate(cluster.seed)
			until(t, 40*time.Second, "they are dead to each other", see(Dead))
			time.Sleep(lasts)
			cluster.net.Cut(nil)
			c.Rejoin()
			t.Logf("after %v: all are alive within %v", lasts, until(t, 5*time.Second, "all are alive again", see(Alive)))
		}
	})
}

func TestALateSeedIsJoined(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		n1 := c.start("n1", "10.0.0.2:7702")
		time.Sleep(5 * time.Minute)
		c.start("c", c.seed)
		took := until(t, 31*time.Second, "n1 sees the seed", func() bool { return n1.state("c") == Alive })
		t.Logf("joined after %v", took)
	})
}

func TestRestartedCoordinatorRejoinsThroughAgents(t *testing.T) {
	for _, address := range []string{"10.0.0.1:7702", "10.0.0.77:7702"} {
		t.Run(address, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, ms := startFive(t)
				before, _ := ms[1].Member("c")
				ms[0].crash()
				time.Sleep(300 * time.Millisecond)
				back := c.start("c", address, func(cfg *Config) {
					cfg.Meta.Role = Coordinator
					cfg.Seeds = func() []string { return []string{"10.0.0.9:7702", "10.0.0.3:7702", "10.0.0.4:7702"} }
				})
				took := until(t, 2*time.Second, "c sees the agents", func() bool { return back.state("n1") == Alive && back.state("n4") == Alive })
				// Agents probe in random order. They accept a new address at the first join after
				// they have found the old one dead.
				took2 := until(t, maxRejoin, "the agents see the new c", func() bool {
					got, _ := ms[1].Member("c")
					return got.State == Alive && got.Meta.Run != before.Meta.Run && got.Address == address
				})
				t.Logf("sees them after %v, is seen after %v", took, took+took2)
			})
		})
	}
}

func TestJoinRetriesBackOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		var asked atomic.Int32
		c.start("n1", "10.0.0.2:7702", func(cfg *Config) {
			cfg.Seeds = func() []string {
				asked.Add(1)
				return []string{c.seed}
			}
		})
		time.Sleep(10 * time.Minute)
		if n := asked.Load(); n < 20 || n > 26 { // the delays are 1, 2, 4, 8 and 16 s, and then 30 s
			t.Errorf("%d times in 10 min, want about 24", n)
		}
	})
}

func TestIgnoresOtherClustersAndKeys(t *testing.T) {
	for name, edit := range map[string]func(*Config){
		"cluster": func(cfg *Config) { cfg.Cluster = "c2" },
		"key":     func(cfg *Config) { cfg.Key = []byte("fedcba9876543210fedcba9876543210") },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				seed := c.start("c", c.seed)
				outsider := c.start("n1", "10.0.0.2:7702", edit)
				time.Sleep(time.Minute)
				if got := seed.state("n1"); got != "" {
					t.Errorf("the outsider is %s here", got)
				}
				if got := outsider.state("c"); got != "" {
					t.Errorf("the outsider sees the seed %s", got)
				}
			})
		})
	}
}

func TestDuplicateNameIsIgnoredAndLogged(t *testing.T) {
	testenv.Slow(t, "simulates minutes of gossip")
	synctest.Test(t, func(t *testing.T) {
		c, ms := startFive(t)
		var log strings.Builder
		var mu sync.Mutex
		c.log = slog.New(slog.NewTextHandler(lockedWriter{&mu, &log}, &slog.HandlerOptions{Level: slog.LevelError}))
		c.start("n4", "10.0.0.66:7702")
		time.Sleep(3 * time.Minute)
		if got, _ := ms[0].Member("n4"); got.State != Alive || got.Address != "10.0.0.5:7702" {
			t.Errorf("n4 is %+v, want the first one", got)
		}
		mu.Lock()
		defer mu.Unlock()
		if !strings.Contains(log.String(), "another has the same name") || !strings.Contains(log.String(), "10.0.0.5:7702") {
			t.Errorf("log of the second: %q", log.String())
		}
	})
}

type lockedWriter struct {
	mu *sync.Mutex
	b  *strings.Builder
}

func (w lockedWriter) Write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.b.Write(b)
}

func TestWitnessReportsAgentAndGuardSeparately(t *testing.T) {
	answered := GuardResult{State: GuardAnswered, Answer: fence.GuardStatus{BootID: "b", Agent: fence.AgentDead, Supervisors: 2}}
	for _, row := range []struct {
		name  string
		crash bool
		guard GuardResult
		want  Reachability
	}{
		{"all well", false, answered, Reachability{Agent: true, Guard: answered}},
		{"agent dead", true, answered, Reachability{Guard: answered}},
		{"machine refuses", true, GuardResult{State: GuardRefused}, Reachability{Guard: GuardResult{State: GuardRefused}}},
		{"machine dead", true, GuardResult{State: GuardSilent}, Reachability{Guard: GuardResult{State: GuardSilent}}},
		{"guard cut off", false, GuardResult{State: GuardSilent}, Reachability{Agent: true, Guard: GuardResult{State: GuardSilent}}},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, ms := startFive(t)
				c.guard["10.0.0.5:7704"] = row.guard
				if row.crash {
					ms[4].crash()
				}
				start := time.Now()
				got, err := ms[0].Ask(t.Context(), "n1", Request{Node: "n4", Guard: "10.0.0.5:7704"})
				took := time.Since(start)
				if err != nil || got != row.want {
					t.Errorf("n1 sees %+v, %v, want %+v", got, err, row.want)
				}
				if took > 700*time.Millisecond {
					t.Errorf("took %v, want at most 0.7s", took)
				}
			})
		})
	}
}

func TestWitnessReachesNodeThatRequesterCannot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ms := startFive(t)
		c.net.Cut(func(a, b string) bool { return a == c.seed && b == "10.0.0.5:7702" })
		r := Request{Node: "n4", Gossip: "10.0.0.5:7702"}
		if s := ms[0].Check(t.Context(), r); s.Agent {
			t.Errorf("the coordinator sees %+v across the cut", s)
		}
		s, err := ms[0].Ask(t.Context(), "n1", r)
		if err != nil || !s.Agent {
			t.Errorf("n1 sees %+v, %v, want the agent", s, err)
		}
	})
}

func TestAWitnessThatIsCutOffGivesNoAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ms := startFive(t)
		c.net.Isolate("10.0.0.2:7702")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := ms[0].Ask(ctx, "n1", Request{Node: "n4"}); !errors.Is(err, ErrNoAnswer) {
			t.Errorf("err %v, want ErrNoAnswer", err)
		}
		if _, err := ms[0].Ask(ctx, "unknown", Request{Node: "n4"}); !errors.Is(err, ErrNotMember) {
			t.Errorf("err %v, want ErrNotMember", err)
		}
		if n := len(ms[0].exchange.waiting); n != 0 {
			t.Errorf("%d requests are still open", n)
		}
	})
}

func TestRequestsAreResentAndDeduplicated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ms := startFive(t)
		c.guard["10.0.0.5:7704"] = GuardResult{State: GuardRefused}
		c.net.Cut(func(a, b string) bool { return a == c.seed && b == "10.0.0.2:7702" })
		time.AfterFunc(600*time.Millisecond, func() { c.net.Cut(nil) })
		if s, err := ms[0].Ask(t.Context(), "n1", Request{Node: "n4", Guard: "10.0.0.5:7704"}); err != nil || !s.Agent {
			t.Errorf("sees %+v, %v", s, err)
		}
		// Checking a dead member takes longer than resendInterval, so the witness receives the same
		// request several times.
		ms[4].crash()
		asked := c.asked.Load()
		if s, err := ms[0].Ask(t.Context(), "n1", Request{Node: "n4", Guard: "10.0.0.5:7704"}); err != nil || s.Agent {
			t.Errorf("sees %+v, %v", s, err)
		}
		if n := c.asked.Load() - asked; n != 1 {
			t.Errorf("one request caused %d checks", n)
		}
	})
}

func TestOutgoingRequestsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ms := startFive(t)
		c.net.Isolate("10.0.0.2:7702") // n1 never answers
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var wg sync.WaitGroup
		for range maxRequests {
			wg.Go(func() { _, _ = ms[0].Ask(ctx, "n1", Request{Node: "n4"}) })
		}
		synctest.Wait()
		if _, err := ms[0].Ask(ctx, "n1", Request{Node: "n4"}); !errors.Is(err, ErrBusy) {
			t.Errorf("err %v, want ErrBusy", err)
		}
		wg.Wait()
	})
}

func TestWitnessLimitsChecksAndCachedResults(t *testing.T) {
	a := newExchange()
	looks := 0
	for i := range 2 * maxChecks {
		if _, check := a.begin(message{ID: uint64(i), From: "n1"}); check {
			looks++
		}
	}
	if looks != maxChecks {
		t.Errorf("%d at once, want %d", looks, maxChecks)
	}
	for i := range 4 * maxCachedResults {
		a.checking = 0
		a.begin(message{ID: uint64(i), From: "n2"})
	}
	if len(a.results) > maxCachedResults || len(a.recent) > maxCachedResults {
		t.Errorf("remembers %d answers, want at most %d", len(a.results), maxCachedResults)
	}
}

func TestDropsMalformedAndExcessMessages(t *testing.T) {
	m := &Membership{deps: Deps{Log: logger()}}
	m.exchange = newExchange()
	for _, b := range []string{
		"", "{", "null", "{}", `{"id":1}`, `{"id":1,"see":{}}`, `{"id":-1,"ask":{}}`,
		`{"ask":{"Node":"` + strings.Repeat("x", maxMessage) + `"}}`,
	} {
		m.receive([]byte(b))
	}
	if n := len(m.exchange.inbox); n != 0 {
		t.Errorf("malformed messages queued %d requests", n)
	}
	for i := range 2 * maxRequests {
		m.receive(fmt.Appendf(nil, `{"id":%d,"from":"n1","ask":{"Node":"n2"}}`, i))
	}
	if n := len(m.exchange.inbox); n != maxRequests {
		t.Errorf("%d requests wait, want %d", n, maxRequests)
	}
}

func TestNewRejectsInvalidConfig(t *testing.T) {
	good := Config{Name: "n1", Cluster: "c1", Key: key, Meta: Meta{Role: Agent}}
	for want, edit := range map[string]func(*Config){
		"name":               func(c *Config) { c.Name = "Not A Name" },
		"cluster id":         func(c *Config) { c.Cluster = "" },
		"key of 5 bytes":     func(c *Config) { c.Key = c.Key[:5] },
		"role":               func(c *Config) { c.Meta.Role = "" },
		"at most 512":        func(c *Config) { c.Meta.Zone = strings.Repeat("z", 600) },
		"cannot resolve":     func(c *Config) { c.Advertise = "no-such-host.invalid" },
		"--advertise":        func(c *Config) { c.Sockets = bound(t, ":0") },
		"advertised address": func(c *Config) { c.Sockets = bound(t, "0.0.0.0:0") },
	} {
		cfg := good
		cfg.Sockets = bound(t, "127.0.0.1:0")
		edit(&cfg)
		m, err := New(cfg, Deps{Log: logger()})
		if err == nil {
			m.Close()
			t.Errorf("%s: accepted", want)
			continue
		}
		if !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("error %q, want one line with %q", err, want)
		}
		if again, err := Bind(cfg.Sockets.Address()); err != nil {
			t.Errorf("%s: the port is still taken: %v", want, err)
		} else {
			again.Close()
		}
	}
}

func bound(t *testing.T, listen string) *Sockets {
	t.Helper()
	s, err := Bind(listen)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s
}

func TestTwoMembersMeetOnLoopback(t *testing.T) {
	testenv.Slow(t, "waits for real sockets")
	var seeds []string
	ms := map[string]*Membership{}
	for name, listen := range map[string]string{"c": ":0", "n1": "localhost:0"} {
		m, err := New(Config{
			Name: name, Cluster: "c1", Key: key, Sockets: bound(t, listen), Advertise: "127.0.0.1",
			Meta: Meta{Role: Agent}, Seeds: func() []string { return seeds },
		}, Deps{Log: logger()})
		if err != nil {
			t.Fatal(err)
		}
		ms[name] = m
	}
	seeds = []string{ms["c"].Address()}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for _, m := range ms {
		wg.Go(func() {
			if err := m.Run(ctx); err != nil {
				t.Error(err)
			}
		})
	}
	ping := func(name string) spec.NodePathOutcome { return ms["c"].ping(t.Context(), name) }
	until(t, 10*time.Second, "n1 answers a ping", func() bool { return ping("n1").Reached() })
	if got := ping("n2"); got != spec.PathUntested {
		t.Errorf("ping of an unknown member: %v", got)
	}
	cancel()
	wg.Wait()
	if got := ping("n1"); got != spec.PathUntested {
		t.Errorf("ping after Run: %v", got)
	}
	if l, err := net.Listen("tcp", seeds[0]); err != nil {
		t.Errorf("the port is still taken: %v", err)
	} else {
		l.Close()
	}
}

func TestQueryGuardClassifiesResponses(t *testing.T) {
	serve := func(line string, wait time.Duration) string {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		go func() {
			for {
				conn, err := l.Accept()
				if err != nil {
					return
				}
				time.AfterFunc(wait, func() {
					fmt.Fprint(conn, line)
					conn.Close()
				})
			}
		}()
		return l.Addr().String()
	}
	answer := fence.GuardStatus{BootID: "abc", Agent: fence.AgentStopped, Supervisors: 3}
	for _, row := range []struct {
		name, address string
		want          GuardResult
	}{
		{"answers", serve(answer.String()+"\n", 0), GuardResult{GuardAnswered, answer}},
		{"only accepts", serve("", time.Hour), GuardResult{State: GuardSilent}},
		{"says something else", serve("HTTP/1.1 400 Bad Request\n", 0), GuardResult{State: GuardSilent}},
		{"says too much", serve(strings.Repeat("x", 1<<16), 0), GuardResult{State: GuardSilent}},
		{"closes", serve("", 0), GuardResult{State: GuardSilent}},
		{"too late", serve(answer.String()+"\n", 2*time.Second), GuardResult{State: GuardSilent}},
		{"refuses", "127.0.0.1:1", GuardResult{State: GuardRefused}}, // the kernel gives this port to no other test
		{"no address", "nonsense", GuardResult{State: GuardSilent}},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			start := time.Now()
			got := QueryGuard(t.Context(), row.address, 0)
			for tries := 1; tries < 3 && row.want.State == GuardAnswered && got != row.want; tries++ { // the query can time out on a busy machine
				start = time.Now()
				got = QueryGuard(t.Context(), row.address, 0)
			}
			if got != row.want {
				t.Errorf("got %+v, want %+v", got, row.want)
			}
			took := time.Since(start)
			if took > 5*guardTimeout || row.want.State == GuardRefused && took < refusedRetryDelay {
				t.Errorf("took %v", took)
			}
		})
	}
}

func TestKeysChangeWithoutADepartureAndTheOldKeyEnds(t *testing.T) {
	testenv.Slow(t, "simulates minutes of gossip")
	synctest.Test(t, func(t *testing.T) {
		_, all := startFive(t)
		next, stays := []byte("another key of thirty-two bytes."), all[4]
		for _, keys := range [][2][]byte{{key, next}, {next, nil}} {
			for _, m := range all {
				if keys[1] != nil || m != stays {
					if err := m.SetKeys(keys[0], keys[1]); err != nil {
						t.Fatal(err)
					}
				}
				time.Sleep(10 * time.Second)
			}
		}
		for _, m := range all {
			if gone := all[0].departuresOf(m.cfg.Name); len(gone) > 0 {
				t.Errorf("a member has departed: %v", gone)
			}
		}
		until(t, 2*keyLinger, "the member that still sends with the old key is dead", func() bool { return all[0].state(stays.cfg.Name) == Dead })
	})
}
