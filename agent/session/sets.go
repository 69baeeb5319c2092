package session

import (
	"net/netip"

	"github.com/musterhq/muster/agent/runner"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// servicesParts assembles a Service update that spans several messages. It trusts the coordinator to limit the total size.
type servicesParts struct{ set spec.ServiceUpdate }

// gather adds one message and reports whether it completes the update.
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

// configsParts assembles an update of ConfigMaps and Secrets that spans several messages.
type configsParts struct{ set runner.Configs }

// gather adds one message and reports whether it completes the update.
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
			values = map[string][]byte{} // nil would mean that the object does not exist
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
