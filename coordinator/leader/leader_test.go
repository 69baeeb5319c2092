package leader

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/fleet/fleettest"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// world is a test fixture that runs a leader on an in-memory store. The test controls the health of
// its nodes.
type world struct {
	window *restore.Recovery
	t      *testing.T
	store  *memory.Store
	cache  *store.Cache
	leader *Leader
	start  time.Time
	// nextTerm replaces the leader with a new one.
	nextTerm, endTerm func()

	passes atomic.Int64 // how often a Deployment was examined

	mu    sync.Mutex
	dead  map[string]time.Duration // when each dead node stopped renewing its lease
	guard map[string]failover.GuardResult
	// witnesses lists the nodes that answer as witnesses. They report every guard as silent.
	witnesses []string
	// witnessAsked counts how often each witness was asked about each node.
	witnessAsked map[string]int
	// hearing is the name of the only witness that can reach the agents.
	hearing string
	// guardAsked counts how often each guard was contacted. The key is the guard's address.
	guardAsked map[string]int
	moved      []*spec.Failover
	ended      []string // the pod, outcome and last phase of each finished move
	recorded   []string
}

func (w *world) now() time.Duration { return time.Since(w.start) + time.Second }

func (w *world) Activity(node string) lease.Activity {
	w.mu.Lock()
	defer w.mu.Unlock()
	if since, ok := w.dead[node]; ok {
		return lease.Activity{Seen: true, Ago: w.now() - since}
	}
	return lease.Activity{Seen: true, Connected: true}
}

func (w *world) Record(_ spec.ObjectRef, _, reason, message string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.recorded = append(w.recorded, reason+": "+message)
}

func (w *world) events() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.recorded
}

func (w *world) Failover(f *spec.Failover) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.moved = append(w.moved, f)
}

func (w *world) Moved(m *failover.Move, now time.Duration, outcome string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	spans := m.Spans(now, time.Now())
	w.ended = append(w.ended, fmt.Sprint(m.Pod.Name, " ", outcome, " ", spans[len(spans)-1].Phase))
}

func (w *world) totalPolls() (n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, asked := range w.guardAsked {
		n += asked
	}
	return n
}

// testPaths answers the leader's polls of guards. Its tests of healthy nodes get no result.
func (w *world) testPaths(_ context.Context, test *spec.NodePathTest) spec.NodePathReport {
	w.mu.Lock()
	defer w.mu.Unlock()
	if test.Mode != spec.TestPoll {
		return spec.NodePathReport{}
	}
	w.guardAsked[test.GuardAddress]++
	if w.guard[test.GuardAddress] == failover.GuardRefused {
		return spec.NodePathReport{Guard: spec.PathRefused}
	}
	return spec.NodePathReport{Guard: spec.PathSilent}
}

func (w *world) witness(_ context.Context, name string, test *spec.NodePathTest) (spec.NodePathReport, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.witnessAsked[name+" about "+test.Target]++
	switch {
	case !slices.Contains(w.witnesses, name):
		return spec.NodePathReport{}, errors.New("no answer")
	case name == w.hearing:
		return spec.NodePathReport{Guard: spec.PathSilent, GossipUDP: spec.PathAnswered}, nil
	}
	return spec.NodePathReport{Guard: spec.PathSilent, GossipUDP: spec.PathSilent}, nil
}

func (w *world) kill(node string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.dead[node], w.guard[node] = w.now(), failover.GuardRefused
}

// lagging is a store whose watches deliver changes with a delay.
type lagging struct {
	store.Store
	lag time.Duration
}

type laggingWatch struct {
	store.Watch
	c chan store.Changes
}

func (w laggingWatch) C() <-chan store.Changes { return w.c }

func (l lagging) Watch(ctx context.Context, after int64) store.Watch {
	type seen struct {
		store.Changes
		at time.Time
	}
	w, all := laggingWatch{l.Store.Watch(ctx, after), make(chan store.Changes)}, make(chan seen, 10_000)
	go func() {
		defer close(all)
		for c := range w.Watch.C() {
			all <- seen{c, time.Now()}
		}
	}()
	go func() {
		defer close(w.c)
		for s := range all {
			time.Sleep(time.Until(s.at.Add(l.lag)))
			select {
			case w.c <- s.Changes:
			case <-ctx.Done():
			}
		}
	}()
	return w
}

// lead runs test in a synctest bubble, with a running leader and the given number of nodes.
func lead(t *testing.T, nodes int, test func(w *world)) { leadWithLag(t, nodes, 0, test) }

// leadWithLag is like lead, but changes reach the leader's cache only after the given delay.
func leadWithLag(t *testing.T, nodes int, lag time.Duration, test func(w *world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{
			t: t, store: memory.New(), start: time.Now(), dead: map[string]time.Duration{}, guard: map[string]failover.GuardResult{},
			guardAsked: map[string]int{}, witnessAsked: map[string]int{},
		}
		defer w.store.Close()
		log := slog.New(slog.DiscardHandler)
		w.cache = store.NewCache(lagging{w.store, lag}, log)
		n := 0
		var err error
		if w.window, err = restore.New(w.cache.View(), 5*time.Second, w.now); err != nil {
			t.Fatal(err)
		}
		w.leader = New(Config{AgentGrace: 5 * time.Second, LeaseTTL: 5 * time.Second,
			PodCIDR: netip.MustParsePrefix("10.77.0.0/22"), Now: w.now}, Deps{
			Store: w.store, Cache: w.cache, Fleet: fleet.NewSharedIndex(w.cache),
			Leases: w, Events: w, Metrics: w, Traces: w, Log: log,
			TestPaths: w.testPaths, AskByGossip: w.witness,
			Member:  func(string) string { return "left" },
			IsLocal: func(string) bool { return false },
			Rejoin:  func() {},
			RestartsDeferred: func(string) (string, bool) {
				w.passes.Add(1)
				return "", true
			},
			Restored: w.window,
			Suffix: func() string {
				n++
				return fmt.Sprintf("%05d", n)
			},
		})
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { _ = w.cache.Run(ctx) })
		for i := range nodes {
			w.addNode(fmt.Sprint("n", i))
		}
		w.nextTerm = func() {
			w.endTerm()
			w.leader = New(w.leader.cfg, w.leader.deps)
			term, end := context.WithCancel(ctx)
			var leading sync.WaitGroup
			leading.Go(func() { _ = w.leader.Run(term) })
			w.endTerm = func() {
				end()
				leading.Wait()
			}
		}
		w.endTerm = func() {}
		w.nextTerm()
		time.Sleep(3 * time.Second)
		test(w)
		w.endTerm()
		cancel()
		wg.Wait()
	})
}

func (w *world) addNode(name string) {
	w.put(store.Key{Family: store.NodeInfo, Name: name}, &spec.NodeInfo{GuardAddress: name, MaxPods: 10, Images: "ignore"})
	w.put(store.Key{Family: store.NodeLeases, Name: name}, &spec.NodeLease{
		State: spec.LeaseOpen, Grantor: "me", Session: 1, TTL: 5 * time.Second,
	})
}

func (w *world) put(k store.Key, v store.Value) int64 {
	w.t.Helper()
	rev, err := w.store.Commit(w.t.Context(), store.Txn{Then: []store.Write{{Key: k, Value: v}}})
	if err != nil {
		w.t.Fatal(err)
	}
	return rev
}

func (w *world) pod(name string, class spec.FailoverClass) {
	p := &spec.Pod{
		Meta: spec.Meta{Namespace: "default", Name: name, UID: name, Annotations: map[string]string{spec.AnnotationFailover: string(class)}},
		Spec: &spec.PodSpec{},
	}
	p.Spec.Containers = []spec.Container{{Name: "c", Command: []string{"x"}}}
	w.put(store.PodKey(p.Key()), p)
	time.Sleep(500 * time.Millisecond)
}

func (w *world) getPod(name string) *fleet.Pod {
	w.t.Helper()
	p, _ := fleet.LookupPod(w.cache.View(), spec.ObjectName{Namespace: "default", Name: name})
	return &p
}

// reportReady stores a running and ready status for a pod, as its agent would.
func (w *world) reportReady(name string, stopped bool) {
	w.report(name, stopped, spec.PodStatus{
		Phase:      spec.PhaseRunning,
		Conditions: []spec.Condition{{Type: spec.ConditionReady, Status: spec.ConditionTrue}},
		Containers: []spec.ContainerStatus{{Name: "c", Ready: true, State: spec.ContainerState{Running: &spec.Running{}}}},
	})
}

// finish stores the status Succeeded for a pod.
func (w *world) finish(name string, stopped bool) {
	w.report(name, stopped, spec.PodStatus{Phase: spec.PhaseSucceeded})
}

func (w *world) report(name string, stopped bool, st spec.PodStatus) {
	p := w.getPod(name)
	w.put(store.StatusKey(p.Key()), &spec.ReportedStatus{UID: p.UID, Epoch: p.Epoch, Stopped: stopped, Status: st})
	time.Sleep(500 * time.Millisecond)
}

func TestAPendingPodIsBoundAndASteadyFleetWritesNothing(t *testing.T) {
	lead(t, 3, func(w *world) {
		w.pod("web", spec.Fast)
		if w.getPod("web").Node() == "" {
			t.Fatal("not bound")
		}
		w.reportReady("web", false)
		before := w.cache.View().Revision()
		time.Sleep(time.Minute)
		if after := w.cache.View().Revision(); after != before {
			t.Errorf("revision went from %d to %d in a minute of steady state", before, after)
		}
	})
}

func TestIdleLeaderReconcilesEveryTenSecondsAndOnWakeup(t *testing.T) {
	lead(t, 3, func(w *world) {
		d := &spec.Deployment{Meta: spec.Meta{Namespace: "default", Name: "web", UID: "d", Generation: 1}}
		d.Spec.Replicas, d.Spec.Template.Labels = 2, map[string]string{"app": "web"}
		d.Spec.Template.Spec.Containers = []spec.Container{{Name: "c", Command: []string{"x"}}}
		spec.DefaultDeployment(d)
		w.put(store.Key{Family: store.Deployments, Namespace: "default", Name: "web"}, d)
		time.Sleep(10 * time.Second)
		countPasses := func(during time.Duration) int64 {
			before := w.passes.Load()
			time.Sleep(during)
			return w.passes.Load() - before
		}
		if n := countPasses(time.Minute); n < 5 || n > 7 {
			t.Errorf("%d passes per minute, want about 6", n)
		}
		time.Sleep(3 * time.Second) // continue at a time between two periodic reconciliations
		w.leader.wake.Notify()
		if n := countPasses(100 * time.Millisecond); n != 1 {
			t.Errorf("%d passes after a wakeup", n)
		}
		w.put(store.Key{Family: store.Nodes, Name: "n1"}, &spec.Node{Meta: spec.Meta{Name: "n1"}})
		if n := countPasses(100 * time.Millisecond); n != 1 {
			t.Errorf("%d passes after a change, want 1", n)
		}
	})
}

func TestAFastPodLeavesALostNodeAtOnceWithItsPhasesRecorded(t *testing.T) {
	lead(t, 3, func(w *world) {
		w.pod("web", spec.Fast)
		w.reportReady("web", false)
		from := w.getPod("web").Node()
		w.kill(from)
		time.Sleep(3500 * time.Millisecond)
		p := w.getPod("web")
		if p.Node() == from || p.Node() == "" {
			t.Fatalf("on node %q 3.5 s after %s has died", p.Node(), from)
		}
		w.leader.Delivered(p.UID, p.Epoch)
		w.reportReady("web", false)
		time.Sleep(time.Second)
		w.mu.Lock()
		defer w.mu.Unlock()
		if len(w.moved) != 1 || w.moved[0].From != from || w.moved[0].Phases.Detect < 0 ||
			w.moved[0].Phases.Ready < 0 || w.moved[0].Phases.Fence != 0 {
			t.Errorf("failovers %+v, want one with all phases and no fence wait", w.moved)
		}
	})
}

func TestNodesThatRenewCanBeWitnessesWithoutGossip(t *testing.T) {
	lead(t, 3, func(w *world) { // its gossip has no member as alive
		w.kill("n1")
		time.Sleep(3500 * time.Millisecond)
		w.mu.Lock()
		defer w.mu.Unlock()
		if len(w.witnessAsked) != 2 || w.witnessAsked["n0 about n1"] == 0 || w.witnessAsked["n2 about n1"] == 0 {
			t.Errorf("the requests were %v, want n0 and n2 as witnesses", w.witnessAsked)
		}
	})
}

func TestDeliveryIsStillTimedAfterManyBindings(t *testing.T) {
	lead(t, 3, func(w *world) {
		w.pod("web", spec.Fast)
		for i := range int64(100_000) {
			w.leader.Delivered("", 1e9+i)
		}
		w.kill(w.getPod("web").Node())
		time.Sleep(3500 * time.Millisecond)
		w.leader.Delivered("", w.getPod("web").Epoch)
		time.Sleep(time.Second)
		w.reportReady("web", false)
		time.Sleep(time.Second)
		w.mu.Lock()
		defer w.mu.Unlock()
		if len(w.moved) != 1 || w.moved[0].Phases.Start < time.Second {
			t.Errorf("failovers %+v, want one that took 1s from delivery to start", w.moved)
		}
	})
}

func TestAMoveIsTracedOnceWhenItHasFinishedOrIsGivenUp(t *testing.T) {
	var w *world
	lead(t, 3, func(in *world) {
		w = in
		for _, name := range []string{"good", "again", "open"} {
			w.pod(name, spec.Fast)
			w.reportReady(name, false)
		}
		move := func(name string) {
			from := w.getPod(name).Node()
			if err := w.leader.Move(t.Context(), w.getPod(name).Key(), false); err != nil {
				t.Fatal(err)
			}
			w.reportReady(name, true)
			time.Sleep(time.Second)
			if p := w.getPod(name); p.Node() == from {
				t.Fatalf("%s is still on %s", name, from)
			}
			w.leader.Delivered("", w.getPod(name).Epoch)
			time.Sleep(2 * time.Second)
		}
		move("good")
		w.reportReady("good", false)
		move("again")
		w.kill(w.getPod("again").Node())
		time.Sleep(10 * time.Second)
		w.reportReady("again", false)
		move("open")
		w.mu.Lock()
		defer w.mu.Unlock()
		if got, want := fmt.Sprint(w.ended), "[good ready ready again superseded start again ready ready]"; got != want {
			t.Errorf("ended: %s, want %s", got, want)
		}
	})
	if got := w.ended[len(w.ended)-1]; len(w.ended) != 4 || got != "open unled start" {
		t.Errorf("ended: %v, want the unfinished move last", w.ended)
	}
}

func TestFencedPodMovesOnlyAfterUnchangedSealedLeaseExpires(t *testing.T) {
	lead(t, 2, func(w *world) {
		w.pod("db", spec.Fenced)
		from := w.getPod("db").Node()
		key := store.Key{Family: store.NodeLeases, Name: from}
		w.kill(from)
		time.Sleep(2 * time.Second)
		l, revision, _ := store.Get[*spec.NodeLease](w.cache.View(), key)
		if l.State != spec.LeaseSealing {
			t.Fatalf("lease is %s, want sealing", l.State)
		}
		time.Sleep(20 * time.Second)
		if got := w.getPod("db").Node(); got != from {
			t.Fatalf("moved to %s before the grantor sealed the lease", got)
		}
		sealed := *l
		sealed.State, sealed.Remaining = spec.LeaseSealed, 4*time.Second
		w.put(key, &sealed)
		time.Sleep(3900 * time.Millisecond)
		if got := w.getPod("db").Node(); got != from {
			t.Fatalf("moved to %s before the wait was over", got)
		}
		time.Sleep(200 * time.Millisecond)
		if got := w.getPod("db").Node(); got == from {
			t.Errorf("still on %s after the wait (lease revision %d)", from, revision)
		}
	})
}

func TestAFencedPodLeavesThoughTheLeaseRecordWasDeleted(t *testing.T) {
	lead(t, 2, func(w *world) {
		w.pod("db", spec.Fenced)
		from := w.getPod("db").Node()
		key := store.Key{Family: store.NodeLeases, Name: from}
		w.put(key, nil)
		w.kill(from)
		time.Sleep(3 * time.Second)
		l, _, ok := store.Get[*spec.NodeLease](w.cache.View(), key)
		if !ok || l.State != spec.LeaseSealing || l.Session != 1 {
			t.Fatalf("lease %+v, want the last record with the state sealing", l)
		}
	})
}

func TestSealWaitCountsFromTheViewThatContainsIt(t *testing.T) {
	lead(t, 1, func(w *world) {
		stall := sync.OnceFunc(func() { // the loop gets no CPU time right after it has read the clock
			time.Sleep(2 * time.Second)
			w.put(store.Key{Family: store.NodeLeases, Name: "n0"}, &spec.NodeLease{State: spec.LeaseSealed, Remaining: 4 * time.Second})
			synctest.Wait()
		})
		cfg := w.leader.cfg
		cfg.Now = func() time.Duration {
			defer stall()
			return w.now()
		}
		term := New(cfg, w.leader.deps).newLoop(t.Context())
		term.pass(false)
		term.pass(false)
		if left, ok := term.sealers["n0"].Remaining(w.now()); !ok || left != 4*time.Second {
			t.Errorf("%v left, want 4s", left)
		}
	})
}

func TestExpiredLeaseDoesNotCauseBusyLoop(t *testing.T) {
	lead(t, 2, func(w *world) {
		w.put(store.Key{Family: store.Deployments, Namespace: "default", Name: "web"}, w.deployment(0, "x"))
		w.put(store.Key{Family: store.NodeLeases, Name: "n0"}, &spec.NodeLease{
			State: spec.LeaseSealed, Grantor: "me", Session: 1, Remaining: time.Second,
		})
		w.kill("n0")
		time.Sleep(10 * time.Second)
		before := w.passes.Load()
		time.Sleep(10 * time.Second)
		if n := w.passes.Load() - before; n > 100 {
			t.Errorf("%d passes in 10 s, want at most 100", n)
		}
	})
}

func TestStayPodWaitsForUser(t *testing.T) {
	lead(t, 2, func(w *world) {
		w.pod("disk", spec.Stay)
		from := w.getPod("disk").Node()
		w.kill(from)
		time.Sleep(time.Minute)
		name := spec.ObjectName{Namespace: "default", Name: "disk"}
		if got := w.getPod("disk").Node(); got != from {
			t.Fatalf("moved to %s by itself", got)
		}
		if err := w.leader.Move(t.Context(), name, false); err == nil {
			t.Error("moved without accepting the risk")
		}
		if err := w.leader.Move(t.Context(), name, true); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if got := w.getPod("disk").Node(); got == from {
			t.Error("not moved though the risk was accepted")
		}
	})
}

func TestDeletedPodIsRemovedAfterItsAgentStopsIt(t *testing.T) {
	lead(t, 1, func(w *world) {
		w.pod("web", spec.Fenced)
		p := w.getPod("web")
		del := p.Pod.Clone()
		del.DeleteTime = time.Now()
		w.put(store.PodKey(p.Key()), del)
		time.Sleep(10 * time.Second)
		if w.getPod("web").Pod == nil {
			t.Fatal("the pod was removed before its agent reported Stopped")
		}
		w.reportReady("web", true)
		if p := w.getPod("web"); p.Pod != nil || w.cache.View().Len(store.Bindings)+w.cache.View().Len(store.PodStatuses) != 0 {
			t.Errorf("pod %v, %d bindings, %d statuses are left", p.Pod, w.cache.View().Len(store.Bindings), w.cache.View().Len(store.PodStatuses))
		}
	})
}

func TestFinishedPodOnLostNodeCanBeDeleted(t *testing.T) {
	for _, class := range []spec.FailoverClass{spec.Fast, spec.Fenced, spec.Stay} {
		lead(t, 2, func(w *world) {
			w.pod("job", class)
			w.finish("job", false)
			p := w.getPod("job")
			w.kill(p.Node())
			time.Sleep(10 * time.Second)
			if got := w.getPod("job"); got.Epoch != p.Epoch {
				t.Fatal("a finished pod was moved")
			}
			del := p.Pod.Clone()
			del.DeleteTime = time.Now()
			w.put(store.PodKey(p.Key()), del)
			time.Sleep(2 * time.Second)
			if w.getPod("job").Pod != nil || w.cache.View().Len(store.Bindings) != 0 {
				t.Errorf("%s: there is still a pod or its binding", class)
			}
		})
	}
}

func TestAMovedPodIsStoppedFirstAndStartsElsewhere(t *testing.T) {
	lead(t, 2, func(w *world) {
		w.pod("web", spec.Fenced)
		w.reportReady("web", false)
		p := w.getPod("web")
		if err := w.leader.Move(t.Context(), p.Key(), false); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		if got := w.getPod("web"); got.Stop == nil || got.Epoch != p.Epoch {
			t.Fatalf("stop %v, epoch %d; want a stop request and an unchanged binding", got.Stop, got.Epoch)
		}
		w.reportReady("web", true)
		time.Sleep(time.Second)
		if got := w.getPod("web"); got.Node() == p.Node() || got.Node() == "" || got.Epoch <= p.Epoch {
			t.Errorf("on %q at epoch %d, stop %v; want another node and an epoch above %d", got.Node(), got.Epoch, got.Stop, p.Epoch)
		}
	})
}

func TestMoveDoesNotRerunFinishedPod(t *testing.T) {
	lead(t, 2, func(w *world) {
		w.pod("job", spec.Fenced)
		w.reportReady("job", false)
		p := w.getPod("job")
		if err := w.leader.Move(t.Context(), p.Key(), false); err != nil {
			t.Fatal(err)
		}
		w.finish("job", true) // the pod finished before the stop request arrived
		time.Sleep(5 * time.Second)
		if got := w.getPod("job"); got.Epoch != p.Epoch || got.Stop != nil {
			t.Errorf("it is bound under epoch %d, want %d; its stop is %v", got.Epoch, p.Epoch, got.Stop)
		}
		if err := w.leader.Move(t.Context(), p.Key(), false); !errors.Is(err, ErrFinished) {
			t.Errorf("Move returned %v, want %v", err, ErrFinished)
		}
	})
}

func TestRecreatedPodDoesNotInheritMove(t *testing.T) {
	for what, end := range map[string]func(w *world){
		"it finished first":       func(w *world) { w.finish("job", true) },
		"it fit on no other node": func(w *world) { w.reportReady("job", true) },
	} {
		t.Run(what, func(t *testing.T) {
			lead(t, 1, func(w *world) {
				w.pod("job", spec.Fenced)
				w.reportReady("job", false)
				old := w.getPod("job")
				if err := w.leader.Move(t.Context(), old.Key(), false); err != nil {
					t.Fatal(err)
				}
				end(w)
				gone := old.Clone()
				gone.DeleteTime = time.Now()
				w.put(store.PodKey(old.Key()), gone)
				time.Sleep(time.Second)
				recreated := old.Clone()
				recreated.UID = "recreated"
				w.put(store.PodKey(old.Key()), recreated)
				time.Sleep(2 * time.Minute)
				if p := w.getPod("job"); p.Binding == nil || p.Binding.Cause != "scheduled" || w.cache.View().Len(store.Failovers) != 0 {
					t.Errorf("binding %+v, %d records of failovers; want it scheduled, and none", p.Binding, w.cache.View().Len(store.Failovers))
				}
			})
		})
	}
}

func TestNoPodIsBoundToConcurrentlyDeletedNode(t *testing.T) {
	const lag = 300 * time.Millisecond
	leadWithLag(t, 1, lag, func(w *world) {
		p := &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "web", UID: "web"}, Spec: &spec.PodSpec{}}
		p.Spec.Containers = []spec.Container{{Name: "c", Command: []string{"x"}}}
		w.put(store.PodKey(p.Key()), p)
		time.Sleep(lag / 2)
		w.put(infoKey("n0"), nil)
		time.Sleep(5 * time.Second)
		if on := w.getPod("web").Node(); on != "" {
			t.Errorf("it is bound to %s, which is gone", on)
		}
	})
}

func TestDeploymentPodsAreCreatedAndDeleted(t *testing.T) {
	lead(t, 2, func(w *world) {
		d := &spec.Deployment{Meta: spec.Meta{Namespace: "default", Name: "web", UID: "d"}, Spec: spec.DeploymentSpec{
			Replicas: 3, Template: spec.PodTemplate{
				Labels: map[string]string{"app": "web"}, Spec: spec.PodSpec{Containers: []spec.Container{{Name: "c"}}},
			},
		}}
		spec.DefaultDeployment(d)
		key := store.Key{Family: store.Deployments, Namespace: "default", Name: "web"}
		w.put(key, d)
		time.Sleep(time.Second)
		perNode := map[string]int{}
		for _, p := range fleettest.Pods(w.cache.View()) {
			perNode[p.Node()]++
		}
		if perNode["n0"]+perNode["n1"] != 3 || perNode["n0"] == 0 || perNode["n1"] == 0 {
			t.Fatalf("pods by node %v, want 3 spread over both", perNode)
		}
		gone := new(*d)
		gone.DeleteTime = time.Now()
		w.put(key, gone)
		time.Sleep(time.Second)
		for _, p := range fleettest.Pods(w.cache.View()) {
			w.reportReady(p.Name, true)
		}
		time.Sleep(time.Second)
		if v := w.cache.View(); v.Len(store.Pods)+v.Len(store.Deployments)+v.Len(store.DeployState)+v.Len(store.DeployRevisions) != 0 {
			t.Errorf("%d pods, %d deployments, %d states, %d revisions are left",
				v.Len(store.Pods), v.Len(store.Deployments), v.Len(store.DeployState), v.Len(store.DeployRevisions))
		}
	})
}

func TestNodePollsAreFairAndRateLimited(t *testing.T) {
	testenv.Slow(t, "takes too many steps for the race detector")
	const nodes = 1200
	lead(t, nodes, func(w *world) {
		w.mu.Lock()
		for i := range nodes {
			w.dead[fmt.Sprint("n", i)], w.guard[fmt.Sprint("n", i)] = w.now(), failover.GuardAgentRuns
		}
		w.mu.Unlock()
		for w.totalPolls() < pollBurst { // the leader first doubts itself, and polls slowly
			time.Sleep(10 * time.Millisecond)
		}
		for second := range 6 {
			before := w.totalPolls()
			time.Sleep(time.Second)
			if n := w.totalPolls() - before; n > pollsPerSecond+pollBurst || second > 0 && n > pollsPerSecond+100 || n < pollsPerSecond-100 {
				t.Errorf("%d polls in second %d", n, second)
			}
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		least, most := nodes, 0
		for i := range nodes {
			n := w.guardAsked[fmt.Sprint("n", i)]
			least, most = min(least, n), max(most, n)
		}
		if least < 3 || most-least > 2 {
			t.Errorf("polls per node range from %d to %d", least, most)
		}
	})
}

func TestOldestFailoverRecordsArePruned(t *testing.T) {
	lead(t, 1, func(w *world) {
		key := func(name string) store.Key { return store.Key{Family: store.Failovers, Name: name} }
		for i := range maxFailoverRecords {
			w.put(key(fmt.Sprint("old-", i)), &spec.Failover{ID: fmt.Sprint("old-", i)})
		}
		time.Sleep(100 * time.Millisecond)
		term := w.leader.newLoop(w.t.Context())
		// Update the oldest record and add two new ones.
		term.writeMoves([]*failover.Move{{ID: "old-0"}, {ID: "new-0"}, {ID: "new-1"}})
		time.Sleep(100 * time.Millisecond)
		v := w.cache.View()
		if n := v.Len(store.Failovers); n != maxFailoverRecords {
			t.Errorf("%d records", n)
		}
		for name, want := range map[string]bool{"old-0": true, "old-1": false, "old-2": false, "old-3": true, "new-0": true, "new-1": true} {
			if _, _, ok := store.Get[*spec.Failover](v, key(name)); ok != want {
				t.Errorf("record %s exists: %v", name, ok)
			}
		}
	})
}

func TestUnschedulablePodsDoNotConsumeMoveRate(t *testing.T) {
	lead(t, 9, func(w *world) {
		for i := range 4 {
			name := fmt.Sprint("n", i)
			w.put(infoKey(name), &spec.NodeInfo{GuardAddress: name, MaxPods: 10, Images: "ignore", Labels: map[string]string{"disk": "big"}})
		}
		for i := range 20 {
			p := &spec.Pod{Meta: spec.Meta{
				Namespace: "default", Name: fmt.Sprint("a", i), UID: fmt.Sprint("a", i),
				Annotations: map[string]string{spec.AnnotationFailover: "fast"},
			}, Spec: &spec.PodSpec{}}
			p.Spec.Containers, p.Spec.NodeSelector = []spec.Container{{Name: "c", Command: []string{"x"}}}, map[string]string{"disk": "big"}
			w.put(store.PodKey(p.Key()), p)
		}
		for i := range 27 {
			w.pod(fmt.Sprint("b", i), spec.Fast)
		}
		for i := range 4 {
			w.kill(fmt.Sprint("n", i))
		}
		time.Sleep(10 * time.Second)
		if w.leader.Frozen() != "" {
			t.Fatal("frozen")
		}
		for _, p := range fleettest.Pods(w.cache.View()) {
			if p.Name[0] == 'b' && p.Node() < "n4" {
				t.Errorf("%s is still on %s", p.Name, p.Node())
			}
		}
	})
}

func TestWitnessReportsAreReusedWhileFrozen(t *testing.T) {
	lead(t, 6, func(w *world) {
		for i := range 12 {
			w.pod(fmt.Sprint("p", i), spec.Fast)
		}
		w.mu.Lock()
		w.witnesses = []string{"n5"}
		w.mu.Unlock()
		for i := range 5 {
			w.kill(fmt.Sprint("n", i))
		}
		time.Sleep(10 * time.Second)
		w.mu.Lock()
		clear(w.witnessAsked)
		w.mu.Unlock()
		time.Sleep(time.Minute)
		w.mu.Lock()
		defer w.mu.Unlock()
		if n := w.witnessAsked["n5 about n4"]; n < 5 || n > 7 {
			t.Errorf("asked %d times in a minute, want once in 10 s", n)
		}
	})
}

func TestMassLossFreezesFailoverUntilResumed(t *testing.T) {
	lead(t, 6, func(w *world) {
		for i := range 12 {
			w.pod(fmt.Sprint("p", i), spec.Fast)
		}
		before := map[string]string{}
		for _, p := range fleettest.Pods(w.cache.View()) {
			before[p.Name] = p.Node()
		}
		for i := range 5 {
			w.kill(fmt.Sprint("n", i))
		}
		time.Sleep(30 * time.Second)
		if w.leader.Frozen() == "" {
			t.Fatal("5 of 6 nodes are lost, and failover is not frozen")
		}
		w.nextTerm()
		time.Sleep(30 * time.Second)
		if w.leader.Frozen() == "" {
			t.Fatal("the next term has forgotten that failover is frozen")
		}
		// Failover freezes only after more than two nodes are lost. The pods of the first two nodes
		// may therefore have moved.
		left := map[string]bool{}
		for _, p := range fleettest.Pods(w.cache.View()) {
			if p.Node() != before[p.Name] {
				left[before[p.Name]] = true
			}
		}
		if len(left) > 2 {
			t.Errorf("pods left %d nodes (%v) while frozen, want at most 2", len(left), left)
		}
		if !w.leader.Resume() {
			t.Fatal("not resumed")
		}
		time.Sleep(20 * time.Second)
		moved := 0
		for _, p := range fleettest.Pods(w.cache.View()) {
			if p.Node() != before[p.Name] {
				moved++
			}
		}
		if moved < 8 {
			t.Errorf("%d pods moved after resume, want those that fit on the last node", moved)
		}
	})
}

// After an outage, nodes rejoin the gossip. The coordinator may then choose different witnesses for
// a silent node.
func TestAReplacedWitnessDoesNotDelayAVerdict(t *testing.T) {
	// The leader draws three witnesses at random. With four nodes, it has no choice.
	lead(t, 4, func(w *world) {
		letRespond := func(witnesses ...string) {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.witnesses = witnesses
		}
		wasAsked := func(witness string) bool {
			w.mu.Lock()
			defer w.mu.Unlock()
			return w.witnessAsked[witness+" about n0"] > 0
		}
		wantVerdict := func(situation string, want spec.Verdict) {
			if n, _ := fleet.LookupNode(w.cache.View(), "n0"); n.Verdict() != want {
				w.t.Errorf("%s: the node is %s, want %s", situation, n.Verdict(), want)
			}
		}
		w.mu.Lock()
		w.dead["n0"] = w.now()
		w.guard["n0"] = failover.GuardSilent
		w.hearing = "n1"
		w.mu.Unlock()

		letRespond("n1", "n2", "n3")
		time.Sleep(3 * time.Second)
		wantVerdict("n1 reaches the node", spec.VerdictUnreachable)

		letRespond("n2", "n3", "n4")
		time.Sleep(3 * time.Second)
		wantVerdict("n1 is silent, but its last report counts", spec.VerdictUnreachable)

		// Each poll now draws either n1 or n4 as the third witness.
		w.addNode("n4")
		for range 100 {
			if !wasAsked("n4") {
				time.Sleep(failover.PollInterval)
			}
		}
		time.Sleep(2 * time.Second)
		wantVerdict("n4 has replaced n1", spec.VerdictLost)
	})
}
