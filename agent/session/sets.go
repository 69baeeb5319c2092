package session

import (
	"net/netip"

	"github.com/musterhq/muster/agent/runner"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// mergeServices adds one message to an update that may span several. It trusts the coordinator to limit the total size.
func mergeServices(u *spec.ServiceUpdate, pb *agentv1.Services) {
	if u.Services == nil {
		u.Services = map[spec.ObjectName]*spec.ServiceRoute{}
	}
	u.Full = pb.GetFull()
	u.CIDR, _ = netip.ParsePrefix(pb.GetCidr()) // an older coordinator sends none
	for _, s := range pb.GetServices() {
		name, route := wire.NamedServiceFromProto(s)
		u.Services[name] = route
	}
	for _, k := range pb.GetRemoved() {
		u.Services[spec.ObjectName{Namespace: k.GetNamespace(), Name: k.GetName()}] = nil
	}
}

// mergeConfigs adds one message to an update that may span several.
func mergeConfigs(u *runner.Configs, pb *agentv1.Configs) {
	if u.Values == nil {
		u.Values = map[spec.ConfigKey]map[string][]byte{}
	}
	u.Full = pb.GetFull()
	for _, k := range pb.GetRemoved() {
		u.Removed = append(u.Removed, wire.ConfigKeyFromProto(k))
	}
	for _, o := range pb.GetObjects() {
		values := o.GetData()
		if values == nil {
			values = map[string][]byte{} // nil would mean that the object does not exist
		}
		u.Values[wire.ConfigKeyFromProto(o.GetKey())] = values
	}
}
