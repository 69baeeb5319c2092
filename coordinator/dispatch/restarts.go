package dispatch

import (
	"cmp"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// RestartLimiter decides which pods may be restarted after a liveness failure. *restarts.Table implements it.
type RestartLimiter interface {
	// Permit returns the limiter's current decision on whether the agent may restart the pod. The bool is false if the limiter
	// does not apply to the pod.
	Permit(v *store.View, p *fleet.Pod) (spec.RestartPermit, bool)
	// Observe records what a node's agent reports about the liveness restarts of its pods.
	Observe(node string, words []spec.RestartReport)
}

// sendRestartPermits tells the agent which of its pods the restart limiter allows to restart. It sends the whole list, but only
// after a change.
func (d *Dispatch) sendRestartPermits(stream connectStream, s *session) error {
	v := d.deps.Cache.View()
	var now []spec.RestartPermit
	for _, sent := range s.sent {
		p, ok := fleet.LookupPod(v, sent.name)
		if !ok || p.Epoch != sent.epoch {
			continue // the pod was deleted or has a new binding; the agent will be told in a later update
		}
		if g, ok := d.deps.Restarts.Permit(v, &p); ok {
			now = append(now, g)
		}
	}
	slices.SortFunc(now, func(a, b spec.RestartPermit) int { return cmp.Compare(a.UID, b.UID) })
	if slices.Equal(now, s.sentPermits) {
		return nil
	}
	s.sentPermits = now
	permits := wire.RestartPermitsToProto(now)
	return stream.Send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_RestartPermits{RestartPermits: permits}})
}

// handleRestarts passes an agent's reports about liveness restarts to the restart limiter, unless a newer session has replaced s.
func (d *Dispatch) handleRestarts(s *session, pb *agentv1.RestartBatch) error {
	reports, err := wire.RestartReportsFromProto(pb)
	if err != nil {
		return status.Errorf(codes.InvalidArgument, "restarts: %v", err)
	}
	if d.session(s.node, s.number) == s {
		d.deps.Restarts.Observe(s.node, reports)
	}
	return nil
}
