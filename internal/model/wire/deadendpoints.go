package wire

import (
	"fmt"
	"net/netip"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// DeadEndpointsToProto converts a list of dead endpoints.
func DeadEndpointsToProto(d spec.DeadEndpoints) *agentv1.ListDeadEndpointsResponse {
	format := func(addresses []netip.AddrPort) (texts []string) {
		for _, a := range addresses {
			texts = append(texts, a.String())
		}
		return texts
	}
	return &agentv1.ListDeadEndpointsResponse{Dead: format(d.Dead), Reusable: format(d.Reusable), Revision: d.Revision, More: d.More}
}

// DeadEndpointsFromProto is the inverse of DeadEndpointsToProto. It leaves out invalid addresses,
// and the error names one of them.
func DeadEndpointsFromProto(pb *agentv1.ListDeadEndpointsResponse) (d spec.DeadEndpoints, dropped error) {
	parse := func(texts []string) (addresses []netip.AddrPort) {
		for _, text := range texts {
			a, err := netip.ParseAddrPort(text)
			if err != nil || !a.Addr().Is4() {
				dropped = fmt.Errorf("dead endpoint %.64q: must be an IPv4 address with a port", text)
				continue
			}
			addresses = append(addresses, a)
		}
		return addresses
	}
	d = spec.DeadEndpoints{Dead: parse(pb.GetDead()), Reusable: parse(pb.GetReusable()), Revision: pb.GetRevision(), More: pb.GetMore()}
	return d, dropped
}
