package etcd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd/etcdtest"
	"github.com/musterhq/muster/coordinator/store/etcd/pool"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
	"github.com/musterhq/muster/internal/wake"
)

var counterKey = store.Key{Family: store.Config, Name: "counter"}

// startMembers makes the test parallel.
func startMembers(t *testing.T) *etcdtest.Cluster {
	t.Helper()
	testenv.Slow(t, "starts three members of etcd")
	t.Parallel()
	return etcdtest.StartCluster(t, etcdtest.ClusterConfig{})
}

func configWith(t *testing.T, endpoints ...string) ClientConfig {
	return ClientConfig{Endpoints: endpoints, Codec: jsonCodec{}, Log: slog.New(slog.NewTextHandler(t.Output(), nil))}
}

func memberInUse(t *testing.T, c *etcdtest.Cluster, s *Store) *etcdtest.Member {
	t.Helper()
	resp, err := s.get(t.Context(), root)
	if err != nil {
		t.Fatal(err)
	}
	return c.ByID(resp.Header.MemberId)
}

func changeMember(t *testing.T, s *Store) {
	t.Helper()
	route := s.pool.Current()
	etcdtest.Until(t.Context(), t, "the route is replaced", func() bool {
		s.pool.Leave(route, errors.New("the test wants that"))
		return s.pool.Current() != route
	})
}

// setCounter has no condition, so nothing but the store keeps it from being applied twice or late.
func setCounter(ctx context.Context, s *Store, n int) (int64, error) {
	return s.Commit(ctx, store.Txn{Then: []store.Write{{Key: counterKey, Value: &spec.Blob{Data: fmt.Appendf(nil, "%09d", n)}}}})
}

func awaitWrite(t *testing.T, s *Store, n int) (revision int64) {
	t.Helper()
	etcdtest.Until(t.Context(), t, "a write succeeds", func() bool {
		var err error
		revision, err = setCounter(t.Context(), s, n)
		return err == nil
	})
	return revision
}

func awaitUnhealthy(t *testing.T, p *pool.Pool, want ...string) {
	t.Helper()
	etcdtest.Until(t.Context(), t, fmt.Sprint("the unhealthy members are ", want), func() bool {
		return slices.EqualFunc(p.Unhealthy(), want, func(f pool.Failure, name string) bool { return f.Member == name })
	})
}

// counter writes rising numbers to a new etcd, and checks what a watch shows.
type counter struct {
	t     *testing.T
	store *Store
	watch store.Watch
	// written is the last number that was sent.
	written int
	// revision and value are the last that the watch has delivered.
	revision int64
	value    string
}

func newCounter(t *testing.T, s *Store) *counter {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return &counter{t: t, store: s, watch: s.Watch(ctx, 1), revision: 1}
}

// advance writes until ten writes in a row succeed. The watch must show each of them, every
// revision once, and only rising numbers.
func (c *counter) advance() {
	c.t.Helper()
	inARow := 0
	etcdtest.Until(c.t.Context(), c.t, "ten writes in a row succeed", func() bool {
		c.written++
		revision, err := setCounter(c.t.Context(), c.store, c.written)
		if errors.Is(err, store.ErrUnknown) {
			inARow = 0
			return false
		}
		if err != nil {
			c.t.Fatal(err)
		}
		c.watchUntil(revision)
		if want := fmt.Sprintf("%09d", c.written); c.value != want {
			c.t.Fatalf("the watch shows %s, want %s", c.value, want)
		}
		inARow++
		return inARow == 10
	})
}

func (c *counter) watchUntil(revision int64) {
	c.t.Helper()
	for c.revision < revision {
		changes, open := <-c.watch.C()
		if !open {
			c.t.Fatal("the watch has ended:", c.watch.Err())
		}
		for _, change := range changes.Changes {
			c.revision++
			if change.Revision != c.revision {
				c.t.Fatalf("the watch shows revision %d, want %d", change.Revision, c.revision)
			}
			if change.Key != counterKey {
				continue
			}
			value := string(change.Record.Value.(*spec.Blob).Data)
			if value <= c.value {
				c.t.Fatalf("%s was written after %s", value, c.value)
			}
			c.value = value
		}
	}
}

func TestCallsAndWatchesLeaveASickMember(t *testing.T) {
	t.Parallel()
	type member = *etcdtest.Member
	for name, fault := range map[string]struct {
		inject, repair func(member)
		leads          bool
	}{
		"cut follower":     {inject: member.Cut, repair: member.Heal},
		"lagging follower": {inject: func(m member) { m.Delay(600 * time.Millisecond) }, repair: member.Heal},
		"stopped leader":   {inject: member.Stop, repair: member.Continue, leads: true},
		"killed leader":    {inject: member.Kill, repair: member.Restart, leads: true},
	} {
		t.Run(name, func(t *testing.T) {
			c := startMembers(t)
			s := connect(t, configWith(t, c.URLs()...))
			sick := memberInUse(t, c, s)
			if fault.leads {
				c.Elect(sick)
			} else {
				c.Elect(c.Next(sick))
			}
			counter := newCounter(t, s)
			counter.advance()
			lease, err := s.Grant(t.Context(), time.Minute)
			if err != nil {
				t.Fatal(err)
			}

			fault.inject(sick)
			var calls sync.WaitGroup
			defer calls.Wait()
			for name, call := range map[string]func(context.Context) error{
				"keep alive": func(ctx context.Context) error { return s.KeepAlive(ctx, lease) },
				"copy": func(ctx context.Context) error {
					return s.Copy(ctx, func(int64) error { return nil }, func(Raw) error { return nil })
				},
			} {
				calls.Go(func() {
					if err := call(t.Context()); err != nil {
						t.Errorf("%s: %v", name, err)
					}
				})
			}
			counter.advance()
			awaitUnhealthy(t, s.pool, sick.URL)
			if memberInUse(t, c, s) == sick {
				t.Error("the store still uses the sick member")
			}

			fault.repair(sick)
			awaitUnhealthy(t, s.pool)
			counter.advance()
		})
	}
}

// A follower of etcd 3.7.5 forwards a write to its leader, and canceling the call does not recall
// it (etcdserver/v3_server.go). The leader applies it whenever it arrives.
func TestAnAbandonedWriteIsNotAppliedAfterALaterOne(t *testing.T) {
	c := startMembers(t)
	s := connect(t, configWith(t, c.URLs()...))
	sick := memberInUse(t, c, s)
	c.Elect(c.Next(sick))
	counter := newCounter(t, s)
	counter.advance()
	sick.Cut()
	counter.advance()
	sick.Heal()
	sick.AwaitStatus()
	counter.advance()
}

func TestTheBarrierOfAnotherCoordinatorFailsNoWrite(t *testing.T) {
	t.Parallel()
	cfg := configFor(etcdtest.Start(t, etcdtest.Config{}))
	ours, theirs := connect(t, cfg), connect(t, cfg)
	awaitWrite(t, theirs, 0)
	for _, want := range []error{nil, store.ErrConflict} {
		changeMember(t, theirs)
		awaitWrite(t, theirs, 0)
		create := store.Swap(store.Key{Family: store.Config, Name: "a"}, 0, &spec.Blob{})
		if _, err := ours.Commit(t.Context(), create); !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}

func TestAUserLogsInPastASickMemberAndAfterRestarts(t *testing.T) {
	c := startMembers(t)
	cfg := configWith(t, c.URLs()...)
	c.Elect(c.Members[1])
	cfg.User, cfg.PasswordFile = "root", withUser(t, &etcdtest.Server{URL: c.Members[1].URL})
	c.Members[0].Stop()
	counter := newCounter(t, connect(t, cfg))
	counter.advance()
	for _, m := range c.Members {
		m.Kill()
		m.Restart()
	}
	counter.advance()
}

func TestTheStoreFindsAWorkingMemberBehindALoadBalancer(t *testing.T) {
	c := startMembers(t)
	c.Elect(c.Members[1])
	var connections atomic.Int64
	url := c.Balancer(func() *etcdtest.Member {
		return c.Members[max(0, connections.Add(1)-4)%3] // the first four reach the same member
	})
	counter := newCounter(t, connect(t, configWith(t, url)))
	counter.advance()
	c.Members[0].Cut()
	counter.advance()
}

func TestASickAddressOfANameIsLeftAndNamed(t *testing.T) {
	c := startMembers(t)
	var addresses []netip.Addr
	var endpoint string
	for _, url := range c.URLs() {
		address := netip.MustParseAddrPort(strings.TrimPrefix(url, "http://"))
		addresses = append(addresses, address.Addr())
		endpoint = fmt.Sprint("http://etcd.invalid:", address.Port())
	}
	s := newStore(jsonCodec{}, slog.New(slog.DiscardHandler))
	s.pool = pool.New(pool.Config{
		Client: clientv3.Config{Endpoints: []string{endpoint}, DialTimeout: tryTimeout, Logger: zap.NewNop()},
		Lookup: func(context.Context, string, string) ([]netip.Addr, error) { return addresses, nil },
		Key:    root, OnVersion: versionWarner(s.log), Log: s.log,
	})
	s.running.Go(func() { s.pool.Run(s.closed) })
	defer s.Close()
	wake.Wait(t.Context(), s.pool.Ready())
	sick := memberInUse(t, c, s)
	sick.Cut()
	newCounter(t, s).advance()
	awaitUnhealthy(t, s.pool, fmt.Sprintf("%s (%s)", endpoint, addresses[slices.Index(c.Members, sick)]))
}

// scriptedWatcher sends its responses, and is silent afterwards.
type scriptedWatcher struct {
	clientv3.Watcher
	responses []clientv3.WatchResponse
}

func (w scriptedWatcher) Watch(ctx context.Context, _ string, _ ...clientv3.OpOption) clientv3.WatchChan {
	out := make(chan clientv3.WatchResponse, len(w.responses))
	for _, r := range w.responses {
		out <- r
	}
	context.AfterFunc(ctx, func() { close(out) })
	return out
}

func TestAWatchThatGoesBackAndStallsResumesOnAnotherConnection(t *testing.T) {
	testenv.Slow(t, "waits for a stall")
	t.Parallel()
	s := connect(t, configFor(etcdtest.Start(t, etcdtest.Config{})))
	seen := awaitWrite(t, s, 1)
	want := awaitWrite(t, s, 2)
	repeated := &clientv3.Event{Type: clientv3.EventTypeDelete, Kv: &mvccpb.KeyValue{Key: []byte(path(counterKey)), ModRevision: seen}}
	client := s.rawClient()
	client.Watcher = scriptedWatcher{client.Watcher, []clientv3.WatchResponse{
		{Header: &etcdserverpb.ResponseHeader{Revision: seen - 1}},
		{Header: &etcdserverpb.ResponseHeader{Revision: seen}, Events: []*clientv3.Event{repeated}},
	}}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if got := <-s.Watch(ctx, seen).C(); got.Revision != want {
		t.Errorf("got %+v, want revision %d", got, want)
	}
}

func TestAWatchFollowsForeignWritesByItself(t *testing.T) {
	t.Parallel()
	s := connect(t, configFor(etcdtest.Start(t, etcdtest.Config{})))
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if _, err := s.rawClient().Put(ctx, "/other", "x"); err != nil {
		t.Fatal(err)
	}
	if got := <-s.Watch(ctx, 1).C(); got.Revision != 2 {
		t.Errorf("got %+v, want revision 2", got)
	}
}
