package locator

import (
	"context"
	"net"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// cluster has the fake coordinators a, b and c. Every other address refuses connections.
type cluster struct {
	mu        sync.Mutex
	listeners map[string]*bufconn.Listener
	// leader leads a term with its own name. The coordinator cutOff has no leader, and silent never
	// answers.
	leader, cutOff, silent string
	all, saved             []string
}

type coordinator struct {
	musterv1.UnimplementedCoordinatorServiceServer
	*cluster
	name string
}

func (c *cluster) set(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

func (c coordinator) GetLeader(ctx context.Context, req *musterv1.GetLeaderRequest) (*musterv1.GetLeaderResponse, error) {
	for start := time.Now(); ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		c.mu.Lock()
		state, silent := &musterv1.GetLeaderResponse{Coordinators: c.all}, c.silent == c.name
		if c.cutOff != c.name {
			state.Term, state.Leads = c.leader, c.leader == c.name
		}
		c.mu.Unlock()
		if !silent && (!proto.Equal(state, req.GetPrevious()) || time.Since(start) >= MaxWait(state)) {
			return state, nil
		}
	}
	return nil, ctx.Err()
}

func withCluster(t *testing.T, cfg Config, test func(t *testing.T, c *cluster, l *Locator)) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{listeners: map[string]*bufconn.Listener{}, leader: "c", all: []string{"a", "b", "c"}}
		for _, name := range c.all {
			server, l := grpc.NewServer(grpc.WaitForHandlers(true)), bufconn.Listen(1<<16)
			musterv1.RegisterCoordinatorServiceServer(server, coordinator{cluster: c, name: name})
			c.listeners[name] = l
			go func() { _ = server.Serve(l) }()
			defer server.Stop()
		}
		cfg.Save = func(addresses []string) { c.set(func() { c.saved = addresses }) }
		cfg.Dial = func(address string) (Conn, error) {
			return grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()),
				grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
					var l *bufconn.Listener
					c.set(func() { l = c.listeners[address] })
					if l != nil {
						return l.DialContext(ctx)
					}
					return nil, syscall.ECONNREFUSED
				}))
		}
		test(t, c, New(cfg))
	})
}

// connect returns the connection that l finds, and fails the test if that takes any time.
func connect(t *testing.T, l *Locator, refused bool) Conn {
	t.Helper()
	start := time.Now()
	conn, err := l.Connect(t.Context(), refused)
	if err != nil || time.Since(start) > 0 {
		t.Fatalf("after %v: %v", time.Since(start), err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func TestNodeFindsTheLeaderThroughAFollower(t *testing.T) {
	withCluster(t, Config{Given: []string{"a"}, LeaderOnly: true}, func(t *testing.T, c *cluster, l *Locator) {
		connect(t, l, false)
		if l.Current() != "a" {
			t.Errorf("the first connection goes to %s, want the only known address", l.Current())
		}
		connect(t, l, true)
		if l.Current() != "c" || !slices.Equal(c.saved, c.all) {
			t.Errorf("the second goes to %s, and %v are saved", l.Current(), c.saved)
		}
	})
}

func TestDeadAndSilentCoordinatorsCostNoTime(t *testing.T) {
	withCluster(t, Config{Given: []string{"dead"}, Learned: []string{"a", "b", "c"}}, func(t *testing.T, c *cluster, l *Locator) {
		c.set(func() {
			c.silent = "a"
			c.cutOff = "c"
			c.leader = "elsewhere"
		})
		connect(t, l, false)
		if l.Current() != "b" {
			t.Errorf("connected to %s, want the only one with a leader", l.Current())
		}
	})
}

func TestConnectFailsAtOnceIfAllAddressesRefuse(t *testing.T) {
	withCluster(t, Config{Given: []string{"x", "y"}}, func(t *testing.T, _ *cluster, l *Locator) {
		start := time.Now()
		if _, err := l.Connect(t.Context(), false); status.Code(err) != codes.Unavailable || time.Since(start) > 0 {
			t.Errorf("after %v: %v", time.Since(start), err)
		}
	})
}

func TestReplaceTakesNoSecondAddressOfTheSameLeader(t *testing.T) {
	withCluster(t, Config{Given: []string{"alias"}, Learned: []string{"a", "b", "c"}, LeaderOnly: true},
		func(t *testing.T, c *cluster, l *Locator) {
			c.listeners["alias"] = c.listeners["c"]
			connect(t, l, false)
			start := time.Now()
			time.AfterFunc(5*time.Second, func() { c.set(func() { c.leader = "b" }) })
			if !l.Replace(t.Context(), "") || time.Since(start).Round(100*time.Millisecond) != 5*time.Second {
				t.Fatalf("the search has ended after %v, want when b begins to lead", time.Since(start))
			}
			if conn := connect(t, l, false); conn.(dialed).address != "b" {
				t.Errorf("connected to %s", conn.(dialed).address)
			}
		})
}

func TestFollowLearnsOfGrowthAndLeavesAFailedCoordinator(t *testing.T) {
	for fault, inject := range map[string]func(*cluster){
		"silent": func(c *cluster) { c.silent = "a" }, "cut off": func(c *cluster) { c.cutOff = "a" },
	} {
		withCluster(t, Config{Given: []string{"a"}}, func(t *testing.T, c *cluster, l *Locator) {
			c.set(func() { c.leader, c.all = "a", []string{"its-advertised-name"} })
			time.AfterFunc(time.Minute, func() {
				if all := l.Addresses(); !slices.Equal(all, []string{"a"}) {
					t.Errorf("a lone coordinator has the addresses %v", all)
				}
				c.set(func() { c.all = []string{"a", "b", "c"} })
			})
			failed := time.Now().Add(2 * time.Minute)
			time.AfterFunc(time.Until(failed), func() { c.set(func() { inject(c) }) })
			if !l.Follow(t.Context(), connect(t, l, false)) || time.Since(failed) < 0 || time.Since(failed) > 2*time.Second {
				t.Errorf("%s: Follow has returned %v after the fault", fault, time.Since(failed))
			}
			connect(t, l, false)
			if l.Current() == "a" {
				t.Errorf("%s: still connected to a", fault)
			}
		})
	}
}

func TestFollowStaysWhileTheConnectionReceivesOtherData(t *testing.T) {
	var lastRead func() time.Time
	withCluster(t, Config{Given: []string{"a"}, LastRead: func() time.Time { return lastRead() }}, func(t *testing.T, c *cluster, l *Locator) {
		transferEnds := time.Now().Add(time.Minute)
		lastRead = func() time.Time { return slices.MinFunc([]time.Time{time.Now(), transferEnds}, time.Time.Compare) }
		time.AfterFunc(time.Second, func() { c.set(func() { c.silent = "a" }) })
		if !l.Follow(t.Context(), connect(t, l, false)) || time.Since(transferEnds) < 0 || time.Since(transferEnds) > 3*time.Second {
			t.Errorf("Follow has returned %v after the last data", time.Since(transferEnds))
		}
		connect(t, l, false)
	})
}

func TestSearchUsesTheSpareConnections(t *testing.T) {
	cfg := Config{Given: []string{"c"}, Learned: []string{"a", "b", "c", "dead"}, LeaderOnly: true}
	withCluster(t, cfg, func(t *testing.T, c *cluster, l *Locator) {
		var made []Conn
		dial := l.cfg.Dial
		nodes := LargeFleet - 1
		l.cfg.Dial = func(address string) (conn Conn, err error) {
			conn, err = dial(address)
			c.set(func() { made = append(made, conn) })
			return conn, err
		}
		open := func() (conns []Conn) {
			synctest.Wait()
			c.set(func() { conns = slices.Clone(made) })
			return slices.DeleteFunc(conns, func(conn Conn) bool { return conn.GetState() == connectivity.Shutdown })
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go l.KeepSpares(ctx, func() (n int) {
			c.set(func() { n = nodes })
			return n
		})
		time.Sleep(3 * minSpareInterval)
		if len(open()) != 0 {
			t.Fatal("it connects in a small fleet")
		}
		c.set(func() { nodes++ })
		time.Sleep(3 * minSpareInterval)
		spare := open()
		if len(spare) != 2 || l.Spares() != 2 {
			t.Fatalf("%d connections are open, want those to a and b", len(spare))
		}
		c.set(func() { c.leader, c.all = "b", append(c.all, "dead") })
		conn := connect(t, l, false).(dialed).Conn
		if l.Current() != "b" || !slices.Contains(spare, conn) {
			t.Errorf("a new connection to %s, want the spare connection to b", l.Current())
		}
		if !slices.Equal(open()[:2], spare) {
			t.Error("the search has closed the other spare connection, so a slow leader would cause a handshake for every search")
		}
		before := 0
		c.set(func() {
			c.leader = ""
			before = len(made)
			nodes = 0
		})
		ended, cancel := context.WithTimeout(ctx, 10*restTime)
		defer cancel()
		l.Replace(ended, "b")
		if len(made) < before+3 || len(made) > before+13 {
			t.Errorf("%d connections in a search of 10 rests, want one to the dead coordinator after each", len(made)-before)
		}
		stop()
		if !slices.Equal(open(), []Conn{conn}) {
			t.Errorf("%d connections are open at the end, want only the caller's", len(open()))
		}
	})
}

func TestSearchWithSpareAsksAFailedCoordinatorAgain(t *testing.T) {
	cfg := Config{Given: []string{"c"}, Learned: []string{"a", "b", "c"}, LeaderOnly: true}
	withCluster(t, cfg, func(t *testing.T, c *cluster, l *Locator) {
		b := c.listeners["b"]
		delete(c.listeners, "b")
		ctx, stop := context.WithTimeout(t.Context(), 2*minSpareInterval+2*restTime)
		defer stop()
		go l.KeepSpares(ctx, func() int { return LargeFleet })
		time.Sleep(2 * minSpareInterval)
		c.set(func() { c.leader, c.silent = "", "a" })
		time.AfterFunc(100*time.Millisecond, func() { c.set(func() { c.listeners["b"], c.leader = b, "b" }) })
		if !l.Replace(ctx, "c") {
			t.Fatal("b leads, and was not found")
		}
		l.found.Close()
	})
}

func TestSpareEndsWithTheAddressOrTheCertificate(t *testing.T) {
	cfg := Config{Given: []string{"c"}, Learned: []string{"a", "b", "c"}, LeaderOnly: true}
	withCluster(t, cfg, func(t *testing.T, _ *cluster, l *Locator) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go l.KeepSpares(ctx, func() int { return LargeFleet })
		time.Sleep(2 * minSpareInterval)
		l.mu.Lock()
		a, b := l.spare["a"], l.spare["b"]
		l.mu.Unlock()
		l.Learn(&musterv1.GetLeaderResponse{Coordinators: []string{"b", "c"}})
		time.Sleep(2 * minSpareInterval)
		if a.GetState() != connectivity.Shutdown || b.GetState() != connectivity.Ready {
			t.Errorf("the removed coordinator's connection is %v, and the other is %v", a.GetState(), b.GetState())
		}
		l.DropSpares()
		if b.GetState() != connectivity.Shutdown {
			t.Errorf("the connection with the old certificate is %v", b.GetState())
		}
	})
}

// keepConnections makes l keep its connections as in a large fleet, and returns the list of those
// that it makes.
func keepConnections(t *testing.T, l *Locator) *[]Conn {
	var made []Conn
	dial := l.cfg.Dial
	l.cfg.Dial = func(address string) (Conn, error) {
		conn, err := dial(address)
		made = append(made, conn)
		return conn, err
	}
	l.spare = map[string]Conn{}
	t.Cleanup(l.DropSpares)
	return &made
}

func TestCanceledSearchesShareOneSlowHandshake(t *testing.T) {
	withCluster(t, Config{Given: []string{"c"}, Learned: []string{"slow", "c"}, LeaderOnly: true}, func(t *testing.T, c *cluster, l *Locator) {
		slow := bufconn.Listen(1 << 16)
		c.listeners["slow"] = slow
		made := keepConnections(t, l)
		for range 10 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			l.Replace(ctx, "c")
			cancel()
		}
		if len(*made) != 1 {
			t.Errorf("%d handshakes for 10 searches, want 1", len(*made))
		}
		slow.Close()
		synctest.Wait()
		if state := (*made)[0].GetState(); state != connectivity.Shutdown {
			t.Errorf("the connection is %v after its handshake has failed", state)
		}
	})
}

func TestTakeoversAmongLiveCoordinatorsNeedNoHandshake(t *testing.T) {
	withCluster(t, Config{Given: []string{"a", "b", "c"}, LeaderOnly: true}, func(t *testing.T, c *cluster, l *Locator) {
		made := keepConnections(t, l)
		c.set(func() { c.leader = "" })
		for _, leader := range []string{"c", "a", "c", "c", "b"} {
			time.AfterFunc(time.Second, func() { c.set(func() { c.leader = leader }) })
			conn, err := l.Connect(t.Context(), true)
			if err != nil {
				t.Fatal(err)
			}
			c.set(func() { c.leader = "" })
			l.Release(conn)
		}
		if len(*made) != 3 {
			t.Errorf("%d connections, want one to each coordinator", len(*made))
		}
	})
}

func TestLostLeaderIsDialedOnlyIfNoOtherCoordinatorCanLead(t *testing.T) {
	for _, test := range []struct {
		name, leader, silent string
		dials                int
		within               time.Duration
	}{
		{name: "its successor is slow", leader: "b", silent: "b", dials: 0, within: answerTime},
		{name: "it still leads", leader: "c", dials: 1},
		{name: "it still leads, and a follower is silent", leader: "c", silent: "a", dials: 1, within: 2 * answerTime},
	} {
		withCluster(t, Config{Given: []string{"c", "a", "b"}, LeaderOnly: true}, func(t *testing.T, c *cluster, l *Locator) {
			made := keepConnections(t, l)
			l.connectSpare(t.Context(), "a")
			l.connectSpare(t.Context(), "b")
			c.set(func() { c.leader, c.silent = test.leader, test.silent })
			if test.silent == test.leader {
				time.AfterFunc(answerTime-retryPause, func() { c.set(func() { c.silent = "" }) })
			}
			before, began := len(*made), time.Now()
			conn, err := l.Connect(t.Context(), true)
			if err != nil {
				t.Fatal(err)
			}
			conn.Close()
			if dials, took := len(*made)-before, time.Since(began); dials != test.dials || took > test.within {
				t.Errorf("%s: %d dials in %v, want %d within %v", test.name, dials, took, test.dials, test.within)
			}
		})
	}
}
