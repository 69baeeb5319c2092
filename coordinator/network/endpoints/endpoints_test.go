package endpoints

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/fleet/fleettest"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/model/spec"
)

// world is a running Table on an in-memory store.
type world struct {
	t     fataler
	store *memory.Store
	cache *store.Cache
	table *Table
	stop  func()
}

type fataler interface {
	Helper()
	Fatalf(format string, args ...any)
}

func newWorld(t fataler) *world {
	w := &world{t: t, store: memory.New()}
	w.cache = store.NewCache(w.store, slog.New(slog.DiscardHandler))
	w.table = New(w.cache)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{}, 2)
	for _, run := range []func(context.Context) error{w.cache.Run, w.table.Run} {
		go func() {
			_ = run(ctx)
			done <- struct{}{}
		}()
	}
	<-w.cache.Ready()
	if err := w.table.Wait(ctx); err != nil {
		t.Fatalf("wait: %v", err)
	}
	w.stop = func() {
		cancel()
		<-done
		<-done
		_ = w.store.Close()
	}
	return w
}

func (w *world) put(k store.Key, v store.Value) int64 {
	w.t.Helper()
	rev, err := w.store.Commit(context.Background(), store.Txn{Then: []store.Write{{Key: k, Value: v}}})
	if err != nil {
		w.t.Fatalf("put %s: %v", k, err)
	}
	return rev
}

func name(n string) spec.ObjectName { return spec.ObjectName{Namespace: "default", Name: n} }

func serviceKey(n string) store.Key {
	return store.Key{Family: store.Services, Namespace: "default", Name: n}
}

// formatEndpoints formats the endpoints of a Service, and marks unready ones with "!".
func (w *world) formatEndpoints(service string) string {
	e, ok := w.table.Get(name(service))
	if !ok {
		return "none"
	}
	var all []string
	for _, x := range e.Endpoints {
		text := x.IP
		for _, p := range x.Ports {
			text += fmt.Sprintf(" %s:%d", p.Name, p.Port)
		}
		if !x.Ready {
			text = "!" + text
		}
		all = append(all, text)
	}
	return strings.Join(all, ", ")
}

func (w *world) waitForEndpoints(service, want string) {
	w.t.Helper()
	for end := time.Now().Add(10 * time.Second); w.formatEndpoints(service) != want; {
		if time.Now().After(end) {
			w.t.Fatalf("endpoints of %s are %q, want %q", service, w.formatEndpoints(service), want)
		}
		<-time.After(time.Millisecond)
	}
}

func (w *world) pod(n string, labels map[string]string, ports ...spec.Port) *spec.Pod {
	p := &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: n, UID: "uid-" + n, Labels: labels},
		Spec: &spec.PodSpec{Containers: []spec.Container{{Name: "c", Ports: ports}}}}
	w.put(store.PodKey(name(n)), p)
	return p
}

func (w *world) bind(n, node string) int64 {
	return w.put(store.BindingKey(name(n)), &spec.Binding{UID: "uid-" + n, Node: node, Class: spec.Fast})
}

func (w *world) report(n string, epoch int64, ip string, ready bool, phase spec.Phase) {
	st := spec.ConditionFalse
	if ready {
		st = spec.ConditionTrue
	}
	w.put(store.StatusKey(name(n)), &spec.ReportedStatus{UID: "uid-" + n, Epoch: epoch, Status: spec.PodStatus{
		Phase: phase, PodIP: ip, Conditions: []spec.Condition{{Type: "Ready", Status: st}},
	}})
}

func TestEndpointFollowsPodReadinessAndDeletion(t *testing.T) {
	w := newWorld(t)
	defer w.stop()
	app := map[string]string{"app": "web"}
	w.put(serviceKey("web"), &spec.Service{Meta: spec.Meta{Namespace: "default", Name: "web"}, Spec: spec.ServiceSpec{
		Selector: app, Ports: []spec.ServicePort{
			{Name: "http", Protocol: "TCP", Port: 80, Target: spec.PortRef{Name: "web"}}, {
				Name: "more", Protocol: "TCP", Port: 9, Target: spec.PortRef{Number: 99},
			},
		},
	}})
	w.put(serviceKey("all"), &spec.Service{
		Meta: spec.Meta{Namespace: "default", Name: "all"}, Spec: spec.ServiceSpec{Selector: app, PublishNotReady: true},
	})
	w.put(serviceKey("no-selector"), &spec.Service{Meta: spec.Meta{Namespace: "default", Name: "no-selector"}})
	w.waitForEndpoints("web", "")
	p := w.pod("a", app, spec.Port{Name: "web", Number: 8080, Protocol: "TCP"})
	w.pod("other", map[string]string{"app": "db"})
	w.report("other", w.bind("other", "n1"), "10.0.0.9", true, spec.PhaseRunning)
	epoch := w.bind("a", "n1")
	w.report("a", epoch, "10.0.0.1", false, spec.PhaseRunning)
	w.waitForEndpoints("web", "!10.0.0.1 http:8080 more:99")
	w.waitForEndpoints("all", "10.0.0.1")
	w.report("a", epoch, "10.0.0.1", true, spec.PhaseRunning)
	w.waitForEndpoints("web", "10.0.0.1 http:8080 more:99")
	// The node's verdict affects readiness.
	node := store.Key{Family: store.NodeStatus, Name: "n1"}
	w.put(node, &spec.NodeStatus{Verdict: spec.VerdictUnreachable, PodsNotReady: true})
	w.waitForEndpoints("web", "!10.0.0.1 http:8080 more:99")
	w.put(node, &spec.NodeStatus{Verdict: spec.VerdictReady})
	w.waitForEndpoints("web", "10.0.0.1 http:8080 more:99")
	// A terminating pod is unready even before it has stopped.
	p = p.Clone()
	p.DeleteTime = time.Now()
	w.put(store.PodKey(name("a")), p)
	w.waitForEndpoints("web", "!10.0.0.1 http:8080 more:99")
	w.waitForEndpoints("all", "10.0.0.1")
	w.report("a", epoch, "10.0.0.1", false, spec.PhaseSucceeded)
	w.waitForEndpoints("all", "")
	w.put(serviceKey("web"), nil)
	w.waitForEndpoints("web", "none")
	if got := w.formatEndpoints("no-selector"); got != "none" {
		t.Errorf("a Service without a selector has %q", got)
	}
}

func TestWatchReportsOnlyChangedServices(t *testing.T) {
	w := newWorld(t)
	defer w.stop()
	for _, n := range []string{"a", "b"} {
		w.put(serviceKey(n), &spec.Service{
			Meta: spec.Meta{Namespace: "default", Name: n}, Spec: spec.ServiceSpec{Selector: map[string]string{"app": n}},
		})
	}
	w.waitForEndpoints("b", "")
	watch := w.table.Watch(ordered.Range{})
	defer watch.Close()
	if names, _ := watch.Take(); !slices.Equal(names, []spec.ObjectName{name("a"), name("b")}) {
		t.Errorf("initial Services = %v, want a and b", names)
	}
	w.pod("p", map[string]string{"app": "b"})
	w.report("p", w.bind("p", "n1"), "10.0.0.1", true, spec.PhaseRunning)
	w.waitForEndpoints("b", "10.0.0.1")
	<-watch.C()
	if names, revision := watch.Take(); !slices.Equal(names, []spec.ObjectName{name("b")}) || revision == 0 {
		t.Errorf("changed Services = %v at revision %d, want b", names, revision)
	}
	if names, _ := watch.Take(); len(names) != 0 {
		t.Errorf("%v reported twice", names)
	}
}

func TestIncrementalTableMatchesReference(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t)
		defer w.stop()
		epochs := map[string]int64{}
		app := rapid.SampledFrom([]string{"x", "y"})
		for range rapid.IntRange(1, 30).Draw(t, "changes") {
			n := rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "name")
			switch rapid.IntRange(0, 8).Draw(t, "what") {
			case 0:
				w.put(serviceKey(n), &spec.Service{Meta: spec.Meta{Namespace: "default", Name: n}, Spec: spec.ServiceSpec{
					Selector: map[string]string{"app": app.Draw(t, "selects")}, PublishNotReady: rapid.Bool().Draw(t, "publishes"),
				}})
			case 1:
				w.put(serviceKey(n), nil)
			case 2, 3:
				p := w.pod(n, map[string]string{"app": app.Draw(t, "app")})
				if rapid.Bool().Draw(t, "deleting") {
					p = p.Clone()
					p.DeleteTime = time.Unix(1, 0)
					w.put(store.PodKey(name(n)), p)
				}
			case 4:
				w.put(store.PodKey(name(n)), nil)
			case 5:
				epochs[n] = w.bind(n, rapid.SampledFrom([]string{"n1", "n2"}).Draw(t, "node"))
			case 6, 7:
				w.report(n, epochs[n], "10.0.0."+n, rapid.Bool().Draw(t, "ready"),
					rapid.SampledFrom([]spec.Phase{spec.PhaseRunning, spec.PhaseFailed}).Draw(t, "phase"))
			case 8:
				w.put(store.Key{Family: store.NodeStatus, Name: rapid.SampledFrom([]string{"n1", "n2"}).Draw(t, "of")}, &spec.NodeStatus{
					PodsNotReady: rapid.Bool().Draw(t, "unreachable"),
				})
			}
		}
		last := w.put(store.Key{Family: store.Config, Name: "end"}, &spec.Blob{})
		if err := w.cache.Wait(context.Background(), last); err != nil {
			t.Fatal(err)
		}
		for _, n := range []string{"a", "b", "c"} {
			w.waitForEndpoints(n, naive(w.cache.View(), n))
		}
	})
}

// naive computes endpoints from scratch: all selected pods that are bound, have an address and have
// not finished.
func naive(v *store.View, service string) string {
	s, _, ok := store.Get[*spec.Service](v, serviceKey(service))
	if !ok {
		return "none"
	}
	found := map[string]bool{}
	for _, p := range fleettest.Pods(v) {
		st := fleet.PodStatus(v, &p)
		if p.Labels["app"] == s.Spec.Selector["app"] && p.Binding != nil && st.PodIP != "" && !st.Phase.Final() {
			found[st.PodIP] = s.Spec.PublishNotReady || st.Ready() && !p.Deleting()
		}
	}
	var all []string
	for _, ip := range slices.Sorted(maps.Keys(found)) {
		if found[ip] {
			all = append(all, ip)
		} else {
			all = append(all, "!"+ip)
		}
	}
	return strings.Join(all, ", ")
}

// checkRoutes waits until the table has reached the given revision. It then checks the addresses to
// which nodes would route the Service "web".
func (w *world) checkRoutes(revision int64, want ...string) {
	w.t.Helper()
	for at := int64(0); at < revision; <-time.After(time.Millisecond) {
		_, at = w.table.Scan(ordered.Range{}, nil)
	}
	var got []string
	for _, e := range w.table.Route(name("web")).Endpoints {
		got = append(got, e.IP)
	}
	if !slices.Equal(got, want) {
		w.t.Fatalf("routed to %v, want %v", got, want)
	}
}

func TestPodsOfUnreachableNodesAreTheLastResort(t *testing.T) {
	w, labels := newWorld(t), map[string]string{"app": "web"}
	defer w.stop()
	w.put(serviceKey("web"), &spec.Service{Meta: spec.Meta{Namespace: "default", Name: "web"}, Spec: spec.ServiceSpec{Selector: labels}})
	for _, n := range []string{"1", "2"} {
		w.pod(n, labels)
		w.report(n, w.bind(n, n), "10.0.0."+n, true, spec.PhaseRunning)
	}
	judge := func(node string, v spec.Verdict, reason spec.UnreachableReason) int64 {
		status := &spec.NodeStatus{Verdict: v, UnreachableReason: reason, PodsNotReady: v == spec.VerdictLost}
		return w.put(store.Key{Family: store.NodeStatus, Name: node}, status)
	}
	w.checkRoutes(judge("1", spec.VerdictUnreachable, spec.SessionDown), "10.0.0.1", "10.0.0.2")
	w.checkRoutes(judge("1", spec.VerdictUnreachable, spec.RenewalsLate), "10.0.0.2")
	if n := w.table.Route(name("web")).Unreachable; n != 1 {
		t.Errorf("%d unreachable, want 1", n)
	}
	w.checkRoutes(judge("2", spec.VerdictUnreachable, spec.RenewalsLate), "10.0.0.1", "10.0.0.2")
	w.checkRoutes(judge("2", spec.VerdictLost, ""), "10.0.0.1")
}

func TestWrittenEndpointsCountOnlyWithoutASelector(t *testing.T) {
	w, meta := newWorld(t), spec.Meta{Namespace: "default", Name: "web"}
	defer w.stop()
	key := store.Key{Family: store.Endpoints, Namespace: "default", Name: "web"}
	w.put(key, &spec.Endpoints{Meta: meta, Endpoints: []spec.Endpoint{{IP: "192.0.2.1", Ready: true}, {IP: "192.0.2.2"}}})
	w.waitForEndpoints("web", "192.0.2.1, !192.0.2.2")
	w.checkRoutes(w.put(serviceKey("web"), &spec.Service{Meta: meta, Spec: spec.ServiceSpec{Selector: map[string]string{"a": "b"}}}))
	w.checkRoutes(w.put(serviceKey("web"), &spec.Service{Meta: meta}), "192.0.2.1")
	w.checkRoutes(w.put(key, nil))
}

func TestServiceWithACheckRoutesToItsPassingTargets(t *testing.T) {
	w := newWorld(t)
	defer w.stop()
	first, second := netip.MustParseAddr("10.0.0.9"), netip.MustParseAddr("10.0.0.10")
	db, check := spec.ObjectName{Namespace: "default", Name: "db"}, spec.ObjectName{Namespace: "default", Name: "primary"}
	serving := map[spec.ObjectName]map[netip.Addr]bool{check: {first: true, second: false}}
	for _, forbidden := range []string{"127.0.0.1", "169.254.169.254", "100.100.100.200", "0.0.0.0"} {
		serving[check][netip.MustParseAddr(forbidden)] = true
	}
	w.table.mu.Lock()
	w.table.Serving = func(name spec.ObjectName) map[netip.Addr]bool { return serving[name] }
	w.table.mu.Unlock()
	watch := w.table.Watch(ordered.Range{})
	defer watch.Close()
	want := func(want string) {
		t.Helper()
		<-watch.C()
		got := ""
		for _, e := range w.table.Route(db).Endpoints {
			got += fmt.Sprint(e.IP, ":", e.Ports[0].Port)
		}
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	key := store.Key{Family: store.Services, Namespace: "default", Name: "db"}
	service := spec.Service{Meta: spec.Meta{Namespace: "default", Name: "db"}}
	service.Spec.Ports = []spec.ServicePort{{Protocol: "TCP", Port: 5432, Target: spec.PortRef{Number: 6432}}}
	annotated := service
	annotated.Annotations = map[string]string{spec.AnnotationCheck: "primary"}
	w.put(key, &annotated)
	want("10.0.0.9:6432")
	serving[check] = map[netip.Addr]bool{first: false, second: true}
	w.table.ChecksChanged(map[spec.ObjectName]bool{check: true})
	want("10.0.0.10:6432")
	w.put(key, &service)
	want("")
	w.table.ChecksChanged(map[spec.ObjectName]bool{check: true})
	if len(w.table.Route(db).Endpoints) > 0 {
		t.Error("the Service follows the check without the annotation")
	}
}

func TestTerminatingPodIsRoutedSeparatelyWhileItServes(t *testing.T) {
	for reason, terminate := range map[string]func(w *world, p *spec.Pod, epoch int64) int64{
		"deleted": func(w *world, p *spec.Pod, _ int64) int64 {
			p.DeleteTime = time.Now()
			return w.put(store.PodKey(p.Key()), p)
		},
		"moved": func(w *world, p *spec.Pod, epoch int64) int64 {
			return w.put(store.StopKey(p.Key()), &spec.Stop{Epoch: epoch})
		},
	} {
		t.Run(reason, func(t *testing.T) {
			w, labels := newWorld(t), map[string]string{"app": "web"}
			defer w.stop()
			service := func(s spec.ServiceSpec) int64 {
				s.Selector = labels
				return w.put(serviceKey("web"), &spec.Service{Meta: spec.Meta{Namespace: "default", Name: "web"}, Spec: s})
			}
			node := func(name string, s spec.NodeStatus) int64 {
				return w.put(store.Key{Family: store.NodeStatus, Name: name}, &s)
			}
			check := func(when string, revision int64, terminating int, ready ...string) {
				t.Helper()
				w.checkRoutes(revision, ready...)
				if got := w.table.Route(name("web")).Terminating; len(got) != terminating {
					t.Errorf("%s: terminating endpoints = %v, want %d", when, got, terminating)
				}
			}
			silent := spec.NodeStatus{Verdict: spec.VerdictUnreachable, UnreachableReason: spec.RenewalsLate}
			service(spec.ServiceSpec{ClusterIP: "10.96.0.1"})
			p, epoch := w.pod("old", labels), w.bind("old", "n1")
			w.report("old", epoch, "10.0.0.1", true, spec.PhaseRunning)
			check("it terminates", terminate(w, p.Clone(), epoch), 1)
			w.waitForEndpoints("web", "!10.0.0.1")
			check("headless", service(spec.ServiceSpec{ClusterIP: spec.ClusterIPNone}), 0)
			check("all are published", service(spec.ServiceSpec{ClusterIP: "10.96.0.1", PublishNotReady: true}), 0, "10.0.0.1")
			service(spec.ServiceSpec{ClusterIP: "10.96.0.1"})
			check("its node is silent", node("n1", silent), 0)
			check("its node is lost", node("n1", spec.NodeStatus{Verdict: spec.VerdictLost, PodsNotReady: true, Frozen: true}), 0)
			w.pod("new", labels)
			w.report("new", w.bind("new", "n2"), "10.0.0.2", true, spec.PhaseRunning)
			check("another pod is ready", node("n1", spec.NodeStatus{}), 1, "10.0.0.2")
			check("the other pod's node is silent", node("n2", silent), 1)
			w.report("old", epoch, "10.0.0.1", false, spec.PhaseRunning)
			check("its probe fails", node("n2", silent), 0, "10.0.0.2")
		})
	}
}
