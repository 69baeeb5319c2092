package agent

import (
	"context"
	"strings"

	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/agent/network/disconnect"
	"github.com/musterhq/muster/agent/network/hostgw"
	"github.com/musterhq/muster/agent/session"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
)

// openNetwork opens the allocator of pod addresses. In host-gw mode, it also opens the pod network.
// In other modes, it removes any pod network that an earlier agent process has left behind.
func (a *Agent) openNetwork(context.Context) (err error) {
	routed := a.networkMode == spec.NetworkHostGW
	a.podIPs, err = network.Open(network.Config{
		Path: a.path("addresses"), Node: a.guard.Info().Node, NodeAddress: a.address.String, Flat: routed,
	}, a.log)
	if err != nil {
		return err
	}
	cfg := hostgw.Config{
		ID: a.lease.Incarnation().DataDirID, Node: identity.ClusterHash(a.cert.creds.Load().CA) + "/" + a.cfg.Node, Path: a.path("network"),
		Address: a.address.IP(), Problem: a.reportNetwork, AllowCloudMetadata: a.cfg.AllowCloudMetadata,
		Reserved: func(p hostgw.Port) bool {
			return a.ports.reserved.Load().Conflict(spec.HostPort{Protocol: strings.ToUpper(p.Protocol), Number: int32(p.Host)}) != ""
		},
	}
	if routed {
		if a.podNet, err = hostgw.New(cfg, a.podIPs, a.log); err == nil {
			a.onStop(func() { a.podNet.Close() })
		}
	} else if hostgw.Permitted() {
		err = hostgw.Clean(cfg)
	}
	return err
}

// buildCloser builds the part that ends connections to dead endpoints. It needs the same rights as
// the Service proxy. A node on loopback has none, because it forwards nothing to other machines.
func (a *Agent) buildCloser(context.Context) error {
	if a.services.proxy == nil || a.services.loopback {
		return nil
	}
	cfg := disconnect.Config{Cluster: identity.ClusterHash(a.cert.creds.Load().CA), Pods: a.podNamespaces}
	if a.podNet != nil {
		cfg.IsPod = a.podNet.MayBePod
		cfg.Exempt = a.podNet.Transactions()
	}
	a.closer = disconnect.New(cfg, a.log)
	return nil
}

// updateNetwork configures the pod network with the node addresses and pod CIDRs that the
// coordinator has sent.
func (a *Agent) updateNetwork(n session.Network) {
	if err := a.podNet.Set(updatedCluster(a.podNet.Cluster(), n)); err != nil {
		a.log.Error("cannot update the pod network", "err", err)
	}
	a.dns.Refresh()
}

// updatedCluster applies the coordinator's view to c. An older leader sends no settings. The node
// then keeps its tunnel and its filter, because the cluster's settings have not changed.
func updatedCluster(c hostgw.Cluster, n session.Network) hostgw.Cluster {
	c.Own = n.PodCIDR
	c.All = n.ClusterCIDR
	c.ProbeHosts = n.AllowProbeHosts
	c.Nodes = nil
	for _, m := range n.Nodes {
		c.Nodes = append(c.Nodes, hostgw.Node{Name: m.Node, Address: m.Address, Pods: m.PodCIDR})
	}
	if n.Settings == nil {
		return c
	}
	c.Services = n.Settings.ServiceCIDR
	c.Restricted = n.Settings.Restricted
	c.AccessFrom = n.Settings.AccessFrom
	switch {
	case n.Settings.Tunnel:
		c.Tunnel = hostgw.TunnelOn
	case n.Settings.TunnelStandby:
		c.Tunnel = hostgw.TunnelStandby
	default:
		c.Tunnel = hostgw.TunnelOff
	}
	return c
}

// reportNetwork records a problem of the pod network as a node event. An empty problem means that
// the network has recovered.
func (a *Agent) reportNetwork(problem string) {
	if problem == "" {
		a.nodeEvent(false, "NetworkReady", "Pods on all nodes are reachable")
	} else {
		a.nodeEvent(true, "NetworkNotReady", problem)
	}
}

// publishPorts forwards the host ports of a pod. The port numbers have been validated, so they fit
// in a uint16.
func (a *Agent) publishPorts(uid string, ports []spec.Port) error {
	var out []hostgw.Port
	for _, p := range ports {
		out = append(out, hostgw.Port{Protocol: strings.ToLower(p.Protocol), Host: uint16(p.HostPort), Pod: uint16(p.Number)})
	}
	return a.podNet.Publish(uid, out)
}
