package agentapi

import (
	"time"

	"github.com/musterhq/muster/coordinator/podresults/usage"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// handleUsage records an agent's report of resource usage. It ignores the containers of pods that
// have been removed.
func (d *Dispatch) handleUsage(s *session, pb *agentv1.UsageBatch) {
	u, containers, err := wire.UsageBatchFromProto(pb, time.Now())
	if err != nil {
		d.logInvalid(s, "usage", err)
		return
	}
	r := &usage.Report{
		Session: s.number, At: u.At, Window: u.Window, Machine: u.Machine, Agent: u.Agent, Supervisors: u.Supervisors, Probes: u.Probes,
		Containers: make([]usage.Container, 0, len(containers)),
	}
	s.mu.Lock()
	for _, c := range containers {
		if of, i := s.handles.find(c.Handle, nil); of != nil {
			r.Containers = append(r.Containers,
				usage.Container{UID: of.uid, Epoch: of.epoch, Name: of.containers[i/len(spec.ProbeKinds)], Usage: c.Usage})
		}
	}
	s.mu.Unlock()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.sessions[s.node] == s { // ignore reports from closed sessions
		d.deps.Usage.Put(s.node, r)
	}
}
