package session

import (
	"net/netip"

	"github.com/musterhq/muster/agent/runner"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// servicesParts puts together what comes in parts. The size of a set is bounded by the coordinator's: an agent trusts it with its
// pods.
type servicesParts struct{ set spec.ServiceUpdate }

// gather adds one message, and tells whether it ends a set.
func (p *servicesParts) gather(pb *agentv1.Services) bool {
	if p.set.Services == nil {
		p.set.Services = map[spec.ObjectName]*spec.ServiceRoute{}
	}
	p.set.Full = pb.GetFull()
	p.set.CIDR, _ = netip.ParsePrefix(pb.GetCidr()) // an older coordinator sends none
	for _, s := range pb.GetServices() {
		name, route := wire.NamedServiceFromProto(s)
		p.set.Services[name] = route
	}
	for _, k := range pb.GetRemoved() {
		p.set.Services[spec.ObjectName{Namespace: k.GetNamespace(), Name: k.GetName()}] = nil
	}
	return !pb.GetMore()
}

func (p *servicesParts) take() spec.ServiceUpdate {
	set := p.set
	p.set = spec.ServiceUpdate{}
	return set
}

// configsParts puts together what comes in parts.
type configsParts struct{ set runner.Configs }

// gather adds one message, and tells whether it ends a set.
func (p *configsParts) gather(pb *agentv1.Configs) bool {
	if p.set.Values == nil {
		p.set.Values = map[spec.ConfigKey]map[string][]byte{}
	}
	p.set.Full = pb.GetFull()
	for _, k := range pb.GetRemoved() {
		p.set.Removed = append(p.set.Removed, wire.ConfigKeyFromProto(k))
	}
	for _, o := range pb.GetObjects() {
		values := o.GetData()
		if values == nil {
			values = map[string][]byte{} // it is there, with nothing in it
		}
		p.set.Values[wire.ConfigKeyFromProto(o.GetKey())] = values
	}
	return !pb.GetMore()
}

func (p *configsParts) take() runner.Configs {
	set := p.set
	p.set = runner.Configs{}
	return set
}
