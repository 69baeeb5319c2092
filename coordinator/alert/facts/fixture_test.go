package facts

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/model/spec"
)

// fixture is a cluster on fake time. It begins with the Ready nodes n1 and n2, and a Deployment web
// with a ready pod on n1.
type fixture struct {
	*testing.T
	deps      Deps
	control   atomic.Pointer[rules.Control]
	collector *Collector
	e         *rules.Evaluation
	stop      func()
	// changes has "+NAME" for each start of an alert, and "-NAME" for each end. text has their
	// labels and annotations.
	changes []string
	text    string
}

func inCluster(t *testing.T, name string, test func(*fixture)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := &fixture{T: t, stop: func() {}}
			f.deps = Deps{
				Store: memory.New(), Log: slog.New(slog.DiscardHandler),
				Control: func(context.Context) rules.Control { return *f.control.Load() },
				Why:     func(_ context.Context, pod spec.ObjectName) string { return "cause of " + pod.Name },
			}
			defer f.deps.Store.Close()
			f.control.Store(&rules.Control{})
			f.deps.Cache = store.NewCache(f.deps.Store, f.deps.Log)
			go f.deps.Cache.Run(t.Context())
			f.e = &rules.Evaluation{
				Firing: map[rules.Key]*rules.Alert{}, Changed: map[rules.Key]*rules.Alert{},
				Route: func([]string) []string { return []string{"default"} },
			}
			for _, node := range []string{"n1", "n2"} {
				f.put(store.NodeInfo, node, &spec.NodeInfo{Address: "host-" + node})
				f.setLost(node, false)
			}
			f.put(store.Deployments, "web", web())
			f.setPod("web-1", "n1", ready)
			f.replaceLeader(0)
			defer func() { f.stop() }()
			f.run(time.Second)
			test(f)
		})
	})
}

func meta(name string) spec.Meta { return spec.Meta{Namespace: "default", Name: name, UID: name} }

func web() *spec.Deployment {
	return &spec.Deployment{Meta: meta("web"), Spec: spec.DeploymentSpec{Replicas: 1}}
}

// takeOver ends the term in order, and starts a new leader after a time without one.
func (f *fixture) takeOver(gap time.Duration) {
	f.collector.EndInOrder(f.Context())
	f.replaceLeader(gap)
}

// replaceLeader is like takeOver, but the old leader dies.
func (f *fixture) replaceLeader(gap time.Duration) {
	f.stop()
	time.Sleep(gap)
	synctest.Wait()
	gaps := checks.New(checks.Deps{
		Store: f.deps.Store, Cache: f.deps.Cache, Log: f.deps.Log, LastRun: time.Now().Add(-gap), Changed: func(map[spec.ObjectName]bool) {},
	})
	f.deps.ReportGaps = gaps.ReportGaps
	f.collector = New(f.deps)
	f.e.TermStart = time.Now()
	ctx, cancel := context.WithCancel(f.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = gaps.Run(ctx) })
	running.Go(func() { _ = f.collector.Run(ctx) })
	f.stop = func() {
		synctest.Wait()
		cancel()
		running.Wait()
	}
}

func (f *fixture) put(family store.Family, name string, value store.Value) int64 {
	key := store.Key{Family: family, Name: name}
	if !strings.HasPrefix(string(family), "node") && family != store.Failovers {
		key.Namespace = "default"
	}
	revision, err := f.deps.Store.Commit(f.Context(), store.Txn{Then: []store.Write{{Key: key, Value: value}}})
	if err != nil {
		f.Fatal(err)
	}
	return revision
}

func (f *fixture) setLost(node string, lost bool) {
	status := &spec.NodeStatus{Verdict: spec.VerdictReady, Since: time.Now(), PodsNotReady: lost}
	if lost {
		status.Verdict = spec.VerdictLost
	}
	f.put(store.NodeStatus, node, status)
}

// drain cordons a node, and lets its drain end after a time.
func (f *fixture) drain(node string, d time.Duration) {
	f.put(store.Nodes, node, &spec.Node{Meta: spec.Meta{Name: node}, Unschedulable: true, DrainEndTime: time.Now().Add(d)})
}

func (f *fixture) uncordon(node string) {
	f.put(store.Nodes, node, &spec.Node{Meta: spec.Meta{Name: node}})
}

var (
	ready    = spec.PodStatus{Phase: spec.PhaseRunning, Conditions: []spec.Condition{{Type: spec.ConditionReady, Status: spec.ConditionTrue}}}
	unready  = spec.PodStatus{Phase: spec.PhaseRunning}
	crashing = spec.PodStatus{Phase: spec.PhaseRunning, Containers: []spec.ContainerStatus{{
		State: spec.ContainerState{Waiting: &spec.Waiting{Reason: "CrashLoopBackOff"}}, Last: spec.ContainerState{Terminated: &spec.Terminated{}},
	}}}
)

// setPod writes a pod of web. The Deployment counts only this pod.
func (f *fixture) setPod(name, node string, status spec.PodStatus) {
	pod := &spec.Pod{Meta: meta(name), Spec: &spec.PodSpec{RestartPolicy: spec.RestartAlways}}
	pod.Owner = &spec.OwnerRef{Kind: spec.KindDeployment, Name: "web", UID: "web"}
	f.put(store.Pods, name, pod)
	epoch := f.put(store.Bindings, name, &spec.Binding{UID: name, Node: node})
	f.put(store.PodStatuses, name, &spec.ReportedStatus{UID: name, Epoch: epoch, Status: status})
	counts := &spec.DeploymentStatus{}
	if status.Ready() {
		counts.Ready = 1
	}
	f.put(store.DeployState, "web", counts)
}

// loseMachine loses n1, with its pod and its coordinator.
func (f *fixture) loseMachine() {
	f.setLost("n1", true)
	f.put(store.DeployState, "web", &spec.DeploymentStatus{})
	f.control.Store(&absentCoordinator)
}

var absentCoordinator = rules.Control{Coordinators: []rules.Coordinator{{Name: "c1", Host: "host-n1", Absence: "no answer"}}}

func (f *fixture) run(d time.Duration) {
	for range d / time.Second {
		time.Sleep(time.Second)
		synctest.Wait()
		f.e.Now = time.Now()
		clear(f.e.Changed)
		f.collector.Rule(f.e)
		for key, alert := range f.e.Changed {
			f.changes = append(f.changes, map[bool]string{true: "+", false: "-"}[alert.Firing()]+key.Name)
			f.text += fmt.Sprintln(alert.Labels, alert.Annotations)
		}
	}
}

// expect runs for a time, and compares the sorted changes since its last call.
func (f *fixture) expect(d time.Duration, changes string, texts ...string) {
	f.Helper()
	f.run(d)
	slices.Sort(f.changes)
	missing := slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(f.text, text) })
	if strings.Join(f.changes, " ") != changes || missing {
		f.Fatalf("got %v, want [%s] with %q:\n%s", f.changes, changes, texts, f.text)
	}
	f.changes = nil
	f.text = ""
}
