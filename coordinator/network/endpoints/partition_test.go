package endpoints

import (
	"slices"
	"testing"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// newPartitionWorld returns the Service "web" with the ready pods "1" and "2", each on the node of
// its name. It also returns their epochs.
func newPartitionWorld(t *testing.T, s spec.ServiceSpec) (*world, map[string]int64) {
	w := newWorld(t)
	t.Cleanup(w.stop)
	s.Selector = map[string]string{"app": "web"}
	w.put(serviceKey("web"), &spec.Service{Meta: spec.Meta{Namespace: "default", Name: "web"}, Spec: s})
	epochs := map[string]int64{}
	for _, n := range []string{"1", "2"} {
		w.pod(n, s.Selector)
		epochs[n] = w.bind(n, n)
		w.report(n, epochs[n], "10.0.0."+n, true, spec.PhaseRunning)
	}
	return w, epochs
}

// judge stores a verdict. Only node "1" is cut off from the others.
func (w *world) judge(node string, verdict spec.Verdict) int64 {
	status := &spec.NodeStatus{Verdict: verdict, PodsNotReady: verdict != spec.VerdictReady}
	if node == "1" {
		status.Partition = "no witness reaches it"
	}
	return w.put(store.Key{Family: store.NodeStatus, Name: node}, status)
}

func TestPartitionNeverRemovesTheLastEndpoint(t *testing.T) {
	w, _ := newPartitionWorld(t, spec.ServiceSpec{})
	w.checkRoutes(w.judge("1", spec.VerdictPartitioned), "10.0.0.2")
	w.waitForEndpoints("web", "!10.0.0.1, 10.0.0.2")
	if n := w.table.Route(name("web")).Unreachable; n != 1 {
		t.Errorf("%d unreachable, want 1, so that the nodes drop the pod's connections", n)
	}
	if w.table.HasSubstitute(name("2")) {
		t.Error("the pod on the Partitioned node counts as a substitute")
	}
	w.checkRoutes(w.judge("2", spec.VerdictLost), "10.0.0.1")
	for _, verdict := range []spec.Verdict{spec.VerdictUnreachable, spec.VerdictAgentDown, spec.VerdictPartitioned} {
		w.checkRoutes(w.judge("1", verdict), "10.0.0.1")
		w.waitForEndpoints("web", "10.0.0.1, !10.0.0.2")
	}
	w.checkRoutes(w.judge("2", spec.VerdictUnreachable), "10.0.0.1", "10.0.0.2")
	w.checkRoutes(w.judge("1", spec.VerdictLost), "10.0.0.2")
}

func TestTerminatingPodOnAPartitionedNodeServesOnlyAsTheLastOne(t *testing.T) {
	w, epochs := newPartitionWorld(t, spec.ServiceSpec{})
	stop := func(pod string) int64 { return w.put(store.StopKey(name(pod)), &spec.Stop{Epoch: epochs[pod]}) }
	wantOnlyTerminating := func(revision int64, ip string) {
		t.Helper()
		w.checkRoutes(revision)
		if got := w.table.Route(name("web")).Terminating; len(got) != 1 || got[0].IP != ip {
			t.Errorf("terminating endpoints = %v, want %s", got, ip)
		}
	}
	w.judge("1", spec.VerdictPartitioned)
	wantOnlyTerminating(stop("2"), "10.0.0.2")
	wantOnlyTerminating(stop("1"), "10.0.0.2")
	wantOnlyTerminating(w.judge("2", spec.VerdictLost), "10.0.0.1")
}

func TestPodOnAPartitionedNodeStaysInAServiceWithOnlyLocalTraffic(t *testing.T) {
	const local = spec.TrafficLocal
	both := []string{"10.0.0.1", "10.0.0.2"}
	for title, tt := range map[string]struct {
		service spec.ServiceSpec
		want    []string
	}{
		"internal":           {spec.ServiceSpec{InternalPolicy: local}, both},
		"both policies":      {spec.ServiceSpec{Type: spec.ServiceNodePort, InternalPolicy: local, ExternalPolicy: local}, both},
		"open node ports":    {spec.ServiceSpec{Type: spec.ServiceNodePort, InternalPolicy: local}, both[1:]},
		"open cluster IP":    {spec.ServiceSpec{Type: spec.ServiceNodePort, ExternalPolicy: local}, both[1:]},
		"headless":           {spec.ServiceSpec{ClusterIP: spec.ClusterIPNone, InternalPolicy: local}, both[1:]},
		"publishes all pods": {spec.ServiceSpec{PublishNotReady: true}, both},
	} {
		t.Run(title, func(t *testing.T) {
			w, _ := newPartitionWorld(t, tt.service)
			w.checkRoutes(w.judge("1", spec.VerdictPartitioned), tt.want...)
		})
	}
}

// checkIsolatedRoute compares the endpoints of the node's own route. Without addresses, the node
// must use the common route.
func (w *world) checkIsolatedRoute(node string, want ...string) {
	w.t.Helper()
	var got []string
	route := w.table.IsolatedRoute(name("web"), node)
	if route != nil {
		for _, e := range route.Endpoints {
			got = append(got, e.IP)
		}
	}
	if !slices.Equal(got, want) || (route == nil) != (want == nil) {
		w.t.Fatalf("node %s has the route %+v, want the endpoints %v", node, route, want)
	}
}

func TestPartitionedNodeUsesItsOwnPodsWhileTheyAreReady(t *testing.T) {
	w, epochs := newPartitionWorld(t, spec.ServiceSpec{})
	w.checkRoutes(w.judge("1", spec.VerdictPartitioned), "10.0.0.2")
	w.checkIsolatedRoute("1", "10.0.0.1")
	w.checkIsolatedRoute("2")
	w.checkRoutes(w.judge("1", spec.VerdictLost), "10.0.0.2")
	w.checkIsolatedRoute("1")
	w.judge("1", spec.VerdictPartitioned)
	w.checkRoutes(w.put(store.StopKey(name("1")), &spec.Stop{Epoch: epochs["1"]}), "10.0.0.2")
	w.checkIsolatedRoute("1")
}

func TestPartitionedNodeKeepsTheEndpointsThatItsPodsCannotReplace(t *testing.T) {
	port := spec.ServicePort{Port: 80}
	port.Target.Name = "missing"
	for title, service := range map[string]spec.ServiceSpec{
		"headless":       {ClusterIP: spec.ClusterIPNone},
		"a missing port": {Ports: []spec.ServicePort{port}},
	} {
		t.Run(title, func(t *testing.T) {
			w, _ := newPartitionWorld(t, service)
			w.checkRoutes(w.judge("1", spec.VerdictPartitioned), "10.0.0.2")
			w.checkIsolatedRoute("1", "10.0.0.1", "10.0.0.2")
		})
	}
}
