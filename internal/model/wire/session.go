package wire

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// NetworkNodeToProto converts the route to a node's pods.
func NetworkNodeToProto(n spec.NetworkNode) *agentv1.NetworkNode {
	return &agentv1.NetworkNode{Node: n.Node, Address: n.Address.String(), PodCidr: n.PodCIDR.String()}
}

// NetworkNodeFromProto is the inverse of NetworkNodeToProto.
func NetworkNodeFromProto(pb *agentv1.NetworkNode) (spec.NetworkNode, error) {
	address, err := netip.ParseAddr(pb.GetAddress())
	if err != nil {
		return spec.NetworkNode{}, fmt.Errorf("address: %w", err)
	}
	cidr, err := netip.ParsePrefix(pb.GetPodCidr())
	if err != nil {
		return spec.NetworkNode{}, fmt.Errorf("pod_cidr: %w", err)
	}
	return spec.NetworkNode{Node: pb.GetNode(), Address: address, PodCIDR: cidr}, nil
}

// NamedServiceToProto converts the route of a Service to a message for agents.
func NamedServiceToProto(name spec.ObjectName, r *spec.ServiceRoute) *agentv1.NamedService {
	policy := func(local bool) musterv1.TrafficPolicy {
		if local {
			return musterv1.TrafficPolicy_TRAFFIC_POLICY_LOCAL
		}
		return musterv1.TrafficPolicy_TRAFFIC_POLICY_UNSPECIFIED
	}
	pb := &agentv1.NamedService{
		Key: &agentv1.ObjectKey{Namespace: name.Namespace, Name: name.Name}, Endpoints: enc.endpointList(r.Endpoints),
		Terminating: enc.endpointList(r.Terminating), Unreachable: r.Unreachable,
		Spec: &musterv1.ServiceSpec{
			ExternalName: r.ExternalName, SessionAffinitySeconds: int32(r.Affinity / time.Second),
			InternalTrafficPolicy: policy(r.InternalLocal), ExternalTrafficPolicy: policy(r.ExternalLocal),
		},
	}
	if r.ClusterIP.IsValid() {
		pb.Spec.ClusterIp = r.ClusterIP.String()
	}
	for _, p := range r.Ports {
		protocol := encodeProtocol(p.Protocol)
		pb.Ports = append(pb.Ports, &musterv1.EndpointPort{Name: p.Name, Protocol: protocol, Port: p.DirectPort})
		pb.Spec.Ports = append(pb.Spec.Ports, &musterv1.ServicePort{Name: p.Name, Protocol: protocol, Port: p.Port, NodePort: p.NodePort})
	}
	return pb
}

// NamedServiceFromProto is the inverse of NamedServiceToProto.
func NamedServiceFromProto(pb *agentv1.NamedService) (spec.ObjectName, *spec.ServiceRoute) {
	s := pb.GetSpec()
	// Ignore the errors that the parsers below record, because one invalid Service must not end the
	// agent's session. If an endpoint has an unknown protocol, that protocol matches none of the
	// Service's ports.
	r := &spec.ServiceRoute{
		ExternalName: s.GetExternalName(), Endpoints: dec.endpointList(&parser{}, pb.GetEndpoints()), Unreachable: pb.GetUnreachable(),
		Terminating:   dec.endpointList(&parser{}, pb.GetTerminating()),
		Affinity:      time.Duration(s.GetSessionAffinitySeconds()) * time.Second,
		InternalLocal: localOnly(s.GetInternalTrafficPolicy()), ExternalLocal: localOnly(s.GetExternalTrafficPolicy()),
	}
	r.ClusterIP, _ = netip.ParseAddr(s.GetClusterIp())
	for i, p := range pb.GetPorts() {
		protocol, err := parseEnum(p.GetProtocol(), decodeProtocol)
		if err != nil {
			// Skip a port with an unknown protocol. The node then does not open that port.
			continue
		}
		port := spec.RoutePort{Name: p.GetName(), Protocol: protocol, DirectPort: p.GetPort()}
		if own := s.GetPorts(); i < len(own) {
			port.Port = own[i].GetPort()
			port.NodePort = own[i].GetNodePort()
		}
		r.Ports = append(r.Ports, port)
	}
	return spec.ObjectName{Namespace: pb.GetKey().GetNamespace(), Name: pb.GetKey().GetName()}, r
}

// localOnly reports whether the policy allows only endpoints on the same node. It treats an unknown
// policy as LOCAL, because LOCAL is the most restrictive policy.
func localOnly(p musterv1.TrafficPolicy) bool {
	return cmp.Or(Text(p), spec.TrafficCluster) != spec.TrafficCluster
}

// ConfigKeyToProto converts the name of a ConfigMap or Secret.
func ConfigKeyToProto(k spec.ConfigKey) *agentv1.ConfigKey {
	return &agentv1.ConfigKey{Kind: encodeConfigKind(k.Kind), Namespace: k.Namespace, Name: k.Name}
}

// ConfigKeyFromProto is the inverse of ConfigKeyToProto.
func ConfigKeyFromProto(pb *agentv1.ConfigKey) spec.ConfigKey {
	return spec.ConfigKey{Kind: Text(pb.GetKind()), Namespace: pb.GetNamespace(), Name: pb.GetName()}
}

// ContainerHistoryToProto converts a container's recent terminations and probe attempts.
func ContainerHistoryToProto(h *spec.ContainerHistory) *agentv1.ContainerHistory {
	pb := enc.containerHistory(h)
	for i, t := range h.Terminations {
		for _, a := range t.Attempts {
			record := pb.Terminations[i]
			record.Attempts = append(record.Attempts, ProbeAttemptToProto(spec.ProbeID{Container: h.Container, Kind: t.Probe}, &a))
		}
	}
	return pb
}

// ContainerHistoryFromProto is the inverse of ContainerHistoryToProto, except that probe IDs lack
// the pod's UID. It rejects lists that exceed their limits. It leaves out unknown enum values, and
// the attempts that it can't read.
func ContainerHistoryFromProto(pb *agentv1.ContainerHistory) (*spec.ContainerHistory, error) {
	const maxResults = len(spec.ProbeKinds) * spec.MaxRecordedAttempts
	if ends, results := len(pb.GetTerminations()), len(pb.GetResults()); ends > spec.MaxTerminationRecords || results > maxResults {
		return nil, fmt.Errorf("%d terminations and %d results, at most %d and %d", ends, results, spec.MaxTerminationRecords, maxResults)
	}
	for i, end := range pb.GetTerminations() {
		if n := len(end.GetAttempts()); n > spec.MaxRecordedAttempts {
			return nil, fmt.Errorf("terminations[%d].attempts: %d, at most %d", i, n, spec.MaxRecordedAttempts)
		}
	}
	known := WithoutUnknownEnums(pb)
	for _, end := range known.GetTerminations() {
		end.Attempts = slices.DeleteFunc(end.Attempts, isInvalidAttempt)
	}
	h, err := parse(known, dec.containerHistory)
	for _, a := range known.GetResults() {
		var p parser
		id := spec.ProbeID{Container: a.GetContainer(), Kind: decodeProbeKind(&p, a.GetKind())}
		attempt := dec.attempt(&p, a)
		if p.invalid == nil {
			h.Results = append(h.Results, spec.ProbeAttempt{ID: id, Attempt: attempt})
		}
	}
	return h, err
}
