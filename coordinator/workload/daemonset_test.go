package workload

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// daemonWorld simulates a DaemonSet on the nodes a, b and c. A pod whose command is "broken" never
// becomes ready.
type daemonWorld struct {
	t     *testing.T
	d     *spec.DaemonSet
	nodes []Node
	pods  []Pod
	// history has only the newest revision.
	history []*spec.ControllerRevision
}

func newDaemonWorld(t *testing.T, strategy spec.DaemonSetUpdateStrategy) *daemonWorld {
	w := &daemonWorld{t: t, d: &spec.DaemonSet{Spec: spec.DaemonSetSpec{UpdateStrategy: strategy}}}
	w.nodes = []Node{{Name: "a", Ready: true}, {Name: "b", Ready: true}, {Name: "c", Ready: true}}
	spec.DefaultDaemonSet(w.d)
	w.roll("1", "+a +b +c")
	return w
}

// roll sets the command, and compares the steps until nothing changes.
func (w *daemonWorld) roll(command, want string) {
	w.t.Helper()
	w.d.Spec.Template.Spec.Containers = []spec.Container{{Command: []string{command}}}
	var steps []string
	for len(steps) < 20 {
		out := Decide(w.d, Input{
			Pods: w.pods, History: w.history, Now: now, Nodes: func() []Node { return w.nodes }, Suffix: func() string { return "x" },
		})
		if out.Record != nil {
			w.history = []*spec.ControllerRevision{out.Record}
		}
		w.d = w.d.WithStatus(out.Status).(*spec.DaemonSet)
		var changes []string
		for _, o := range out.Create {
			p := Pod{Pod: o.(*spec.Pod), Ready: command != "broken", ReadySince: now}
			p.CreateTime = now
			w.pods, changes = append(w.pods, p), append(changes, "+"+p.Spec.NodeName)
		}
		for _, p := range out.Delete {
			w.pods, changes = slices.DeleteFunc(w.pods, func(q Pod) bool { return q.Pod == p }), append(changes, "-"+p.Spec.NodeName)
		}
		if len(changes) > 0 {
			steps = append(steps, strings.Join(changes, " "))
		} else if out.Record == nil {
			break
		}
	}
	if got := strings.Join(steps, ", "); got != want {
		w.t.Fatalf("steps %q, want %q", got, want)
	}
}

func TestADaemonSetUpdatesOneNodeAtATimeAndStopsAtABrokenPod(t *testing.T) {
	w := newDaemonWorld(t, spec.DaemonSetUpdateStrategy{})
	w.roll("2", "-a, +a, -b, +b, -c, +c")
	w.roll("broken", "-a, +a")
	w.roll("2", "-a, +a")
}

func TestWithASurgeADaemonSetKeepsTheOldPodUntilTheNewOneWorks(t *testing.T) {
	w := newDaemonWorld(t, spec.DaemonSetUpdateStrategy{MaxSurge: &spec.IntOrPercent{Value: 2}, MaxUnavailable: &spec.IntOrPercent{}})
	w.roll("2", "+a +b, -a -b, +c, -c")
	w.roll("broken", "+a +b")
	w.roll("2", "-a -b")
}

func TestOnDeleteReplacesNoDaemon(t *testing.T) {
	newDaemonWorld(t, spec.DaemonSetUpdateStrategy{Type: spec.OnDelete}).roll("2", "")
}

func TestALostNodeDoesNotBlockADaemonSetsUpdate(t *testing.T) {
	w := newDaemonWorld(t, spec.DaemonSetUpdateStrategy{})
	w.nodes[0].Ready, w.pods[0].Ready = false, false
	w.roll("2", "-b, +b, -c, +c")
	if st := w.d.Status; fmt.Sprint(st.DesiredNumberScheduled, st.UpdatedNumberScheduled, st.NumberAvailable) != "3 2 2" {
		t.Errorf("status %+v", st)
	}
	w.nodes[0].Ready = true
	w.roll("2", "-a, +a")
}

func TestADaemonSetFollowsNodesAndTaints(t *testing.T) {
	w := newDaemonWorld(t, spec.DaemonSetUpdateStrategy{})
	closed := []spec.Taint{{Key: "k", Effect: spec.NoSchedule}}
	w.nodes = []Node{
		{Name: "a", Ready: true, Taints: closed}, {Name: "b", Ready: true, Taints: []spec.Taint{{Key: "k", Effect: spec.NoExecute}}},
		{Name: "d", Ready: true, Taints: closed}, {Name: "e", Ready: true},
	}
	w.roll("1", "+e -b -c")
	w.d.Spec.Template.Spec.NodeSelector = map[string]string{"disk": "ssd"}
	w.roll("1", "-a -e")
}

func TestEachStepOfADaemonSetsUpdateWaitsForMinReady(t *testing.T) {
	for _, tt := range []struct {
		strategy spec.DaemonSetUpdateStrategy
		steps    []string
	}{
		{spec.DaemonSetUpdateStrategy{}, []string{"-a, +a", "-b, +b", "-c, +c"}},
		{spec.DaemonSetUpdateStrategy{MaxUnavailable: percent(50)}, []string{"-a -b, +a +b", "-c, +c"}},
		{spec.DaemonSetUpdateStrategy{MaxSurge: percent(1), MaxUnavailable: number(0)}, []string{"+a", "-a, +b", "-b, +c", "-c"}},
	} {
		w := newDaemonWorld(t, tt.strategy)
		w.d.Spec.MinReady = time.Minute
		for _, step := range tt.steps {
			for i := range w.pods {
				w.pods[i].ReadySince = now.Add(-time.Minute)
			}
			w.roll("2", step)
		}
	}
}

func TestADaemonSetKeepsOnePodOnANodeAndWaitsForOneThatStops(t *testing.T) {
	w := newDaemonWorld(t, spec.DaemonSetUpdateStrategy{})
	twin := Pod{Pod: w.pods[0].Clone()}
	twin.CreateTime = now.Add(time.Second)
	w.pods[1].CreateTime = now.Add(-minLife)
	w.pods[1].Phase = spec.PhaseFailed
	w.pods[2].DeleteTime = now
	w.pods = slices.Insert(w.pods, 0, twin)
	w.d.Spec.MinReady = time.Minute
	w.roll("1", "-a -b, +b")
	if st := w.d.Status; st.CurrentNumberScheduled != 2 || st.NumberReady != 2 || st.NumberAvailable != 0 {
		t.Errorf("status %+v", st)
	}
}

func TestADaemonStartsDespiteSoftAndToleratedTaintsAndACordon(t *testing.T) {
	w := newDaemonWorld(t, spec.DaemonSetUpdateStrategy{Type: spec.OnDelete})
	soft := spec.Taint{Key: "soft", Effect: spec.PreferNoSchedule}
	w.pods = nil
	w.nodes[0].Taints = []spec.Taint{soft}
	w.nodes[1].Taints = []spec.Taint{{Key: "known", Effect: spec.NoExecute}}
	w.nodes[2].Taints = []spec.Taint{{Key: "hard", Effect: spec.NoSchedule}, soft}
	w.d.Spec.Template.Spec.Tolerations = []spec.Toleration{{Key: "known", Operator: spec.TolerationExists}}
	w.roll("1", "+a +b")
	if !slices.ContainsFunc(w.pods[0].Spec.Tolerations, func(t spec.Toleration) bool { return t.Tolerates(&spec.TaintUnschedulable) }) {
		t.Error("the pod does not tolerate a cordon")
	}
	w.d.Spec.Template.Spec.NodeName = "b"
	w.roll("1", "-a")
}
