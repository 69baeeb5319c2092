package workload

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

type failer interface {
	Helper()
	Fatalf(format string, args ...any)
}

// setWorld simulates the StatefulSet "db". A pod whose command is "broken" never becomes ready.
type setWorld struct {
	t       failer
	s       *spec.StatefulSet
	pods    []Pod
	claims  map[string]*spec.PersistentVolumeClaim
	history []*spec.ControllerRevision
}

func newSetWorld(t failer, replicas int32, policy spec.PodManagementPolicy, command string) *setWorld {
	s := &spec.StatefulSet{Meta: spec.Meta{Name: "db", UID: "s1", Generation: 1}, Spec: spec.StatefulSetSpec{
		Replicas: replicas, PodManagementPolicy: policy, ServiceName: "peers", Template: deployment(1, command).Spec.Template,
		Selector: spec.Selector{Labels: map[string]string{"app": "web"}}, VolumeClaimTemplates: []spec.ClaimTemplate{{Name: "data"}},
	}}
	spec.DefaultStatefulSet(s)
	return &setWorld{t: t, s: s, claims: map[string]*spec.PersistentVolumeClaim{}}
}

func (w *setWorld) use(command string) { w.s.Spec.Template = deployment(1, command).Spec.Template }

func commandOf(p Pod) string { return p.Spec.Containers[0].Command[0] }

func (w *setWorld) pod(name string) *Pod {
	if i := slices.IndexFunc(w.pods, func(p Pod) bool { return p.Name == name }); i >= 0 {
		return &w.pods[i]
	}
	return nil
}

// step applies one decision, and describes it as in "+0:a -1".
func (w *setWorld) step() string {
	out := Decide(w.s, Input{
		Pods: w.pods, History: w.history, Now: now, Exists: func(o spec.Object) bool { return w.claims[o.ObjectMeta().Name] != nil },
	})
	var changes []string
	for _, o := range out.Create {
		switch o := o.(type) {
		case *spec.PersistentVolumeClaim:
			w.claims[o.Name] = o
		case *spec.Pod:
			if w.pod(o.Name) != nil {
				w.t.Fatalf("a second pod %s", o.Name)
			}
			o.CreateTime = now.Add(-time.Hour)
			w.pods = append(w.pods, Pod{Pod: o, Phase: spec.PhasePending})
			changes = append(changes, "+"+o.Name[3:]+":"+commandOf(Pod{Pod: o}))
		}
	}
	for _, p := range out.Delete {
		p.DeleteTime, changes = now, append(changes, "-"+p.Name[3:])
	}
	w.history = slices.DeleteFunc(w.history, func(h *spec.ControllerRevision) bool {
		return slices.Contains(out.Forget, h) || out.Record != nil && h.Hash == out.Record.Hash
	})
	if out.Record != nil {
		w.history = append(w.history, out.Record)
	}
	w.s = w.s.WithStatus(out.Status).(*spec.StatefulSet)
	return strings.Join(changes, " ")
}

// act does what the agents would do.
func (w *setWorld) act() {
	w.pods = slices.DeleteFunc(w.pods, func(p Pod) bool { return p.Deleting() })
	for i, p := range w.pods {
		w.pods[i].Node, w.pods[i].Phase, w.pods[i].Ready = "a", spec.PhaseRunning, commandOf(p) != "broken"
	}
}

// settle returns the steps until nothing changes. Each step must wait for the agents.
func (w *setWorld) settle() string {
	w.t.Helper()
	var steps []string
	for step := w.step(); step != ""; step = w.step() {
		if again := w.step(); again != "" || len(steps) > 100 {
			w.t.Fatalf("after %q and %q, it went on with %q", steps, step, again)
		}
		steps = append(steps, step)
		w.act()
	}
	return strings.Join(steps, ", ")
}

func (w *setWorld) must(want string) {
	w.t.Helper()
	if got := w.settle(); got != want {
		w.t.Fatalf("steps %q, want %q", got, want)
	}
}

func TestAnOrderedStatefulSetChangesOnePodAtATime(t *testing.T) {
	w := newSetWorld(t, 3, spec.OrderedReady, "a")
	w.must("+0:a, +1:a, +2:a")
	w.use("b")
	w.must("-2, +2:b, -1, +1:b, -0, +0:b")
	if st := w.s.Status; st.CurrentRevision != st.UpdateRevision || st.CurrentReplicas != 3 || st.AvailableReplicas != 3 || st.Revision != 2 {
		t.Errorf("status after the rollout: %+v", st)
	}
	w.s.Spec.Replicas = 1
	w.must("-2, -1")
	w.s.Spec.OrdinalsStart = 10
	w.must("+10:b, -0")
	if len(w.claims) != 4 {
		t.Errorf("%d claims, want one for each pod that has existed", len(w.claims))
	}
}

func TestAParallelStatefulSetScalesAtOnceAndUpdatesWithinMaxUnavailable(t *testing.T) {
	w := newSetWorld(t, 4, spec.Parallel, "a")
	w.must("+0:a +1:a +2:a +3:a")
	w.use("b")
	w.s.Spec.UpdateStrategy.MaxUnavailable = &spec.IntOrPercent{Value: 60, Percent: true}
	w.must("-3 -2, +2:b +3:b, -1 -0, +0:b +1:b")
	w.s.Spec.Replicas = 1
	w.must("-3 -2 -1")
}

func TestAStatefulSetsPodHasItsIdentityAndItsClaim(t *testing.T) {
	w := newSetWorld(t, 1, spec.OrderedReady, "a")
	w.s.Spec.Template.Spec.Volumes = []spec.Volume{{Name: "data", EmptyDir: &spec.EmptyDir{}}}
	w.step()
	p, claim := w.pod("db-0"), w.claims["data-db-0"]
	if p.Spec.Hostname != "db-0" || p.Spec.Subdomain != "peers" || p.Labels[spec.LabelPodName] != "db-0" ||
		p.Labels[spec.LabelControllerRevision] != w.s.Status.UpdateRevision {
		t.Errorf("host name %q, subdomain %q, labels %v", p.Spec.Hostname, p.Spec.Subdomain, p.Labels)
	}
	if v := p.Spec.Volumes; len(v) != 1 || v[0].Claim.ClaimName != "data-db-0" || claim.Owner != nil || claim.Labels["app"] != "web" {
		t.Errorf("volumes %+v, claim %+v", v, claim)
	}
	clear(w.claims)
	w.step()
	if w.claims["data-db-0"] == nil {
		t.Error("the deleted claim of an unbound pod was not created again")
	}
}

func TestPodsBelowThePartitionKeepTheirTemplateEvenIfTheyAreReplaced(t *testing.T) {
	w := newSetWorld(t, 3, spec.OrderedReady, "a")
	w.s.Spec.RevisionHistoryLimit = new(int32(0))
	w.settle()
	w.use("b")
	w.s.Spec.UpdateStrategy.Partition = 1
	w.must("-2, +2:b, -1, +1:b")
	w.pod("db-0").Phase = spec.PhaseFailed
	w.must("-0, +0:a")
	w.s.Spec.UpdateStrategy.Partition = 0
	w.must("-0, +0:b")
}

func TestOnDeleteReplacesOnlyDeletedPods(t *testing.T) {
	w := newSetWorld(t, 2, spec.OrderedReady, "a")
	w.s.Spec.UpdateStrategy.Type = spec.OnDelete
	w.settle()
	w.use("b")
	w.must("")
	w.pods = w.pods[1:]
	w.must("+0:b")
}

func TestABrokenTemplateTakesOnePodAndARollbackReplacesIt(t *testing.T) {
	for _, policy := range []spec.PodManagementPolicy{spec.OrderedReady, spec.Parallel} {
		t.Run(string(policy), func(t *testing.T) {
			w := newSetWorld(t, 2, policy, "a")
			w.settle()
			w.use("broken")
			w.must("-1, +1:broken")
			w.pod("db-0").Ready = false // the last good pod may recover
			w.must("")
			w.act()
			w.use("a")
			w.must("-1, +1:a")
		})
	}
}

func TestAFixedTemplateReplacesAFirstPodThatNeverWorked(t *testing.T) {
	w := newSetWorld(t, 2, spec.OrderedReady, "broken")
	w.must("+0:broken")
	w.use("a")
	w.must("-0, +0:a, +1:a")
}

func TestAFixedTemplateReplacesPodsThatHaveAllStoppedWorking(t *testing.T) {
	w := newSetWorld(t, 3, spec.OrderedReady, "a")
	w.settle()
	for i := range w.pods {
		w.pods[i].Spec.Containers[0].Command[0] = "broken"
	}
	w.act()
	w.use("b")
	w.must("-0, +0:b, -1, +1:b, -2, +2:b")
}

func TestADeletedStatefulSetIsRemovedAfterItsPods(t *testing.T) {
	w := newSetWorld(t, 2, spec.OrderedReady, "a")
	w.settle()
	w.s.DeleteTime = now
	removed := func() bool { return Decide(w.s, Input{Pods: w.pods}).Remove }
	if got := w.step(); got != "-0 -1" || removed() {
		t.Fatalf("%q, removed: %t", got, removed())
	}
	w.act()
	if !removed() {
		t.Error("it stays without pods")
	}
}

func TestTheTemplateBelowThePartitionOutlivesItsPods(t *testing.T) {
	w := newSetWorld(t, 3, spec.OrderedReady, "a")
	w.s.Spec.RevisionHistoryLimit = new(int32(0))
	w.settle()
	w.use("b")
	w.s.Spec.UpdateStrategy.Partition = 2
	w.settle()
	w.pods = nil
	w.must("+0:a, +1:a, +2:b")
}

func TestAStatefulSetsUpdateWaitsForMinReady(t *testing.T) {
	for _, policy := range []spec.PodManagementPolicy{spec.OrderedReady, spec.Parallel} {
		w := newSetWorld(t, 2, policy, "a")
		w.settle()
		w.use("b")
		w.s.Spec.MinReady = time.Minute
		w.s.Spec.UpdateStrategy.MaxUnavailable = percent(1) // at least one pod
		w.pod("db-0").ReadySince = now
		w.must("")
		w.pod("db-0").ReadySince = now.Add(-time.Minute)
		w.must("-1, +1:b, -0, +0:b")
	}
}

func TestAnOrderedStatefulSetKeepsAnUnreadyPodWhileALowerOneIsUnready(t *testing.T) {
	w := newSetWorld(t, 3, spec.OrderedReady, "a")
	w.settle()
	w.s.Spec.Replicas = 1
	w.pod("db-1").Ready, w.pod("db-2").Ready = false, false
	w.must("")
	w.pod("db-1").Ready = true
	w.must("-2, -1")
}
