package restarts

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/restarts/restartlimit"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/model/spec"
)

// world is a test fixture that runs a Table on an in-memory store. Its simulated agents restart a
// pod only if the Table allows it.
type world struct {
	t     *testing.T
	store *memory.Store
	cache *store.Cache
	table *Table
	start time.Time
	stop  func()
	pods  map[string]*agent

	mu      sync.Mutex
	events  []string
	woken   []string
	changed int
}

// agent is the agent's state for one pod.
type agent struct {
	name     string
	failing  bool
	report   spec.RestartReport
	last     time.Time
	restarts int
}

func (w *world) Record(ref spec.ObjectRef, kind, reason, message string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.events = append(w.events, fmt.Sprintf("%s %s/%s %s: %s", kind, ref.Kind, ref.Name, reason, message))
}

func (w *world) put(k store.Key, v store.Value) int64 {
	w.t.Helper()
	rev, err := w.store.Commit(w.t.Context(), store.Txn{Then: []store.Write{{Key: k, Value: v}}})
	if err != nil {
		w.t.Fatal(err)
	}
	w.pause()
	return rev
}

// pause waits until the table has processed all reports.
func (w *world) pause() {
	w.t.Helper()
	time.Sleep(minPause)
	synctest.Wait()
}

var siteKey = store.Key{Family: store.Deployments, Namespace: "default", Name: "site"}

func (w *world) deployment(replicas int32, annotation string) {
	d := &spec.Deployment{Meta: spec.Meta{Namespace: "default", Name: "site", UID: "d"}, Spec: spec.DeploymentSpec{Replicas: replicas}}
	if annotation != "" {
		d.Annotations = map[string]string{spec.AnnotationRestartLimit: annotation}
	}
	w.put(siteKey, d)
}

// bind creates a pod of the Deployment on a new node.
func (w *world) bind(name string) {
	p := &spec.Pod{
		Meta: spec.Meta{Namespace: "default", Name: name, UID: "uid-" + name, Owner: &spec.OwnerRef{Kind: "Deployment", Name: "site", UID: "d"}},
		Spec: &spec.PodSpec{},
	}
	w.put(store.PodKey(p.Key()), p)
	epoch := w.put(store.BindingKey(p.Key()), &spec.Binding{UID: p.UID, Node: "node-" + name, Class: spec.Fast})
	w.pods[name] = &agent{name: name, report: spec.RestartReport{UID: p.UID, Epoch: epoch}}
}

func (w *world) permit(name string) (spec.RestartPermit, bool) {
	w.t.Helper()
	v := w.cache.View()
	p, ok := fleet.LookupPod(v, spec.ObjectName{Namespace: "default", Name: name})
	if !ok {
		w.t.Fatalf("no pod %s", name)
	}
	return w.table.Permit(v, &p)
}

// decision returns the limiter's last decision for the Deployment.
func (w *world) decision() restartlimit.Decision {
	w.table.mu.Lock()
	defer w.table.mu.Unlock()
	return w.table.owners["d"].last
}

func (w *world) names() []string {
	var names []string
	for name := range w.pods {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// settle lets the simulated agents exchange messages with the restart limiter. It runs enough
// rounds to reach a stable state.
func (w *world) settle() {
	w.t.Helper()
	for range 20 {
		for _, name := range w.names() {
			a := w.pods[name]
			g, _ := w.permit(name)
			a.report.Allowed, a.report.Version = g.Allowed, g.Version
			if a.failing && g.Allowed {
				a.failing = false
				a.report.Restarted = true
				a.report.Live = false
				a.last = time.Now()
				a.restarts++
			}
			a.report.Deferred = a.failing
			report := a.report
			if report.Restarted {
				report.Ago = time.Since(a.last)
			}
			w.table.Observe("node-"+name, []spec.RestartReport{report})
		}
		w.pause()
	}
}

func (w *world) restarted() (n int) {
	for _, a := range w.pods {
		if a.restarts > 0 {
			n++
		}
	}
	return n
}

// run starts a new Table, as after a coordinator restart.
func (w *world) run() {
	if w.stop != nil {
		w.stop()
	}
	w.table = New(Config{
		Cache: w.cache, Events: w, Log: slog.New(slog.DiscardHandler), Now: func() time.Duration { return time.Since(w.start) + time.Second },
		Wake: func(nodes []string) {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.woken = append(w.woken, nodes...)
		},
		Changed: func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.changed++
		},
	})
	ctx, cancel := context.WithCancel(w.t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = w.table.Run(ctx)
	}()
	w.stop = func() {
		cancel()
		<-done
	}
	synctest.Wait()
}

func bubble(t *testing.T, f func(w *world)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &world{t: t, store: memory.New(), start: time.Now(), pods: map[string]*agent{}}
		defer w.store.Close()
		w.cache = store.NewCache(w.store, slog.New(slog.DiscardHandler))
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			_ = w.cache.Run(ctx)
		}()
		synctest.Wait()
		w.run()
		f(w)
		w.stop()
		cancel()
		<-done
	})
}

// outage makes the pods fail one after another, and lets the agents report after each failure.
func (w *world) outage() {
	for _, name := range w.names() {
		w.pods[name].failing = true
		w.settle()
	}
}

func TestPermitsAreGrantedInAdvance(t *testing.T) {
	bubble(t, func(w *world) {
		w.deployment(4, "")
		for _, name := range []string{"a", "b", "c", "d"} {
			w.bind(name)
		}
		allowed := 0
		for _, name := range w.names() {
			g, on := w.permit(name)
			if !on || g.ReleaseAfter != 10*time.Minute || g.Limiting {
				t.Errorf("pod %s: %+v, %v", name, g, on)
			}
			if g.Allowed {
				allowed++
				if !slices.Contains(w.woken, "node-"+name) {
					t.Errorf("the session for pod %s was not woken", name)
				}
			}
		}
		if allowed != 2 {
			t.Errorf("%d of 4 are allowed, want 2", allowed)
		}
	})
}

func TestSmallOrOptedOutDeploymentsAndBarePodsAreNotLimited(t *testing.T) {
	bubble(t, func(w *world) {
		w.deployment(2, "")
		w.bind("a")
		if _, on := w.permit("a"); on {
			t.Error("a Deployment of two pods is limited")
		}
		w.deployment(3, "off")
		if _, on := w.permit("a"); on {
			t.Error("the annotation does not disable the limiter")
		}
		w.deployment(3, "")
		if _, on := w.permit("a"); !on {
			t.Error("a Deployment of three pods is not limited")
		}
		bare := &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "bare", UID: "uid-bare"}, Spec: &spec.PodSpec{}}
		w.put(store.PodKey(bare.Key()), bare)
		w.put(store.BindingKey(bare.Key()), &spec.Binding{UID: bare.UID, Node: "n", Class: spec.Fast})
		if _, on := w.permit("bare"); on {
			t.Error("a bare pod is limited")
		}
	})
}

func TestAgentsAreNotifiedWhenLimiterIsDisabled(t *testing.T) {
	bubble(t, func(w *world) {
		w.deployment(4, "")
		for _, name := range []string{"a", "b", "c", "d"} {
			w.bind(name)
		}
		w.mu.Lock()
		w.woken = nil
		w.mu.Unlock()
		w.deployment(4, "off")
		w.mu.Lock()
		defer w.mu.Unlock()
		slices.Sort(w.woken)
		if !slices.Equal(w.woken, []string{"node-a", "node-b", "node-c", "node-d"}) {
			t.Errorf("woken: %q", w.woken)
		}
	})
}

func TestOutageAndRecoveryAreEachReportedOnce(t *testing.T) {
	bubble(t, func(w *world) {
		w.deployment(4, "")
		for _, name := range []string{"a", "b", "c", "d"} {
			w.bind(name)
		}
		w.settle()
		w.outage()
		time.Sleep(2 * time.Minute)
		w.settle()
		s := w.decision()
		if deployments, pods := w.table.Deferred(); !s.Limiting || w.restarted() != 2 || deployments != 1 || pods != 2 {
			t.Fatalf("%+v, %d restarted, %d Deployments and %d pods deferred", s, w.restarted(), deployments, pods)
		}
		for _, a := range w.pods {
			a.failing, a.report.Live = false, true
		}
		w.settle()
		if why, known := w.table.DeferralReason("d"); why != "" || !known {
			t.Errorf("afterwards: %q, known %v", why, known)
		}
		// The Changed callback runs three times: after startup, when the restart limiter begins to
		// defer restarts, and when it stops deferring them.
		if s := w.decision(); s.Limiting || w.restarted() != 2 || w.changed != 3 {
			t.Errorf("afterwards %+v, %d restarted, %d changes", s, w.restarted(), w.changed)
		}
		if len(w.events) != 2 ||
			!strings.HasPrefix(w.events[0], "Warning Deployment/site RestartsDeferred: More than 50% of the pods fail liveness within 1m0s") ||
			!strings.HasPrefix(w.events[1], "Normal Deployment/site RestartsReleased: ") {
			t.Errorf("said %q", w.events)
		}
	})
}

func TestDeferredRestartsAreReleasedSinglyAfterTimeoutOrResume(t *testing.T) {
	for name, resumed := range map[string]bool{"after the timeout": false, "resumed": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(w *world) {
				w.deployment(4, "release-after=5m")
				for _, name := range []string{"a", "b", "c", "d"} {
					w.bind(name)
				}
				w.settle()
				if w.table.Resume("d") || w.table.Resume("none") {
					t.Error("Resume succeeded without deferred restarts")
				}
				w.outage()
				wait := 5 * time.Minute
				if resumed {
					if !w.table.Resume("d") {
						t.Fatal("not resumed")
					}
					wait = 0
				} else {
					time.Sleep(5*time.Minute - 5*time.Second)
					w.settle()
					if w.restarted() != 2 {
						t.Fatalf("%d restarted before the timeout, want 2", w.restarted())
					}
				}
				time.Sleep(wait + 5*time.Second)
				w.settle()
				if w.restarted() != 3 {
					t.Fatalf("%d restarted, want one more", w.restarted())
				}
				time.Sleep(time.Minute)
				w.settle()
				if w.restarted() != 4 {
					t.Errorf("%d restarted, want all", w.restarted())
				}
			})
		})
	}
}

func TestRestartedCoordinatorRebuildsStateFromAgents(t *testing.T) {
	bubble(t, func(w *world) {
		w.deployment(4, "")
		for _, name := range []string{"a", "b", "c", "d"} {
			w.bind(name)
		}
		w.settle()
		w.outage()
		if why, known := w.table.DeferralReason("d"); why == "" || !known {
			t.Errorf("deferred: %q, known %v", why, known)
		}
		w.run()
		if why, known := w.table.DeferralReason("d"); why != "" || known {
			t.Errorf("before any agent has reported: %q, known %v", why, known)
		}
		if w.table.Resume("d") {
			t.Error("restarts are deferred before any agent has reported")
		}
		for range 3 {
			w.settle()
			time.Sleep(50 * time.Second)
		}
		s := w.decision()
		if w.restarted() != 2 || !s.Limiting || s.Failing != 4 {
			t.Errorf("%d restarted, %+v; want 2, and the others deferred", w.restarted(), s)
		}
	})
}

func TestReportsFromOtherNodesAreIgnored(t *testing.T) {
	bubble(t, func(w *world) {
		w.deployment(3, "")
		w.bind("a")
		deferred := w.pods["a"].report
		deferred.Deferred = true
		w.table.Observe("elsewhere", []spec.RestartReport{deferred})
		deferred.Epoch++
		w.table.Observe("node-a", []spec.RestartReport{deferred, {UID: "none", Epoch: 1}})
		if s := w.decision(); s.Deferred != 0 {
			t.Errorf("%+v, want nothing deferred", s)
		}
	})
}

func TestReportBeforePodIsIndexedIsNotLost(t *testing.T) {
	for name, indexed := range map[string]bool{"before indexing": false, "before the first decision": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(w *world) {
				w.deployment(3, "")
				w.stop() // stop the background updates of w.table, so that the test controls each step
				w.bind("a")
				v := w.cache.View()
				if indexed {
					w.table.fill(v)
				}
				report := w.pods["a"].report
				report.Deferred = true
				w.table.Observe("node-a", []spec.RestartReport{report})
				w.table.pass()
				if s := w.decision(); s.Deferred != 1 {
					t.Errorf("%+v, want it deferred", s)
				}
			})
		})
	}
}

func TestNothingIsLeftOfADeploymentThatIsGone(t *testing.T) {
	bubble(t, func(w *world) {
		w.deployment(3, "")
		w.bind("a")
		w.put(siteKey, nil)
		if _, on := w.permit("a"); on {
			t.Error("the pod of a deleted Deployment is still limited")
		}
		w.put(store.PodKey(spec.ObjectName{Namespace: "default", Name: "a"}), nil)
		w.table.mu.Lock()
		defer w.table.mu.Unlock()
		if len(w.table.owners) != 0 || len(w.table.byPod) != 0 || len(w.table.byUID) != 0 {
			t.Errorf("left: %v, %v, %v", w.table.owners, w.table.byPod, w.table.byUID)
		}
	})
}
