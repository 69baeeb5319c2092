package pod

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// DetailRequest asks the caller of Decide for data that explains why an instance ended. The caller
// answers with Machine.AddDetails, which adds the data to the container's history.
type DetailRequest struct {
	Container, Instance string
	// Probe is the kind of probe whose last attempts are requested. If Probe is zero, the request
	// is for the container's last measured memory use instead.
	Probe spec.ProbeKind
}

// StopRequest records why and when an instance was told to stop.
type StopRequest struct {
	Instance string         `json:"Instance"`
	Probe    spec.ProbeKind `json:"Probe"`
	Hook     bool           `json:"Hook"`
	Why      string         `json:"Why"`
	Time     time.Time      `json:"Time"`
	Grace    time.Duration  `json:"Grace"`
	Attempts []spec.Attempt `json:"Attempts"`
}

// recordStop records a stop request and reports whether it is the first for this instance. Later
// requests only update the grace period.
func (c *container) recordStop(now time.Time, g time.Duration, why string, probe spec.ProbeKind) (first bool) {
	if c.Stop != nil && c.Stop.Instance == c.Instance.ID {
		c.Stop.Grace = now.Add(g).Sub(c.Stop.Time)
		return false
	}
	c.Stop = &StopRequest{Instance: c.Instance.ID, Probe: probe, Hook: c.hookFailed(), Why: why, Time: wall(now), Grace: g}
	return true
}

// recordTermination appends a termination record for the instance, unless its termination is
// already recorded.
func (c *container) recordTermination(in *Instance) {
	if n := len(c.Terminations); n > 0 && c.Terminations[n-1].Attempt >= in.Attempt {
		return
	}
	end := spec.TerminationRecord{Terminated: *terminated(in), Attempt: in.Attempt}
	if s := c.Stop; s != nil && s.Instance == in.ID {
		end.Probe = s.Probe
		end.HookFailed = s.Hook
		end.Why = s.Why
		end.StopTime = s.Time
		end.Grace = s.Grace
		end.Attempts = s.Attempts
	}
	c.Stop = nil
	c.needsMemoryUsage = in.Reason == spec.ReasonOOMKilled
	// Append the record, and keep only the newest MaxTerminationRecords. Copy the slice first,
	// because a Checkpoint may share the old slice.
	c.Terminations = append(slices.Clone(c.Terminations[max(0, len(c.Terminations)-spec.MaxTerminationRecords+1):]), end)
}

// AddDetails adds the requested data to a container's history, to explain why an instance ended.
//
// If a.Probe is set, attempts must contain that probe's attempts, oldest first. Otherwise, memory
// must be the instance's memory use in bytes, measured at the given time.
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
		c.Terminations = slices.Clone(c.Terminations)
		c.Terminations[n-1].MemoryBytes, c.Terminations[n-1].MemoryTime = memory, wall(at)
	}
}

// requestMemory requests the last measured memory use of OOM-killed instances.
func (m *Machine) requestMemory(plan *Plan) {
	for name, c := range m.containers {
		if c.needsMemoryUsage {
			c.needsMemoryUsage = false
			plan.DetailRequests = append(plan.DetailRequests, DetailRequest{Container: name, Instance: c.Terminations[len(c.Terminations)-1].ID})
		}
	}
}

// History returns a container's termination records and current back-off, or nil for an unknown
// container.
func (m *Machine) History(now time.Time, name string) *spec.ContainerHistory {
	c := m.containers[name]
	if c == nil {
		return nil
	}
	e := &spec.ContainerHistory{Container: name, Terminations: c.Terminations, Backoff: c.Backoff.Delay}
	if c.running() && now.Sub(c.Backoff.Stamp) > BackoffReset {
		e.Backoff = 0
	}
	if c.exited() {
		if w := c.Backoff.wait(now, c.endTime(now), c.nextAttempt()); w > 0 {
			e.RestartTime = wall(now.Add(w))
		}
	}
	return e
}

// DropAttempts removes the recorded probe attempts, to shrink a checkpoint that is too large to
// store.
func (m *Checkpoint) DropAttempts() {
	for name, cm := range m.Containers {
		ends := slices.Clone(cm.Terminations)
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
