package session

import (
	"context"
	"time"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// Usage is the part of usage.Meter that a session uses.
type Usage interface {
	Next(ctx context.Context, after uint64) (spec.NodeUsage, uint64, error)
}

// reportUsage sends the latest measurement of resource usage, and then every new one.
func (o *connection) reportUsage(ctx context.Context) error {
	if o.deps.Usage == nil {
		return nil
	}
	for last := uint64(0); ; {
		u, number, err := o.deps.Usage.Next(ctx, last)
		if err != nil {
			return err
		}
		last = number
		batch := wire.UsageBatchToProto(&u, time.Since(u.At), o.withHandles(u.Containers))
		if err := o.push(ctx, &agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Usage{Usage: batch}}); err != nil {
			return err
		}
	}
}

// withHandles pairs each container's usage with its handle. It omits containers of pods that are not assigned.
func (o *connection) withHandles(containers []spec.ContainerUsage) []wire.HandleUsage {
	o.mu.Lock()
	defer o.mu.Unlock()
	var out []wire.HandleUsage
	for _, c := range containers {
		h, ok := o.handles[spec.ProbeID{PodUID: c.PodUID, Container: c.Container, Kind: spec.Liveness}]
		if ok && len(out) < wire.MaxUsages {
			out = append(out, wire.HandleUsage{Handle: h, Usage: c.Usage})
		}
	}
	return out
}
