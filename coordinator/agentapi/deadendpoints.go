package agentapi

import (
	"context"

	"github.com/musterhq/muster/coordinator/leader/departure"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/wire"
)

// ListDeadEndpoints implements AgentService.
func (d *Dispatch) ListDeadEndpoints(ctx context.Context, r *agentv1.ListDeadEndpointsRequest) (*agentv1.ListDeadEndpointsResponse, error) {
	if _, err := d.deps.Authority.Caller(ctx); err != nil {
		return nil, err
	}
	return wire.DeadEndpointsToProto(d.departures().After(r.GetAfterRevision())), nil
}

// announceDeadEndpoints tells the agent if ListDeadEndpoints has new results.
func (d *Dispatch) announceDeadEndpoints(stream connectStream, s *session) error {
	revision := d.departures().Revision()
	if revision <= s.sentDeadEndpoints {
		return nil
	}
	s.sentDeadEndpoints = revision
	m := &agentv1.DeadEndpointsChanged{Revision: revision}
	return stream.Send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_DeadEndpointsChanged{DeadEndpointsChanged: m}})
}

func (d *Dispatch) departures() departure.Log {
	if d.deps.Departures == nil {
		return nil
	}
	return d.deps.Departures()
}
