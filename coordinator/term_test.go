package coordinator

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/client"
	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// running is a coordinator in the test's process.
type running struct {
	*run
	api *client.Client
	// halt stops the coordinator gracefully, and returns its result.
	halt func() error
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for start := time.Now(); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Since(start) > time.Minute {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// startInProcess starts a coordinator. It joins the cluster of other, unless that is nil.
func startInProcess(t *testing.T, name string, other *running) *running {
	const anyPort = "127.0.0.1:0"
	cfg := &Config{
		Name: name, Listen: anyPort, HTTPListen: anyPort, GossipListen: anyPort, Settings: DefaultSettings(), Log: slog.New(slog.DiscardHandler),
	}
	if other != nil {
		token := must(other.api.Cluster.CreateToken(t.Context(), &musterv1.CreateTokenRequest{Role: musterv1.Role_ROLE_COORDINATOR}))
		cfg.Join, cfg.Token = []string{other.addresses.Listen}, token.GetToken()
	}
	dir := must(datadir.Lock(t.TempDir(), datadir.Coordinator, ""))
	ctx, cancel := context.WithCancel(context.Background())
	r, result := &running{run: newRun(ctx, cfg, dir)}, make(chan error, 1)
	go func() { result <- r.startAndServe(ctx) }()
	r.halt = sync.OnceValue(func() error {
		cancel()
		return <-result
	})
	t.Cleanup(func() {
		_ = r.halt()
		dir.Close()
	})
	eventually(t, name+" serves", func() bool {
		_, err := os.Stat(r.path("addresses.json"))
		return err == nil
	})
	r.api = must(client.FromConfig(r.path("client.yaml"), ""))
	t.Cleanup(func() { r.api.Close() })
	return r
}

func (r *running) nextTerm(t *testing.T, after *term) (next *term) {
	t.Helper()
	eventually(t, "a term begins", func() bool {
		next = r.term.Load()
		return next != nil && next != after
	})
	return next
}

func TestTermEndsInARunningProcessAndTheNextStartsFromNothing(t *testing.T) {
	r := startInProcess(t, "a", nil)
	first := r.nextTerm(t, nil)
	routed := grpc.NewServer()
	r.router.Register(routed)
	for service, info := range routed.GetServiceInfo() {
		for _, m := range info.Methods {
			// Every coordinator serves FollowerService itself, also without a term.
			if _, ok := first.services["/"+service+"/"+m.Name]; !ok && service != "muster.agent.v1.FollowerService" {
				t.Errorf("the router accepts %s/%s, but the term has no handler for it", service, m.Name)
			}
		}
	}
	watch := must(r.api.Pods.WatchPods(t.Context(), &musterv1.WatchPodsRequest{}))
	must(watch.Recv())

	first.elected.End(errors.New("the test ends it"))
	if _, err := watch.Recv(); !errors.Is(err, client.ErrNotLeader) {
		t.Errorf("the watch has ended with %v, want %v", err, client.ErrNotLeader)
	}
	// The call waits for the next term.
	if status := must(r.api.Cluster.GetStatus(t.Context(), &musterv1.GetStatusRequest{})); status.GetLeader() == first.elected.ID {
		t.Errorf("the old term %s has answered", status.GetLeader())
	}
	if _, err := first.tokens.Create(t.Context(), "viewer", 0, 0, nil, false); !errors.Is(err, election.ErrNotLeader) {
		t.Errorf("a token of the old term: %v", err)
	}
	write := store.Txn{Then: []store.Write{{Key: trust.SettingsKey}}}
	if _, err := first.store.Commit(t.Context(), write); !errors.Is(err, election.ErrNotLeader) {
		t.Errorf("a write of the old term: %v", err)
	}

	current, before := r.nextTerm(t, first), runtime.NumGoroutine()
	const terms = 20
	for range terms {
		current.elected.End(errors.New("again"))
		current = r.nextTerm(t, current)
	}
	eventually(t, "the old terms have left no goroutine each", func() bool { return runtime.NumGoroutine() < before+terms })
	if err := r.halt(); err != nil {
		t.Error(err)
	}
}

func TestLeaderWaitsForEarlierLeadersOnceTheClusterHasHadSeveral(t *testing.T) {
	testenv.Slow(t, "waits for the elections of real coordinators")
	a := startInProcess(t, "a", nil)
	if wait := a.nextTerm(t, nil).elected.Wait; wait != 0 {
		t.Errorf("a lone coordinator waits %v", wait)
	}
	all := map[string]*running{"a": a, "b": startInProcess(t, "b", a), "c": startInProcess(t, "c", a)}
	eventually(t, "one loss is tolerated", func() bool {
		list, _ := a.api.Coordinators.ListCoordinators(t.Context(), &musterv1.ListCoordinatorsRequest{})
		return list.GetFailuresTolerated() == 1
	})
	for _, name := range []string{"a", "b"} {
		eventually(t, name+" is removed", func() bool {
			_, err := all["c"].api.Coordinators.DeleteCoordinator(t.Context(), &musterv1.DeleteCoordinatorRequest{Name: name, Force: true})
			return err == nil || errors.Is(err, client.ErrNotFound)
		})
		<-all[name].work.Done()
		if err := all[name].halt(); fmt.Sprint(err) != "this coordinator was removed from the cluster" {
			t.Errorf("%s has ended with %v", name, err)
		}
	}
	last := all["c"].nextTerm(t, nil)
	last.elected.End(errors.New("the test ends it"))
	if wait := all["c"].nextTerm(t, last).elected.Wait; wait != fence.TakeoverWait {
		t.Errorf("the last coordinator waits %v, although b may just have been removed", wait)
	}
}
