package agentapi

import (
	"slices"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// RestartLimiter decides which pods may be restarted after a liveness failure. *restarts.Table
// implements it.
type RestartLimiter interface {
	// Permit returns the limiter's current decision on whether the agent may restart the pod. The
	// bool is false if the limiter does not apply to the pod.
	Permit(v *store.View, p *fleet.Pod) (spec.RestartPermit, bool)
	// Observe records what a node's agent reports about the liveness restarts of its pods.
	Observe(node string, words []spec.RestartReport)
}

// sendRestartPermits tells the agent which of its pods the restart limiter allows to restart. It
// sends the whole list, but only after a change. pods must be sorted by UID.
func (d *Dispatch) sendRestartPermits(stream connectStream, s *session, v *store.View, pods []fleet.Pod) error {
	var now []spec.RestartPermit
	for i := range pods {
		if g, ok := d.deps.Restarts.Permit(v, &pods[i]); ok {
			now = append(now, g)
		}
	}
	if slices.Equal(now, s.sentPermits) {
		return nil
	}
	s.sentPermits = now
	permits := wire.RestartPermitsToProto(now)
	return stream.Send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_RestartPermits{RestartPermits: permits}})
}

// handleRestarts passes an agent's reports about liveness restarts to the restart limiter, unless a
// newer session has replaced s.
func (d *Dispatch) handleRestarts(s *session, pb *agentv1.RestartBatch) {
	reports, err := wire.RestartReportsFromProto(pb)
	d.logInvalid(s, "restarts", err)
	if d.session(s.node, s.number) == s {
		d.deps.Restarts.Observe(s.node, reports)
	}
}
