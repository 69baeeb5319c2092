package leader

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/model/spec"
)

func infoKey(node string) store.Key    { return store.Key{Family: store.NodeInfo, Name: node} }
func networkKey(node string) store.Key { return store.Key{Family: store.NodeNetworks, Name: node} }

// join registers a node that uses the pod network.
func (w *world) join(name string) {
	w.put(infoKey(name), &spec.NodeInfo{GuardAddress: name, MaxPods: 10, Images: "ignore", Network: spec.NetworkHostGW})
}

// cidrs returns the pod CIDR of each node.
func cidrs(v *store.View) map[string]string {
	out := map[string]string{}
	for rec := range v.All(store.NodeNetworks) {
		out[rec.Key.Name] = rec.Value.(*spec.NodeNetwork).PodCIDR.String()
	}
	return out
}

func TestANodeOfTheNetworkGetsACIDRBeforeAnyPodAndKeepsIt(t *testing.T) {
	lead(t, 0, func(w *world) {
		w.pod("early", spec.Fast)
		w.put(infoKey("plain"), &spec.NodeInfo{GuardAddress: "plain", Network: spec.NetworkNone})
		w.join("b")
		time.Sleep(time.Second)
		w.join("a")
		time.Sleep(time.Second)
		want := map[string]string{"b": "10.77.0.0/24", "a": "10.77.1.0/24"}
		if got := cidrs(w.cache.View()); !maps.Equal(got, want) {
			t.Fatalf("networks %v, want %v", got, want)
		}
		if p := w.getPod("early"); p.Node() == "" || p.Epoch < w.cache.View().Lookup(networkKey(p.Node())).Revision {
			t.Errorf("pod on %q at %d: want it bound after its node had a network", p.Node(), p.Epoch)
		}
		w.put(infoKey("b"), &spec.NodeInfo{GuardAddress: "b", MaxPods: 10, Network: spec.NetworkNone})
		time.Sleep(time.Minute)
		if got := cidrs(w.cache.View()); !maps.Equal(got, want) {
			t.Errorf("networks %v, want %v: a node must keep its CIDR", got, want)
		}
	})
}

func TestExhaustedPoolIsReportedOnceAndFreedCIDRIsReused(t *testing.T) {
	lead(t, 0, func(w *world) {
		for i := range 4 {
			w.join(fmt.Sprint("n", i))
		}
		time.Sleep(time.Second)
		w.join("n4")
		time.Sleep(time.Minute)
		events := slices.DeleteFunc(slices.Clone(w.events()), func(s string) bool { return !strings.HasPrefix(s, "PodCIDRsExhausted") })
		if len(events) != 1 || !strings.Contains(events[0], "node n4: every /24 of 10.77.0.0/22 is taken") {
			t.Errorf("events %q, want one that names n4", events)
		}
		w.pod("late", spec.Fast)
		if why := w.leader.Explain(w.getPod("late").Pod); why != "" {
			t.Errorf("does not fit: %s", why)
		}
		for _, f := range []store.Family{store.NodeInfo, store.NodeStatus, store.NodeNetworks} {
			w.put(store.Key{Family: f, Name: "n1"}, nil)
		}
		time.Sleep(2 * time.Second)
		if got := cidrs(w.cache.View())["n4"]; got != "10.77.1.0/24" {
			t.Errorf("n4 has %q, want the former CIDR of n1", got)
		}
	})
}

// flaky is a store that drops or delays writes and loses responses.
type flaky struct {
	store.Store
	// fate decides whether the next write is applied now, later or never. If fate returns an error,
	// Commit returns that error even after a successful write.
	fate func() (now, later bool, answer error)
	late []store.Txn
}

func (f *flaky) Commit(ctx context.Context, txn store.Txn) (int64, error) {
	now, later, answer := f.fate()
	if later {
		f.late = append(f.late, txn)
	}
	if !now {
		return 0, answer
	}
	rev, err := f.Store.Commit(ctx, txn)
	if err == nil && answer != nil {
		return 0, answer
	}
	return rev, err
}

// TestNoCIDRIsEverGivenTwice allocates CIDRs while writes fail, lose their responses or arrive
// late. In addition, the leader reads stale data, nodes come and go, and the leader changes.
func TestNoCIDRIsEverGivenTwice(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	rapid.Check(t, func(rt *rapid.T) {
		db := memory.New()
		cache := store.NewCache(db, log)
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { _ = cache.Run(ctx) })
		defer func() {
			cancel()
			_ = db.Close()
			wg.Wait()
		}()

		views := []*store.View{cache.View()}
		at := 0 // index of the leader's current view
		has := map[string]string{}
		commit := func(txn store.Txn) error {
			rev, err := db.Commit(ctx, txn)
			if err != nil {
				return err
			}
			if err := cache.Wait(ctx, rev); err != nil {
				rt.Fatal(err)
			}
			return nil
		}
		// This helper reads the current state of the store and checks the invariants.
		see := func() {
			if err := cache.Wait(ctx, views[len(views)-1].Revision()); err != nil {
				rt.Fatal(err)
			}
			_, newest, err := db.List(ctx, store.NodeNetworks)
			if err == nil {
				err = cache.Wait(ctx, newest)
			}
			if err != nil {
				rt.Fatal(err)
			}
			v := cache.View()
			views = append(views, v)
			is := cidrs(v)
			taken := map[string]string{}
			for node, cidr := range is {
				if other := taken[cidr]; other != "" {
					rt.Fatalf("%s was given to %s and %s", cidr, node, other)
				}
				taken[cidr] = node
				if v.Lookup(infoKey(node)) == nil {
					rt.Fatalf("%s was given to %s, which is not known", cidr, node)
				}
				if was := has[node]; was != "" && was != cidr {
					rt.Fatalf("%s had %s and has %s", node, was, cidr)
				}
			}
			for node := range has {
				if _, ok := is[node]; !ok {
					rt.Fatalf("%s has lost %s", node, has[node])
				}
			}
			has = is
		}
		faults := true
		answers := &flaky{Store: db, fate: func() (bool, bool, error) {
			if !faults {
				return true, false, nil
			}
			switch rapid.IntRange(0, 5).Draw(rt, "fate") {
			case 0:
				return false, false, errors.New("no")
			case 1:
				return true, false, store.ErrUnknown
			case 2:
				return false, true, store.ErrUnknown
			}
			return true, false, nil
		}}
		var term *loop
		lead := func() {
			rec, err := db.Get(ctx, election.Key)
			if err != nil && !errors.Is(err, store.ErrNotFound) {
				rt.Fatal(err)
			}
			rev, err := db.Commit(ctx, store.Txn{
				If: []store.Cond{{Key: election.Key, Revision: rec.Revision}}, Then: []store.Write{
					{Key: election.Key, Value: &spec.Leadership{Owner: "me"}},
				},
			})
			if err != nil {
				rt.Fatal(err)
			}
			if err := cache.Wait(ctx, rev); err != nil {
				rt.Fatal(err)
			}
			views = append(views, cache.View())
			at = len(views) - 1
			l := New(Config{PodCIDR: netip.MustParsePrefix("10.77.0.0/20")}, Deps{
				Store: termStore{answers, rev}, Cache: cache, Fleet: fleet.NewSharedIndex(cache), Events: &world{}, Log: log,
			})
			term = l.newLoop(ctx)
		}
		lead()
		for range rapid.IntRange(20, 120).Draw(rt, "steps") {
			node := fmt.Sprint("n", rapid.IntRange(0, 5).Draw(rt, "node"))
			switch rapid.IntRange(0, 9).Draw(rt, "what") {
			case 0:
				lead()
			case 1: // delete a node like the API does
				delete(has, node)
				if err := commit(store.Txn{Then: []store.Write{{Key: infoKey(node)}, {Key: networkKey(node)}}}); err != nil {
					rt.Fatal(err)
				}
			case 2, 3:
				f := &spec.NodeInfo{Network: spec.NetworkHostGW, DataDirID: fmt.Sprint(rapid.IntRange(0, 3).Draw(rt, "instance"))}
				if err := commit(store.Txn{Then: []store.Write{{Key: infoKey(node), Value: f}}}); err != nil {
					rt.Fatal(err)
				}
			case 4:
				if len(answers.late) > 0 {
					_ = commit(answers.late[0]) // may fail with a conflict
					answers.late = answers.late[1:]
				}
			default:
				at = rapid.IntRange(at, len(views)-1).Draw(rt, "view")
				term.allocatePodCIDRs(views[at], indexOf(views[at]).Nodes)
			}
			see()
		}
		// Without faults, every node must eventually get a CIDR.
		faults = false
		for range 3 {
			term.allocatePodCIDRs(cache.View(), indexOf(cache.View()).Nodes)
			see()
		}
		for rec := range cache.View().All(store.NodeInfo) {
			if has[rec.Key.Name] == "" {
				rt.Fatalf("%s has no network in the end", rec.Key.Name)
			}
		}
		before := cache.View().Revision()
		term.allocatePodCIDRs(cache.View(), indexOf(cache.View()).Nodes)
		see()
		if cache.View().Revision() != before {
			rt.Fatal("a steady fleet writes")
		}
	})
}

// indexOf builds a new index from a view.
func indexOf(v *store.View) *fleet.Index {
	var s fleet.Index
	s.Update(v)
	return &s
}

// termStore refuses writes after the key of the leader has changed, as the store of a term does.
type termStore struct {
	store.Store
	revision int64
}

func (s termStore) Commit(ctx context.Context, txn store.Txn) (int64, error) {
	return s.Store.Commit(ctx, mergeTxns(store.Txn{If: []store.Cond{{Key: election.Key, Revision: s.revision}}}, txn))
}
