package failover

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// Move tracks the move of one pod to another node.
type Move struct {
	ID       string
	Cause    string
	Class    spec.FailoverClass
	Pod      spec.ObjectName
	UID      string
	From, To string
	Epoch    int64
	// Wall is the wall-clock time at which the move began. For a lost node, that is when the node
	// was last seen.
	Wall time.Time
	// LastSeen is when the old node was last seen. This time and the following ones are on the
	// leader's monotonic clock. Each is zero if it is unknown or not reached yet.
	LastSeen time.Duration
	// Suspected is when the old node stopped being Ready.
	Suspected time.Duration
	// Judged is when the old node was declared Lost. If the pod was moved by asking its agent to
	// stop it, Judged equals Fenced.
	Judged time.Duration
	// Fenced is when the old instance was certainly dead. Pods of the class "fast" move without
	// waiting, so their Fenced and Judged times are equal.
	Fenced time.Duration
	// Bound is when the new binding was written.
	Bound time.Duration
	// Delivered is when the pod was sent to the new node's agent.
	Delivered time.Duration
	// Running is when all containers were running on the new node.
	Running time.Duration
	// Ready is when the pod was ready on the new node.
	Ready time.Duration
}

// Record returns the move in its stored form. A phase with an unknown start or end has the duration
// -1.
func (m *Move) Record() *spec.Failover {
	phase := func(from, to time.Duration) time.Duration {
		if to == 0 || from == 0 {
			return -1
		}
		return max(0, to-from)
	}
	return &spec.Failover{
		ID: m.ID, Cause: m.Cause, Class: m.Class, Pod: m.Pod, PodUID: m.UID, From: m.From, To: m.To, Time: m.Wall, Epoch: m.Epoch,
		Phases: spec.FailoverPhases{
			Detect: phase(m.LastSeen, m.Suspected), Confirm: phase(m.Suspected, m.Judged), Fence: phase(m.Judged, m.Fenced),
			Place: phase(m.Fenced, m.Bound), Deliver: phase(m.Bound, m.Delivered), Start: phase(m.Delivered, m.Running),
			Ready: phase(m.Running, m.Ready),
		},
	}
}

// Span is one phase of a move, with wall-clock times for tracing.
type Span struct {
	// Phase is detect, confirm, fence, place, deliver, start or ready.
	Phase      string
	Start, End time.Time
	// Reached is true if the phase was completed. It is false if the move was abandoned during this
	// phase.
	Reached bool
}

// Spans returns the phases of the move in order. If the pod never became ready, its unfinished
// phase ends at the current time.
// Other phases are omitted if their start or end is unknown.
//
// Both arguments are the current time: the first on the leader's monotonic clock, the second on the
// wall clock.
func (m *Move) Spans(now time.Duration, wall time.Time) []Span {
	at := func(moment time.Duration) time.Time { return wall.Add(moment - now) }
	moments := [...]time.Duration{m.LastSeen, m.Suspected, m.Judged, m.Fenced, m.Bound, m.Delivered, m.Running, m.Ready}
	last := 0
	for i, moment := range moments {
		if moment != 0 {
			last = i
		}
	}
	var spans []Span
	for i, phase := range [...]string{"detect", "confirm", "fence", "place", "deliver", "start", "ready"} {
		from, to := moments[i], moments[i+1]
		switch {
		case from == 0:
		case to != 0:
			spans = append(spans, Span{Phase: phase, Start: at(from), End: at(max(from, to)), Reached: true})
		case i == last:
			spans = append(spans, Span{Phase: phase, Start: at(from), End: at(max(from, now))})
		}
	}
	return spans
}

// Observe updates m.Running and m.Ready from the pod's status, and reports whether either has
// changed. It ignores a status with a different UID or epoch.
func (m *Move) Observe(now time.Duration, reported *spec.ReportedStatus) bool {
	if reported == nil || reported.Epoch != m.Epoch || reported.UID != m.UID {
		return false
	}
	changed := false
	if m.Running == 0 && running(&reported.Status) {
		m.Running = now
		changed = true
		if m.Delivered == 0 {
			m.Delivered = now
		}
	}
	if m.Ready == 0 && m.Running != 0 && reported.Status.Ready() {
		m.Ready = now
		changed = true
	}
	return changed
}

func running(s *spec.PodStatus) bool {
	return len(s.Containers) > 0 && !slices.ContainsFunc(s.Containers, func(c spec.ContainerStatus) bool { return c.State.Running == nil })
}
