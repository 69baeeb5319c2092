package session

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/agent/container"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
)

// report sends the status of all local pods and probes. It then starts the goroutines in g that
// send every change.
func (o *connection) report(ctx context.Context, g *errgroup.Group) error {
	statuses, complete := o.deps.Pods.All(ctx)
	o.deps.Results.resync(o.deps.Probes.States)
	if err := o.sendStatuses(ctx, o.withoutStored(statuses), complete); err != nil {
		return err
	}
	g.Go(func() error { return o.reportUsage(ctx) })
	g.Go(func() error { return o.reportRestarts(ctx) })
	g.Go(func() error {
		for {
			statuses, err := o.deps.Pods.Next(ctx, batchStatuses)
			if err != nil {
				return err
			}
			if err := o.sendStatuses(ctx, statuses, false); err != nil {
				return err
			}
		}
	})
	g.Go(func() error {
		for {
			if !wake.Wait(ctx, o.deps.Results.changed) {
				return ctx.Err()
			}
			// Send verdicts now instead of waiting for the next lease renewal.
			if err := o.sendResults(ctx); err != nil {
				return err
			}
		}
	})
	return nil
}

// withoutStored filters out the statuses that the coordinator has already stored, and returns the
// rest. The filtered statuses are not sent, so the coordinator will not acknowledge them.
// withoutStored therefore acknowledges them to the runner.
func (o *connection) withoutStored(statuses []spec.ReportedStatus) (rest []spec.ReportedStatus) {
	var stored []container.PodRef
	o.mu.Lock()
	for i, s := range statuses {
		if digest := o.storedStatuses[s.UID]; digest != 0 && digest == wire.StatusDigest(&statuses[i]) {
			stored = append(stored, container.PodRef{UID: s.UID, Epoch: s.Epoch})
		} else {
			rest = append(rest, s)
		}
	}
	clear(o.storedStatuses)
	o.mu.Unlock()
	if len(stored) > 0 {
		o.deps.Pods.Acked(stored, nil)
	}
	return rest
}

// sendResults sends all queued probe attempts and verdicts.
func (o *connection) sendResults(ctx context.Context) error {
	o.sendingResults.Lock()
	defer o.sendingResults.Unlock()
	for {
		batch := o.batch(true)
		if batch == nil {
			return nil
		}
		err := o.push(ctx, &agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Results{Results: batch}})
		if err != nil || len(batch.GetChanges()) < maxChanges {
			return err
		}
	}
}

// sendStatuses sends the queued probe verdicts first, and then the statuses. A verdict often causes
// a status change. With this order, the coordinator can store both in one transaction.
func (o *connection) sendStatuses(ctx context.Context, statuses []spec.ReportedStatus, complete bool) error {
	if err := o.sendResults(ctx); err != nil {
		return err
	}
	for first := true; first || len(statuses) > 0; first = false {
		batch := &agentv1.StatusBatch{}
		for size := 0; len(statuses) > 0 && len(batch.GetStatuses()) < batchStatuses && size < batchBytes; statuses = statuses[1:] {
			pb := wire.ReportedStatusToProto(&statuses[0])
			batch.Statuses = append(batch.Statuses, pb)
			size += proto.Size(pb)
		}
		batch.Complete = complete && len(statuses) == 0
		if err := o.push(ctx, &agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Statuses{Statuses: batch}}); err != nil {
			return err
		}
	}
	return nil
}

// reportRestarts sends the restart state of every pod whose Deployment limits how many pods the
// liveness probes may restart at a time.
// After the first report, it sends each change.
func (o *connection) reportRestarts(ctx context.Context) error {
	for all := true; ; all = false {
		reports, err := o.deps.Pods.NextRestarts(ctx, all)
		if err != nil {
			return err
		}
		for part := range slices.Chunk(reports, wire.MaxRestartBatch) {
			pb := wire.RestartReportsToProto(part)
			if err := o.push(ctx, &agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Restarts{Restarts: pb}}); err != nil {
				return err
			}
		}
	}
}

func infoMessage(info spec.NodeInfo) *agentv1.ConnectRequest {
	return &agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Info{Info: wire.NodeInfoToProto(&info)}}
}

// reportNodeInfo sends the node info whenever it changes.
func (o *connection) reportNodeInfo(ctx context.Context) error {
	for {
		if !wake.Wait(ctx, o.cfg.NodeInfoChanged) {
			return ctx.Err()
		}
		if err := o.push(ctx, infoMessage(o.cfg.NodeInfo())); err != nil {
			return err
		}
	}
}

func (o *connection) reportEvents(ctx context.Context) error {
	for {
		events, err := o.deps.Events.Next(ctx, batchEvents)
		if err != nil {
			return err
		}
		batch := &agentv1.EventBatch{}
		for i := range events {
			batch.Events = append(batch.Events, wire.EventToProto(&events[i]))
		}
		if err := o.push(ctx, &agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Events{Events: batch}}); err != nil {
			return err
		}
	}
}

// Usage contains the methods of usage.Meter that a session calls.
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

// withHandles pairs each container's usage with its handle, the number that identifies the
// container on the wire. It omits containers of pods that are not assigned.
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
