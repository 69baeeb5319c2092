package dispatch

import (
	"reflect"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/endpoints"
	"github.com/musterhq/muster/coordinator/fleet"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/wire"
)

// maxChunkBytes is the size at which a list for an agent is split into several messages. A single object is never split.
const maxChunkBytes = 1 << 20

// drainDelay is the maximum delay between removing a pod from its Services and stopping the pod. During the delay, all nodes
// update their forwarding rules, and cached DNS answers expire. So no request is lost, even if the program exits immediately on
// SIGTERM.
const drainDelay = time.Second

// draining reports whether the request to stop a pod must be delayed, so that Services can first stop sending traffic to the pod.
// The delay is drainDelay, but at most a quarter of the grace period. A timer wakes the session when the delay ends.
func (d *Dispatch) draining(s *session, p *fleet.Pod) bool {
	sent, known := s.sent[p.UID]
	if !known || sent.ending || sent.epoch != p.Epoch || !p.Deleting() && p.Stop == nil || p.WithoutSandbox() {
		return false
	}
	delay := min(drainDelay, p.Spec.TerminationGrace/4)
	if p.Deleting() {
		delay = min(drainDelay, p.DeleteGrace/4)
	}
	if sent.drainStart.IsZero() && d.deps.Endpoints.HasSubstitute(p.Key()) {
		sent.drainStart = time.Now()
		s.sent[p.UID] = sent
		time.AfterFunc(delay, s.wake)
	}
	return time.Since(sent.drainStart) < delay
}

// sendServices sends the addresses and endpoints of changed Services to the agent. The first call in a session sends all
// Services, and must pass full=true.
func (d *Dispatch) sendServices(stream connectStream, s *session, w *endpoints.Watch, full bool) error {
	names, _ := w.Take()
	m := &agentv1.Services{Full: full}
	size := 0
	flush := func(more bool) error {
		m.More, m.Cidr = more, d.cfg.ServiceCIDR.String()
		if !full && len(m.GetServices())+len(m.GetRemoved()) == 0 {
			return nil
		}
		err := stream.Send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Services{Services: m}})
		m, size = &agentv1.Services{Full: full}, 0
		return err
	}
	for _, name := range names {
		route := d.deps.Endpoints.Route(name)
		if route == nil {
			if _, sent := s.sentServices[name]; sent {
				delete(s.sentServices, name)
				m.Removed = append(m.Removed, &agentv1.ObjectKey{Namespace: name.Namespace, Name: name.Name})
			}
			continue
		}
		was := s.sentServices[name]
		if s.sentServices[name] = route; reflect.DeepEqual(was, route) {
			continue
		}
		pb := wire.NamedServiceToProto(name, route)
		n := proto.Size(pb)
		if size > 0 && size+n > maxChunkBytes {
			if err := flush(true); err != nil {
				return err
			}
		}
		m.Services, size = append(m.Services, pb), size+n
	}
	return flush(false)
}
