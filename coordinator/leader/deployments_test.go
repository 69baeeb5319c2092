package leader

import (
	"cmp"
	"iter"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/fleet/fleettest"
	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/internal/model/spec"
)

// deployment returns a Deployment with one container that runs the given command.
func (w *world) deployment(replicas int32, command string) *spec.Deployment {
	d := &spec.Deployment{Meta: spec.Meta{Namespace: "default", Name: "web", UID: "d"}, Spec: spec.DeploymentSpec{
		Replicas: replicas, Template: spec.PodTemplate{
			Labels: map[string]string{"app": "web"}, Spec: spec.PodSpec{Containers: []spec.Container{{Name: "c", Command: []string{command}}}},
		},
	}}
	spec.DefaultDeployment(d)
	return d
}

// simulateAgents simulates the agents for some rounds. They report terminating pods as stopped and
// all others as ready.
func (w *world) simulateAgents(rounds int) {
	for range rounds {
		for _, p := range fleettest.Pods(w.cache.View()) {
			if p.Binding != nil && (p.Current() == nil || p.Deleting()) {
				w.reportReady(p.Name, p.Deleting())
			}
		}
		time.Sleep(time.Second)
	}
}

func (w *world) revisions() []*spec.ControllerRevision {
	all := slices.Collect(store.AllOf[*spec.ControllerRevision](w.cache.View(), store.DeployRevisions))
	slices.SortFunc(all, func(a, b *spec.ControllerRevision) int { return cmp.Compare(a.Revision, b.Revision) })
	return all
}

func TestARolloutLeavesARevisionForEachTemplateAndThenWritesNothing(t *testing.T) {
	lead(t, 3, func(w *world) {
		key := store.Key{Family: store.Deployments, Namespace: "default", Name: "web"}
		for _, command := range []string{"a", "b", "a"} {
			w.put(key, w.deployment(4, command))
			w.simulateAgents(10)
		}
		pods := fleettest.Pods(w.cache.View())
		for _, p := range pods {
			if p.Spec.Containers[0].Command[0] != "a" {
				t.Errorf("pod %s runs %v", p.Name, p.Spec.Containers[0].Command)
			}
		}
		got := w.revisions()
		if len(pods) != 4 || len(got) != 2 || got[0].Revision != 2 || got[1].Revision != 3 ||
			got[1].Template.Spec.Containers[0].Command[0] != "a" {
			t.Errorf("%d pods, revisions %+v; want 4, and b as number 2 and a as number 3", len(pods), got)
		}
		st, _, _ := store.Get[*spec.DeploymentStatus](w.cache.View(), store.Key{Family: store.DeployState, Namespace: "default", Name: "web"})
		if st == nil || st.Revision != 3 || st.UpdatedReplicas != 4 {
			t.Errorf("status %+v, want revision 3 with 4 updated", st)
		}
		before := w.cache.View().Revision()
		time.Sleep(time.Minute)
		if after := w.cache.View().Revision(); after != before {
			t.Errorf("revision went from %d to %d in a minute of steady state", before, after)
		}
	})
}

func TestProgressDeadlineIsReportedOnceWhenDue(t *testing.T) {
	lead(t, 1, func(w *world) {
		d := w.deployment(1, "a")
		d.Spec.ProgressDeadline = 30 * time.Second
		w.put(store.Key{Family: store.Deployments, Namespace: "default", Name: "web"}, d)
		progressing := func() (spec.Condition, int64) {
			st, rev, _ := store.Get[*spec.DeploymentStatus](w.cache.View(), store.Key{Family: store.DeployState, Namespace: "default", Name: "web"})
			return st.Conditions[1], rev
		}
		time.Sleep(29 * time.Second)
		if c, _ := progressing(); c.Status != spec.ConditionTrue {
			t.Errorf("after 29 s: %+v", c)
		}
		time.Sleep(3 * time.Second)
		c, rev := progressing()
		if c.Status != spec.ConditionFalse || c.Reason != "ProgressDeadlineExceeded" {
			t.Errorf("after 32 s: %+v", c)
		}
		time.Sleep(time.Minute)
		if _, now := progressing(); now != rev {
			t.Error("the status was written again")
		}
	})
}

func TestAWriteWithAnUnknownOutcomeCreatesNoPodTwice(t *testing.T) {
	leadWithLag(t, 1, 2*time.Second, func(w *world) {
		var created atomic.Int64
		faults := storetest.NewFaults(w.store)
		faults.On(func(c storetest.Call) storetest.Fault {
			write := c.Txns[0].Then[0]
			if write.Key.Family == store.Pods {
				created.Add(1)
			}
			return storetest.Fault{Unanswered: write.Value != nil}
		})
		w.endTerm()
		w.leader.deps.Store = faults
		w.nextTerm()
		d := &spec.Deployment{Meta: spec.Meta{Namespace: "default", Name: "a", UID: "a", Generation: 1}}
		d.Spec.Replicas = 1
		d.Spec.Template.Spec.Containers = []spec.Container{{Name: "c", Command: []string{"x"}}}
		spec.DefaultDeployment(d)
		w.put(store.Deployments.Key(d.Key()), d)
		time.Sleep(time.Minute)
		if got := created.Load(); got != 1 {
			t.Errorf("pods were written %d times, want 1", got)
		}
	})
}

func TestLaggingCacheCausesNoDuplicatePodsOrOvercommit(t *testing.T) {
	leadWithLag(t, 2, 300*time.Millisecond, func(w *world) {
		made := map[string]bool{}
		// Keep waking the leader with unrelated writes, so that it runs while the cache still lacks
		// the leader's latest writes.
		pass := func(d time.Duration) {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
				w.put(store.Key{Family: store.Config, Name: "other"}, &spec.Blob{})
				for rec := range w.list(store.Pods) {
					made[rec.Key.Name] = true
				}
			}
		}
		for name, replicas := range map[string]int32{"a": 7, "b": 8, "c": 9} { // 24 pods, but the two nodes have room for only 20
			d := &spec.Deployment{Meta: spec.Meta{Namespace: "default", Name: name, UID: name, Generation: 1}}
			d.Spec.Replicas = replicas
			d.Spec.Template.Spec.Containers = []spec.Container{{Name: "c", Command: []string{"x"}}}
			spec.DefaultDeployment(d)
			w.put(store.Key{Family: store.Deployments, Namespace: "default", Name: name}, d)
			pass(400 * time.Millisecond)
		}
		pass(10 * time.Second)
		if len(made) != 7+8+9 {
			t.Errorf("%d pods were created, want 24", len(made))
		}
		on := map[string]int{}
		for rec := range w.list(store.Bindings) {
			on[rec.Value.(*spec.Binding).Node]++
		}
		if on["n0"] != 10 || on["n1"] != 10 {
			t.Errorf("pods on nodes: %v, want 10 on each", on)
		}
	})
}

// list reads all records of the family f directly from the store, bypassing the cache.
func (w *world) list(f store.Family) iter.Seq[store.Record] {
	w.t.Helper()
	recs, _, err := w.store.List(w.t.Context(), f)
	if err != nil {
		w.t.Fatal(err)
	}
	return slices.Values(recs)
}

func TestANewPodThatMayHaveKilledItsNodeMovesOnlyOnRequest(t *testing.T) {
	lead(t, 3, func(w *world) {
		w.put(keyOf(store.Deployments, "web"), w.deployment(3, "a"))
		w.simulateAgents(3)
		w.put(keyOf(store.Deployments, "web"), w.deployment(3, "b"))
		time.Sleep(time.Second)
		fresh := slices.MaxFunc(fleettest.Pods(w.cache.View()), func(a, b fleet.Pod) int { return a.CreateTime.Compare(b.CreateTime) })
		w.kill(fresh.Node())
		time.Sleep(time.Minute)
		for _, p := range fleettest.Pods(w.cache.View()) {
			if stays := p.Node() == fresh.Node(); stays != (p.UID == fresh.UID) {
				t.Errorf("pod %s is on %s, want only %s on %s", p.Name, p.Node(), fresh.Name, fresh.Node())
			}
		}
		err := w.leader.Move(t.Context(), fresh.Key(), false)
		time.Sleep(5 * time.Second)
		if err != nil || w.getPod(fresh.Name).Node() == fresh.Node() {
			t.Errorf("the pod has not moved: %v", err)
		}
	})
}

func TestACanaryFailsOverOnceItHasBeenReadyForAnHour(t *testing.T) {
	for readyFor, want := range map[time.Duration]bool{time.Hour - 30*time.Second: false, 72 * time.Hour: true} {
		lead(t, 3, func(w *world) {
			w.put(keyOf(store.Deployments, "web"), w.deployment(3, "a"))
			w.simulateAgents(3)
			w.put(keyOf(store.Deployments, "web"), w.deployment(3, "b"))
			time.Sleep(time.Second)
			paused := w.deployment(3, "b")
			paused.Spec.Paused = true
			w.put(keyOf(store.Deployments, "web"), paused)
			canary := slices.MaxFunc(fleettest.Pods(w.cache.View()), func(a, b fleet.Pod) int { return a.CreateTime.Compare(b.CreateTime) })
			ready := spec.Condition{Type: spec.ConditionReady, Status: spec.ConditionTrue, TransitionTime: time.Now().Add(-readyFor)}
			status := spec.PodStatus{Phase: spec.PhaseRunning, Conditions: []spec.Condition{ready}}
			w.put(store.StatusKey(canary.Key()), &spec.ReportedStatus{UID: canary.UID, Epoch: canary.Epoch, Status: status})
			w.kill(canary.Node())
			time.Sleep(time.Minute)
			if moved := w.getPod(canary.Name).Node() != canary.Node(); moved != want {
				t.Errorf("ready for %v: moved is %v, want %v", readyFor, moved, want)
			}
		})
	}
}
