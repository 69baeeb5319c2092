package pod

import (
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// DetailRequest is something that the machine wants to keep of an instance and that others know: answer with Keep.
type DetailRequest struct {
	Container, Instance string
	// Probe asks for its last attempts; 0 asks for the memory that the instance was last seen with.
	Probe spec.ProbeKind
}

// StopRequest is how an instance was asked to end.
type StopRequest struct {
	// Instance is its id.
	Instance string
	Probe    spec.ProbeKind
	Hook     bool
	Why      string
	Time     time.Time
	Grace    time.Duration
	Attempts []spec.Attempt
}

// recordStop notes that an instance was asked to end, and what led to it. A grace that is shortened is noted, the first reason stays.
func (c *container) recordStop(now time.Time, g time.Duration, why string, probe spec.ProbeKind) (first bool) {
	if c.Stop != nil && c.Stop.Instance == c.Instance.ID {
		c.Stop.Grace = now.Add(g).Sub(c.Stop.Time)
		return false
	}
	c.Stop = &StopRequest{Instance: c.Instance.ID, Probe: probe, Hook: c.hookFailed(), Why: why, Time: wall(now), Grace: g}
	return true
}

// recordTermination keeps how an instance has ended.
func (c *container) recordTermination(in *Instance) {
	if n := len(c.Terminations); n > 0 && c.Terminations[n-1].Attempt >= in.Attempt {
		return
	}
	end := spec.TerminationRecord{Terminated: *terminated(in), Attempt: in.Attempt}
	if s := c.Stop; s != nil && s.Instance == in.ID {
		end.Probe, end.HookFailed, end.Why, end.StopTime, end.Grace, end.Attempts = s.Probe, s.Hook, s.Why, s.Time, s.Grace, s.Attempts
	}
	c.Stop, c.needsMemory = nil, in.Reason == reasonOOMKilled
	// A new array: Memory may have given the old one away.
	c.Terminations = append(append([]spec.TerminationRecord(nil), c.Terminations[max(0, len(c.Terminations)-spec.MaxTerminationRecords+1):]...), end)
}

// AddDetails answers Asked: the attempts of the instance that was asked for, oldest first, of which the newest are kept; or its memory.
func (m *Machine) AddDetails(a DetailRequest, attempts []spec.Attempt, memory int64, at time.Time) {
	c := m.containers[a.Container]
	if c == nil {
		return
	}
	if a.Probe != 0 {
		if c.Stop != nil && c.Stop.Instance == a.Instance {
			s := *c.Stop
			s.Attempts = attempts[max(0, len(attempts)-spec.MaxRecordedAttempts):]
			c.Stop = &s
		}
		return
	}
	if n := len(c.Terminations); n > 0 && c.Terminations[n-1].ID == a.Instance && memory > 0 {
		c.Terminations = append([]spec.TerminationRecord(nil), c.Terminations...)
		c.Terminations[n-1].MemoryBytes, c.Terminations[n-1].MemoryTime = memory, wall(at)
	}
}

// requestMemory asks for the memory of instances that were killed for want of it.
func (m *Machine) requestMemory(plan *Plan) {
	for name, c := range m.containers {
		if c.needsMemory {
			c.needsMemory = false
			plan.DetailRequests = append(plan.DetailRequests, DetailRequest{Container: name, Instance: c.Terminations[len(c.Terminations)-1].ID})
		}
	}
}

// reasonOOMKilled is the runtime's word for an instance that took more memory than it may.
const reasonOOMKilled = "OOMKilled"

// History is what is kept of a container at a moment; nil for one that there is not.
func (m *Machine) History(now time.Time, name string) *spec.ContainerHistory {
	c := m.containers[name]
	if c == nil {
		return nil
	}
	e := &spec.ContainerHistory{Container: name, Terminations: c.Terminations, Backoff: c.Backoff.Delay}
	if c.running() && now.Sub(c.Backoff.Stamp) > BackoffReset {
		e.Backoff = 0
	}
	if c.Instance != nil && !c.Instance.Running {
		if w := c.Backoff.wait(now, c.endTime(now), c.nextAttempt()); w > 0 {
			e.RestartTime = wall(now.Add(w))
		}
	}
	return e
}

// DropAttempts gives up the attempts that are kept with ends, for a record that would become too large.
func (m *Checkpoint) DropAttempts() {
	for name, cm := range m.Containers {
		ends := append([]spec.TerminationRecord(nil), cm.Terminations...)
		for i := range ends {
			ends[i].Attempts = nil
		}
		cm.Terminations = ends
		if cm.Stop != nil {
			s := *cm.Stop
			s.Attempts = nil
			cm.Stop = &s
		}
		m.Containers[name] = cm
	}
}
