package metrics

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/telemetry/collectortest"
)

var (
	ready    = &spec.PodStatus{Phase: spec.PhaseRunning, Conditions: []spec.Condition{{Type: spec.ConditionReady, Status: spec.ConditionTrue}}}
	backOff  = []spec.ContainerStatus{{Restarts: 3, State: spec.ContainerState{Waiting: &spec.Waiting{Reason: "CrashLoopBackOff"}}}}
	crashing = &spec.PodStatus{Phase: spec.PhaseRunning, Containers: backOff}
)

type cluster struct {
	testing.TB
	store store.Store
}

func newCluster(t testing.TB) cluster {
	s := memory.New()
	t.Cleanup(func() { _ = s.Close() })
	return cluster{t, s}
}

func (c cluster) put(family store.Family, namespace, name string, v store.Value) int64 {
	key := store.Key{Family: family, Namespace: namespace, Name: name}
	revision, err := c.store.Commit(c.Context(), store.Txn{Then: []store.Write{{Key: key, Value: v}}})
	if err != nil {
		c.Fatal(err)
	}
	return revision
}

func (c cluster) addNode(name string, verdict spec.Verdict) {
	c.put(store.NodeInfo, "", name, &spec.NodeInfo{MaxPods: 110, Allocatable: spec.ResourceList{MilliCPU: 8000, MemoryBytes: 32 << 30}})
	c.put(store.NodeStatus, "", name, &spec.NodeStatus{Verdict: verdict, PodsNotReady: verdict == spec.VerdictLost})
}

// addPod adds a pod that requests a quarter of a core. node may be empty, and status may be nil.
func (c cluster) addPod(name, node string, status *spec.PodStatus) {
	p := &spec.Pod{Meta: spec.Meta{Namespace: "shop", Name: name, UID: name}, Spec: &spec.PodSpec{Containers: make([]spec.Container, 1)}}
	p.Spec.Containers[0].Resources.Requests = spec.ResourceList{MilliCPU: 250, MemoryBytes: 256 << 20}
	c.put(store.Pods, "shop", name, p)
	if node == "" {
		return
	}
	epoch := c.put(store.Bindings, "shop", name, &spec.Binding{UID: name, Node: node, Cause: "move-" + name})
	if status != nil {
		c.put(store.PodStatuses, "shop", name, &spec.ReportedStatus{UID: name, Epoch: epoch, Status: *status})
	}
}

func (c cluster) addDeployment(name string, desired, available int32) {
	meta := spec.Meta{Namespace: "shop", Name: name}
	c.put(store.Deployments, "shop", name, &spec.Deployment{Meta: meta, Spec: spec.DeploymentSpec{Replicas: desired}})
	c.put(store.DeployState, "shop", name, &spec.DeploymentStatus{Available: available})
}

func (c cluster) handler() http.Handler {
	log := slog.New(slog.DiscardHandler)
	cache := store.NewCache(c.store, log)
	var wg sync.WaitGroup
	wg.Go(func() { _ = cache.Run(c.Context()) })
	c.Cleanup(wg.Wait)
	<-cache.Ready()
	m, err := telemetry.NewMetrics("coordinator", "c1", "1", log)
	if err := cmp.Or(err, Register(m, fleet.NewSharedIndex(cache), func() bool { return true })); err != nil {
		c.Fatal(err)
	}
	return m.Handler()
}

// expect scrapes the metrics and checks how often each text occurs.
func (c cluster) expect(counts map[string]int) {
	c.Helper()
	w := httptest.NewRecorder()
	c.handler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	for text, want := range counts {
		if got := strings.Count(w.Body.String(), text); got != want {
			c.Errorf("%s occurs %d times, want %d", text, got, want)
		}
	}
}

func TestMetricsDistinguishBrokenPods(t *testing.T) {
	c := newCluster(t)
	c.addNode("n1", spec.VerdictReady)
	c.addNode("n2", spec.VerdictLost)
	c.addNode("cordoned", spec.VerdictReady)
	c.put(store.Nodes, "", "cordoned", &spec.Node{Unschedulable: true})
	c.addPod("good", "n1", ready)
	c.addPod("crash", "n1", crashing)
	c.addPod("init", "n1", &spec.PodStatus{Phase: spec.PhasePending, InitContainers: backOff})
	c.addPod("unready", "n1", &spec.PodStatus{Phase: spec.PhaseRunning})
	c.addPod("done", "n1", &spec.PodStatus{Phase: spec.PhaseSucceeded})
	c.addPod("moved", "n1", nil)
	c.put(store.Failovers, "", "move-moved", &spec.Failover{Phases: spec.FailoverPhases{Ready: -1}})
	c.addPod("lost", "n2", ready)
	c.addPod("unbound", "", nil)
	c.addDeployment("web", 3, 2)
	c.expect(map[string]int{
		`muster_pods{phase="Running"} 4`: 1, `muster_pods_by_state{state="Ready"} 1`: 1, `muster_pods_by_state{state="Failed"} 0`: 1,
		`pod="good"`: 0, `pod="done"`: 0, `pod="crash",state="CrashLooping"`: 1, `pod="init",state="CrashLooping"`: 1,
		`pod="unready",state="NotReady"`: 1, `pod="moved",state="Starting"`: 1, `pod="lost",state="Unreachable"`: 1,
		`pod="unbound",state="Unschedulable"`: 1, `muster_pod_restarts_total{namespace="shop",pod="init"} 3`: 1,
		`muster_node_requested{node="n1",resource="cpu"} 1.25`: 1, `muster_node_allocatable{node="n1",resource="cpu"} 8`: 1,
		`muster_free_capacity{resource="cpu"} 6.75`: 1, `muster_free_capacity{resource="pods"} 105`: 1,
		`muster_failovers_in_progress{stage="waiting"} 1`: 1, `muster_failovers_in_progress{stage="starting"} 1`: 1,
		`desired{deployment="web",namespace="shop"} 3`: 1, `available{deployment="web",namespace="shop"} 2`: 1,
	})
}

func TestMetricsShowBlockedNodesAndCountPartitionedOnes(t *testing.T) {
	c := newCluster(t)
	c.addNode("open", spec.VerdictReady)
	c.addNode("blocked", spec.VerdictReady)
	paths := &spec.NodePaths{Blocked: []spec.BlockedNodePath{{Path: spec.PathGuard, Direction: spec.FromNodes, Outcome: spec.PathSilent}}}
	c.put(store.NodeStatus, "", "blocked", &spec.NodeStatus{Verdict: spec.VerdictReady, Paths: paths})
	c.expect(map[string]int{
		`muster_node_network_blocked{node="open"} 0`: 1, `muster_node_network_blocked{node="blocked"} 1`: 1,
		`muster_nodes{verdict="Partitioned"} 0`: 1,
	})
}

func TestAJobCountsAsFailedBeforeItsPodsHaveStopped(t *testing.T) {
	c := newCluster(t)
	c.put(store.Jobs, "shop", "backup", &spec.Job{Meta: spec.Meta{Namespace: "shop", Name: "backup"}})
	c.put(store.JobState, "shop", "backup", &spec.JobStatus{Conditions: []spec.Condition{
		{Type: spec.JobFailureTarget, Status: spec.ConditionTrue, TransitionTime: time.Now()},
	}})
	c.expect(map[string]int{`muster_job_failed{job_name="backup",namespace="shop"} 1`: 1})
}

func TestMetricsShowErroredProbesAndStuckRollouts(t *testing.T) {
	c := newCluster(t)
	c.addNode("n1", spec.VerdictReady)
	for name, status := range map[string]spec.ConditionStatus{"broken": spec.ConditionTrue, "repaired": spec.ConditionFalse} {
		conditions := []spec.Condition{ready.Conditions[0], {Type: spec.ConditionProbeErrored, Status: status}}
		c.addPod(name, "n1", &spec.PodStatus{Phase: spec.PhaseRunning, Conditions: conditions})
	}
	c.addDeployment("cart", 3, 3)
	c.addDeployment("web", 3, 3)
	c.put(store.DeployState, "shop", "web", &spec.DeploymentStatus{Conditions: []spec.Condition{{Reason: "ProgressDeadlineExceeded"}}})
	c.expect(map[string]int{
		"muster_pod_probe_errored{": 1, `muster_pod_probe_errored{namespace="shop",pod="broken"} 1`: 1,
		"muster_deployment_rollout_stuck{": 1, `muster_deployment_rollout_stuck{deployment="web",namespace="shop"} 1`: 1,
	})
}

func TestOnlyPerPodSeriesAreLimited(t *testing.T) {
	c := newCluster(t)
	for i := range 1100 {
		c.addNode(fmt.Sprint("n", i), spec.VerdictReady)
		c.addPod(fmt.Sprint("p", i), fmt.Sprint("n", i), crashing)
	}
	c.expect(map[string]int{
		"muster_pod_unhealthy{": maxUnhealthyPerState, "muster_pod_restarts_total{": maxRestarted,
		`muster_pods_by_state{state="CrashLooping"} 1100`: 1, "muster_node_requested{node": 3300,
	})
}

// BenchmarkScrape measures a scrape of 1,000 nodes with 30,000 pods in 1,000 Deployments. A tenth
// of the pods are crash-looping.
func BenchmarkScrape(b *testing.B) {
	c := newCluster(b)
	for i := range 1000 {
		node := fmt.Sprintf("worker-%04d.example.com", i)
		c.addNode(node, spec.VerdictReady)
		c.addDeployment(fmt.Sprintf("checkout-%04d", i), 30, 27)
		for j := range 30 {
			status := ready
			if j < 3 {
				status = crashing
			}
			c.addPod(fmt.Sprintf("checkout-%04d-6d4cf56db6-%05d", (i+j)%1000, j), node, status)
		}
	}
	collectortest.BenchmarkScrape(b, c.handler(), 200*time.Millisecond, 2e6)
}
