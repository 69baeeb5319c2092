package diagnosis

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// endedTrouble is a trouble of a pod that is healthy again.
type endedTrouble struct {
	time time.Time
	// explain fills in the diagnosis.
	explain func()
}

// explainHealthy fills in the diagnosis of a healthy pod, with its latest trouble if it had one.
func (t *builder) explainHealthy() {
	if troubles := t.endedTroubles(); len(troubles) > 0 {
		latest := slices.MaxFunc(troubles, func(a, b endedTrouble) int { return a.time.Compare(b.time) })
		latest.explain()
		return
	}
	since := t.Status.StartTime
	if ready := t.Status.Condition(spec.ConditionReady); ready != nil && ready.Status == spec.ConditionTrue {
		since = ready.TransitionTime
	}
	t.conclude(Healthy, since, "nothing has happened to the pod since it became ready")
	for _, sc := range t.containers() {
		if st := t.Status.Container(sc.Name); st != nil && st.State.Running != nil {
			t.step(Step{Time: st.State.Running.StartedAt, Kind: Started, Container: sc.Name, Text: "started"})
		}
	}
	t.step(Step{Time: since, Kind: State, Text: "ready"})
}

// endedTroubles returns the pod's last restart and move, the last unreadiness of each container,
// and the troubles of its node that made it unready.
func (t *builder) endedTroubles() (all []endedTrouble) {
	if sc, e := t.lastTermination(); e != nil {
		all = append(all, endedTrouble{e.FinishedAt, func() {
			t.explainTermination(sc, e)
			t.addRestart(sc)
		}})
	}
	if m := t.lastMove(); m != nil && m.To == t.Node {
		all = append(all, endedTrouble{m.Time, func() {
			t.conclude(Moved, m.Time, "the pod moved from "+m.From+" to "+m.To+": "+causeText(m))
			t.addMove(m)
		}})
	}
	for _, sc := range t.containers() {
		if begin, end := t.lastUnreadiness(sc); end != nil {
			all = append(all, endedTrouble{begin.Time, func() { t.explainEndedUnreadiness(sc, begin, end) }})
		}
	}
	if t.NodeStatus == nil {
		return all
	}
	for _, trouble := range t.NodeStatus.Troubles {
		podWasThere := trouble.StartTime.After(t.Status.StartTime)
		if podWasThere && trouble.PodsNotReady {
			all = append(all, endedTrouble{trouble.StartTime, func() {
				t.conclude(Node, trouble.StartTime, "the pod is ready again, but node "+t.Node+" "+troubleText(&trouble))
				t.out.Steps = troubleSteps(t.Node, &trouble)
			}})
		}
	}
	return all
}

// lastUnreadiness returns the changes that spec.LastUnreadiness finds on the pod's current node, or
// nil for each that does not exist.
func (t *builder) lastUnreadiness(sc *spec.Container) (begin, end *spec.VerdictChange) {
	first, last := spec.LastUnreadiness(t.Changes, sc.Name)
	switch {
	case first < 0 || t.Changes[first].Epoch != t.Epoch:
		return nil, nil
	case last < 0:
		return &t.Changes[first], nil
	}
	return &t.Changes[first], &t.Changes[last]
}

func (t *builder) explainEndedUnreadiness(sc *spec.Container, begin, end *spec.VerdictChange) {
	took := lengthText(end.Time.Sub(begin.Time))
	t.conclude(Unready, begin.Time, "container "+sc.Name+" was not ready for "+took+": its readiness probe failed, and passes again")
	// Without the agent, addChanges shows this attempt.
	if t.FromAgent && begin.Cause != nil {
		id := spec.ProbeID{PodUID: t.Pod.UID, Container: sc.Name, Kind: spec.Readiness}
		t.addAttempt(sc, spec.ProbeAttempt{ID: id, Attempt: *begin.Cause})
	}
	// Only the attempt that reached the threshold is stored, so the text stands for those before
	// it.
	text := "not ready"
	if sc.Readiness != nil && begin.Reason == spec.ReasonThreshold {
		text += " after " + thresholdText(sc.Readiness)
	}
	t.step(Step{Time: begin.Time, Kind: State, Container: sc.Name, Text: text})
	t.step(Step{Time: end.Time, Kind: State, Container: sc.Name, Text: "ready again"})
}
