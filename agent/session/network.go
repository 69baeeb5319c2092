package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// Network is the coordinator's view of the pod network.
type Network struct {
	// PodCIDR is the address range of this node's pods. It is the zero Prefix until the coordinator
	// assigns a range to the node.
	PodCIDR netip.Prefix
	// ClusterCIDR contains the pod CIDRs of all nodes.
	ClusterCIDR netip.Prefix
	// Nodes lists the other nodes that have a pod CIDR, sorted by name.
	Nodes []spec.NetworkNode
	// AllowProbeHosts has the address ranges from the coordinator's flag --allow-probe-host.
	AllowProbeHosts []netip.Prefix
	// Settings is nil if no coordinator has sent them to this process. A coordinator of version
	// 0.1.0 sends none.
	Settings *NetworkSettings
}

// NetworkSettings says how the packets of pods travel, and who may reach pods.
type NetworkSettings struct {
	// Tunnel is true if the traffic of pods takes the tunnel. TunnelStandby is true if the node
	// needs a tunnel although it uses direct routes.
	Tunnel, TunnelStandby bool
	// Restricted is true if only pods, Network.Nodes and AccessFrom may reach pods and cluster IPs.
	Restricted bool
	AccessFrom []netip.Prefix
	// ServiceCIDR is the range of cluster IPs.
	ServiceCIDR netip.Prefix
}

// maxNetworkNodes is the number of /24 pod CIDRs in the largest cluster CIDR, a /8.
const maxNetworkNodes = 1 << 16

// networkParts builds a Network value from the coordinator's updates. The first update has the
// complete state, and later ones have changes. One update may span several messages.
type networkParts struct {
	podCIDR, clusterCIDR netip.Prefix
	probeHosts           []netip.Prefix
	settings             *NetworkSettings
	nodes                map[string]spec.NetworkNode
	// began is true once a message with the Full flag has arrived.
	began bool
	// open is true if more messages of the current update will follow.
	open bool
	// digest is the coordinator's hash of the network state. It is 0 unless the last update was
	// applied completely.
	digest uint64
}

// gather applies one part of a network update, and reports whether it was the last part. It leaves
// out an invalid node or range of probe hosts, and the result dropped names one of them. After the
// error err, the session must end.
func (p *networkParts) gather(pb *agentv1.Network) (whole bool, dropped, err error) {
	switch {
	case pb.GetFull() && !p.open:
		p.nodes = map[string]spec.NetworkNode{}
		p.began = true
	case !p.began:
		return false, nil, errors.New("network: an update arrived before the full sync")
	}
	p.open = pb.GetMore()
	p.digest = 0
	if p.podCIDR, err = prefix("pod_cidr", pb.GetPodCidr()); err != nil {
		return false, nil, err
	}
	if p.clusterCIDR, err = prefix("cluster_cidr", pb.GetClusterCidr()); err != nil {
		return false, nil, err
	}
	if pb.GetSettings() != nil {
		p.settings, dropped = networkSettings(pb.GetSettings())
	}
	p.probeHosts = nil
	for _, text := range pb.GetAllowProbeHosts() {
		hosts, err := prefix("allow_probe_hosts", text)
		if err != nil {
			dropped = err
			continue
		}
		p.probeHosts = append(p.probeHosts, hosts)
	}
	for _, name := range pb.GetRemoved() {
		delete(p.nodes, name)
	}
	for _, node := range pb.GetNodes() {
		n, err := wire.NetworkNodeFromProto(node)
		if err != nil {
			dropped = fmt.Errorf("network: node %s: %w", node.GetNode(), err)
			delete(p.nodes, node.GetNode())
			continue
		}
		p.nodes[n.Node] = n
	}
	if len(p.nodes) > maxNetworkNodes {
		return false, nil, fmt.Errorf("network: more than %d nodes", maxNetworkNodes)
	}
	p.digest = pb.GetDigest()
	return !p.open, dropped, nil
}

// networkSettings converts the settings. It leaves out invalid networks, and the result dropped
// names one of them.
func networkSettings(pb *agentv1.NetworkSettings) (s *NetworkSettings, dropped error) {
	s = &NetworkSettings{Tunnel: pb.GetTunnel(), TunnelStandby: pb.GetStandby(), Restricted: pb.GetRestricted()}
	s.ServiceCIDR, dropped = prefix("service_cidr", pb.GetServiceCidr())
	for _, text := range pb.GetAccessFrom() {
		network, err := netip.ParsePrefix(text)
		if err != nil {
			dropped = fmt.Errorf("network: access_from: %w", err)
			continue
		}
		s.AccessFrom = append(s.AccessFrom, network)
	}
	return s, dropped
}

// testTunnel tests the tunnel to a node, and sends the report to the coordinator.
func (o *connection) testTunnel(ctx context.Context, w *responseWriter, pb *agentv1.TunnelTest) error {
	if o.cfg.TestTunnel == nil {
		return errors.New("tunnel test: this node has no pod network")
	}
	pods, err := netip.ParsePrefix(pb.GetPodCidr())
	if err != nil {
		return fmt.Errorf("tunnel test: %w", err)
	}
	report := &agentv1.TunnelReport{}
	if err := o.cfg.TestTunnel(ctx, pods); err != nil {
		report.Failure = err.Error()
	}
	return w.send(&agentv1.AnswerRequest{Answer: &agentv1.AnswerRequest_TunnelReport{TunnelReport: report}})
}

// prefix parses a CIDR. An empty text yields the zero Prefix.
func prefix(field, text string) (netip.Prefix, error) {
	if text == "" {
		return netip.Prefix{}, nil
	}
	p, err := netip.ParsePrefix(text)
	if err != nil {
		return p, fmt.Errorf("network: %s: %w", field, err)
	}
	return p, nil
}

func (p *networkParts) network() Network {
	n := Network{PodCIDR: p.podCIDR, ClusterCIDR: p.clusterCIDR, AllowProbeHosts: p.probeHosts, Settings: p.settings}
	for _, name := range slices.Sorted(maps.Keys(p.nodes)) {
		n.Nodes = append(n.Nodes, p.nodes[name])
	}
	return n
}

// listTimeout limits a request for dead endpoints.
const listTimeout = 3 * time.Second

// announceDeadEndpoints calls Config.DeadEndpoints. ctx must end with the session.
func (o *connection) announceDeadEndpoints(ctx context.Context, revision int64) {
	if o.cfg.DeadEndpoints == nil {
		return
	}
	o.cfg.DeadEndpoints(revision, func(after int64) (spec.DeadEndpoints, error) {
		limited, cancel := context.WithTimeout(ctx, listTimeout)
		defer cancel()
		pb, err := o.client.ListDeadEndpoints(limited, &agentv1.ListDeadEndpointsRequest{AfterRevision: after})
		if err != nil {
			return spec.DeadEndpoints{}, cmp.Or(ctx.Err(), err)
		}
		endpoints, dropped := wire.DeadEndpointsFromProto(pb)
		if dropped != nil {
			o.deps.Log.Warn("an invalid dead endpoint is dropped", "err", dropped)
		}
		return endpoints, nil
	})
}
