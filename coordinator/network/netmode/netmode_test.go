package netmode

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/network/podnet"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/model/spec"
)

// world is a store of version 0.1.0 with the nodes n1 to n3 and an older outpost, on a fake clock.
type world struct {
	*Controller
	t       *testing.T
	deps    Deps
	endTerm func()
}

func inWorld(t *testing.T, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		defer db.Close()
		log := slog.New(slog.DiscardHandler)
		w := &world{t: t, endTerm: func() {}, deps: Deps{
			Store: db, Cache: store.NewCache(db, log), Log: log, Changed: func() {},
			Coordinators: func() []podnet.Coordinator { return nil },
			Addresses:    func() ([]string, <-chan struct{}) { return []string{"10.0.1.1:7700", "name:7700"}, nil },
			Resolve:      func(string) []string { return nil },
			Connected:    func(string) bool { return true },
			TestTunnel:   func(context.Context, string, netip.Prefix) error { return nil },
		}}
		go func() { _ = w.deps.Cache.Run(t.Context()) }()
		<-w.deps.Cache.Ready()
		w.write(store.Write{Key: store.Key{Family: store.NodeInfo, Name: "outpost"}, Value: &spec.NodeInfo{Outpost: true}})
		for i := 1; i <= 3; i++ {
			w.putNode(i, spec.OwnCapability)
		}
		test(w)
		w.endTerm()
	})
}

func (w *world) write(writes ...store.Write) {
	revision, err := w.deps.Store.Commit(w.t.Context(), store.Txn{Then: writes})
	if err := errors.Join(err, w.deps.Cache.Wait(w.t.Context(), revision)); err != nil {
		w.t.Error(err)
	}
}

func (w *world) putNode(i int, capability spec.Capability) {
	name := fmt.Sprint("n", i)
	info := &spec.NodeInfo{Address: fmt.Sprint("10.0.0.", i), Network: spec.NetworkHostGW, Capability: capability}
	network := &spec.NodeNetwork{PodCIDR: netip.MustParsePrefix(fmt.Sprintf("10.77.%d.0/24", i))}
	w.write(store.Write{Key: store.Key{Family: store.NodeInfo, Name: name}, Value: info},
		store.Write{Key: store.Key{Family: store.NodeNetworks, Name: name}, Value: network})
}

// lead ends the current term, and begins one with these settings.
func (w *world) lead(cfg Config) {
	w.endTerm()
	c, err := New(cfg, w.deps)
	if err != nil {
		w.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(w.t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = c.Run(ctx) })
	running.Go(func() { _ = c.FollowCoordinators(ctx) })
	w.Controller = c
	w.endTerm = func() {
		cancel()
		running.Wait()
	}
}

// expect lets 40 s pass. The state and the warnings must then contain each text, and the store must
// agree with the state.
func (w *world) expect(texts ...string) {
	w.t.Helper()
	time.Sleep(40 * time.Second)
	got := fmt.Sprintf("%+v Problems:%v", w.State(), w.Status().Problems)
	for _, want := range texts {
		if !strings.Contains(got, want) {
			w.t.Errorf("got %s, want %q", got, want)
		}
	}
	if stored, _, err := Read(w.deps.Cache.View()); stored != w.State().Record {
		w.t.Errorf("got %s, but the store has %+v: %v", got, stored, err)
	}
}

func TestAnOlderStoreIsDirectAndOpenUntilASettingChangesItForGood(t *testing.T) {
	inWorld(t, func(w *world) {
		w.lead(Config{})
		w.expect("Mode:direct", "Restricted:false", "Problems:[]")
		w.lead(Config{Mode: spec.PodNetworkVXLAN})
		w.expect("Mode:vxlan", "Restricted:false")
		w.lead(Config{Restrict: true})
		w.expect("Restricted:true")
		w.lead(Config{})
		w.expect("Mode:vxlan", "Restricted:true", "Problems:[]")
	})
}

func TestTheChangeToVXLANWaitsForTheServersAndThenForThePort(t *testing.T) {
	inWorld(t, func(w *world) {
		var open atomic.Bool
		w.deps.TestTunnel = func(_ context.Context, node string, _ netip.Prefix) error {
			if node == "n2" && !open.Load() {
				return errors.New("no answer")
			}
			return nil
		}
		w.putNode(3, 0)
		w.lead(Config{Mode: spec.PodNetworkVXLAN})
		w.expect("Mode:direct", "TunnelStandby:false", "older version of muster runs on n3:")
		w.putNode(3, spec.OwnCapability)
		w.expect("Mode:direct", "TunnelStandby:true", "7708", "from n2 to n3: no answer")
		w.lead(Config{Mode: spec.PodNetworkDirect})
		w.expect("Mode:direct", "TunnelStandby:false", "Problems:[]")
		w.lead(Config{Mode: spec.PodNetworkVXLAN})
		w.expect("Mode:direct")
		open.Store(true)
		w.expect("Mode:vxlan", "TunnelStandby:false", "Problems:[]")
	})
}

func TestANodeThatJoinsDuringTheTestsIsTestedToo(t *testing.T) {
	inWorld(t, func(w *world) {
		w.deps.TestTunnel = func(_ context.Context, node string, _ netip.Prefix) error {
			if node == "n4" {
				return errors.New("no answer")
			}
			w.putNode(4, spec.OwnCapability)
			return nil
		}
		w.lead(Config{Mode: spec.PodNetworkVXLAN})
		w.expect("Mode:direct", "fails on n4,")
	})
}

func TestTheWayBackWaitsForNoNodeButKeepsTheTunnelForAWhile(t *testing.T) {
	inWorld(t, func(w *world) {
		w.write(Create(""))
		w.deps.Connected = func(node string) bool { return node != "n2" }
		w.lead(Config{Mode: spec.PodNetworkDirect})
		w.expect("Mode:direct", "TunnelStandby:true", "Problems:[]")
		w.expect("TunnelStandby:false")
	})
}

func TestAccessFollowsTheNameOfACoordinator(t *testing.T) {
	inWorld(t, func(w *world) {
		var lastByte atomic.Int32
		w.deps.Resolve = func(string) []string { return []string{fmt.Sprint("10.0.2.", lastByte.Load()), "fd00::1"} }
		w.lead(Config{AccessFrom: []netip.Prefix{netip.MustParsePrefix("192.168.0.5/24")}})
		w.expect("[10.0.1.1/32 10.0.2.0/32 192.168.0.0/24]")
		lastByte.Store(7)
		w.expect("[10.0.1.1/32 10.0.2.7/32 192.168.0.0/24]")
	})
}

func TestTheStoredFormIsStable(t *testing.T) {
	write := Create(spec.PodNetworkDirect)
	if got := fmt.Sprintf("%s %s", write.Key, write.Value.(*spec.Blob).Data); got != `config/podnetwork {"mode":"direct","restricted":true}` {
		t.Error(got)
	}
}
