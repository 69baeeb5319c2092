package trouble

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/spec"
)

const secret = `{"redis":"password"}`

// world plays the leader and the agents for one Deployment.
type world struct {
	Workload
	t       rapid.TB
	tracker Tracker
	nodes   map[string]Node
	now     time.Time
	serial  int
	// stored is the record as of the last of its writes.
	stored Record
	writes int
}

// newWorld returns a world after the first start of its pods.
func newWorld(t rapid.TB, replicas int) *world {
	w := &world{t: t, nodes: map[string]Node{}, now: time.Date(2026, 11, 2, 22, 0, 0, 0, time.UTC)}
	w.Workload = Workload{
		Kind: spec.KindDeployment, Desired: int32(replicas), Template: "first",
		Node: func(name string) Node { return w.nodes[name] }, Revision: func(string) int64 { return 2 },
	}
	w.fill(time.Second)
	w.wait(time.Minute)
	return w
}

// wait shows the state to the tracker, and then lets time pass.
func (w *world) wait(d time.Duration) {
	end := w.now.Add(d)
	for {
		changed, recheck := w.tracker.Observe(&w.Workload, w.now)
		if changed {
			w.writes++
			w.stored = w.tracker.Record
		}
		if again, _ := w.tracker.Observe(&w.Workload, w.now); again {
			w.t.Fatalf("the same state has changed the record twice: %s", encode(w.tracker.Record))
		}
		if recheck.IsZero() || recheck.After(end) {
			break
		}
		w.now = recheck
	}
	w.now = end
}

func encode(r Record) string {
	data, _ := json.Marshal(r)
	return string(data)
}

func (w *world) takeOver() {
	stored := encode(w.stored)
	w.tracker = Tracker{}
	if err := json.Unmarshal([]byte(stored), &w.tracker.Record); err != nil {
		w.t.Fatal(err)
	}
	w.wait(0)
}

func (w *world) unique(prefix string) string {
	w.serial++
	return fmt.Sprint(prefix, w.serial)
}

// create adds a pod that runs, but is not ready.
func (w *world) create() *Pod {
	name := w.unique("web-")
	probe := &spec.Probe{Timeout: time.Second}
	w.Pods = append(w.Pods, Pod{Pod: &spec.Pod{
		Meta: spec.Meta{
			Name: name, UID: name, CreateTime: w.now, Owner: &spec.OwnerRef{Kind: w.Kind},
			Labels: map[string]string{spec.LabelTemplateHash: w.Template},
		},
		Spec: &spec.PodSpec{Containers: []spec.Container{{Name: "app", Readiness: probe, Liveness: probe}}},
	}})
	p := &w.Pods[len(w.Pods)-1]
	w.bind(p)
	return p
}

// bind starts a pod on a new node.
func (w *world) bind(p *Pod) {
	p.Node, p.Stop = w.unique("n"), nil
	p.Epoch++
	w.setNode(p, spec.NodeStatus{Verdict: spec.VerdictReady})
	p.Status = spec.PodStatus{Phase: spec.PhaseRunning, Containers: []spec.ContainerStatus{{Name: "app"}}}
	w.run(p)
}

func (w *world) run(p *Pod) {
	p.Status.Containers[0].State = spec.ContainerState{Running: &spec.Running{StartedAt: w.now}}
	w.setVerdict(p, spec.Readiness, spec.ResultFailure, spec.ReasonContainerStarted, spec.Attempt{Output: "connection refused"})
}

func (w *world) setNode(p *Pod, status spec.NodeStatus) { w.nodes[p.Node] = Node{Status: status} }

func (w *world) setVerdict(p *Pod, kind spec.ProbeKind, verdict spec.Result, reason spec.VerdictReason, cause spec.Attempt) {
	change := spec.VerdictChange{Time: w.now, Container: "app", Kind: kind, Verdict: verdict, Reason: reason, Cause: &cause, Epoch: p.Epoch}
	p.Changes = append(p.Changes[max(0, len(p.Changes)-spec.MaxVerdictChanges):], change)
	if kind != spec.Readiness {
		return
	}
	p.Status.Conditions = []spec.Condition{{Type: spec.ConditionReady, Status: spec.ConditionFalse, TransitionTime: w.now}}
	p.Status.Containers[0].Ready = verdict == spec.ResultSuccess
	if verdict == spec.ResultSuccess {
		p.Status.Conditions[0].Status = spec.ConditionTrue
	}
}

func (w *world) refuse(p *Pod) {
	attempt := spec.Attempt{HTTPStatus: 503, Output: p.Name + ": statuscode: 503", Answer: secret}
	w.setVerdict(p, spec.Readiness, spec.ResultFailure, spec.ReasonThreshold, attempt)
}

func (w *world) exit(p *Pod, reason string) {
	c := &p.Status.Containers[0]
	if c.State.Running == nil {
		return
	}
	c.Last.Terminated = &spec.Terminated{Reason: reason, ExitCode: 137, StartedAt: c.State.Running.StartedAt, FinishedAt: w.now}
	c.State = spec.ContainerState{Waiting: &spec.Waiting{Reason: "CrashLoopBackOff"}}
	w.setVerdict(p, spec.Readiness, spec.ResultFailure, spec.ReasonContainerExited, spec.Attempt{})
}

func (w *world) deleteOutdated() {
	w.Pods = slices.DeleteFunc(w.Pods, func(p Pod) bool { return p.TemplateHash() != w.Template })
}

// fill creates the missing pods, and makes all pods ready after the given time.
func (w *world) fill(after time.Duration) {
	for len(w.Pods) < int(w.Desired) {
		w.create()
	}
	w.wait(after)
	for i := range w.Pods {
		p := &w.Pods[i]
		if p.Status.Containers[0].State.Running == nil {
			w.run(p)
		}
		if !p.Status.Ready() {
			w.setVerdict(p, spec.Readiness, spec.ResultSuccess, spec.ReasonThreshold, spec.Attempt{})
		}
	}
}

func reasonsOf(t *Trouble) (reasons []Reason) {
	for _, c := range t.Causes {
		reasons = append(reasons, c.Reason)
	}
	return reasons
}
