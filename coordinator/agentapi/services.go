package agentapi

import (
	"time"

	"github.com/musterhq/muster/coordinator/network/endpoints"
	"github.com/musterhq/muster/coordinator/store/fleet"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// drainDelay is the maximum delay between removing a pod from its Services and stopping the pod.
// During the delay, all nodes update their forwarding rules, and cached DNS answers expire. So no
// request is lost, even if the program exits immediately on SIGTERM.
const drainDelay = time.Second

// draining reports whether the request to stop a pod must be delayed, so that Services can first
// stop sending traffic to the pod.
// The delay is drainDelay, but at most a quarter of the grace period. A timer wakes the session
// when the delay ends.
func (d *Dispatch) draining(s *session, p *fleet.Pod) bool {
	sent, known := s.sent[p.UID]
	mustStop := p.Deleting() || p.Stop != nil
	if !known || sent.ending || sent.epoch != p.Epoch || !mustStop || p.WithoutSandbox() {
		return false
	}
	delay := min(drainDelay, p.Spec.TerminationGrace/4)
	if p.Deleting() {
		delay = min(drainDelay, p.DeleteGrace/4)
	}
	if sent.drainStart.IsZero() && d.deps.Endpoints.HasSubstitute(p.Key()) {
		sent.drainStart = time.Now()
		time.AfterFunc(delay, s.wake)
	}
	return time.Since(sent.drainStart) < delay
}

// sendServices sends the addresses and endpoints of changed Services to the agent. The first call
// in a session sends all Services, and must pass full=true.
func (d *Dispatch) sendServices(stream connectStream, s *session, w *endpoints.Watch, full bool) error {
	names, _ := w.Take()
	var changed []*serviceRoute
	var removed []*agentv1.ObjectKey
	for _, name := range names {
		was, sent := s.sentServices[name]
		switch is := d.serviceRoute(name, s.node); {
		case is != nil && is.digest != was:
			s.sentServices[name] = is.digest
			changed = append(changed, is)
			s.servicesDigest ^= was ^ is.digest
		case is == nil && sent:
			delete(s.sentServices, name)
			removed = append(removed, &agentv1.ObjectKey{Namespace: name.Namespace, Name: name.Name})
			s.servicesDigest ^= was
		}
	}
	if !full && len(changed)+len(removed) == 0 {
		return nil
	}
	cidr := d.cfg.ServiceCIDR.String()
	digest := s.servicesDigest ^ wire.Digest(cidr, d.origin)
	if digest == s.known.GetServices() {
		full, changed = false, nil
	}
	convert := func(r *serviceRoute) *agentv1.NamedService { return wire.NamedServiceToProto(r.name, r.route) }
	return wire.SendChunks(changed, removed, convert, func(chunk []*agentv1.NamedService, removed []*agentv1.ObjectKey, more bool) error {
		m := &agentv1.Services{Full: full, Cidr: cidr, Services: chunk, Removed: removed, More: more, Digest: lastOnly(digest, more)}
		return stream.Send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Services{Services: m}})
	})
}

// serviceRoute is the route of a Service with its digest. Sessions with the same route share it.
type serviceRoute struct {
	name   spec.ObjectName
	route  *spec.ServiceRoute
	digest uint64
}

func newServiceRoute(name spec.ObjectName, route *spec.ServiceRoute) *serviceRoute {
	return &serviceRoute{name, route, wire.MessageDigest(wire.NamedServiceToProto(name, route))}
}

// serviceRoute returns the current route of a Service for a node, or nil if the Service does not
// exist.
func (d *Dispatch) serviceRoute(name spec.ObjectName, node string) *serviceRoute {
	if own := d.deps.Endpoints.IsolatedRoute(name, node); own != nil {
		return newServiceRoute(name, own)
	}
	route := d.deps.Endpoints.Route(name)
	if route == nil {
		d.services.Delete(name)
		return nil
	}
	if last, ok := d.services.Load(name); ok && last.(*serviceRoute).route == route {
		return last.(*serviceRoute)
	}
	r := newServiceRoute(name, route)
	d.services.Store(name, r)
	return r
}
