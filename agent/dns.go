package agent

import (
	"cmp"
	"context"
	"net/netip"
	"strings"

	"github.com/musterhq/muster/agent/dns"
	"github.com/musterhq/muster/agent/dns/daemon"
	"github.com/musterhq/muster/agent/network/proxy"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
)

// buildServices builds the Service proxy and the client that runs the DNS server.
func (a *Agent) buildServices(context.Context) error {
	cfg := proxy.Config{Cluster: identity.ClusterHash(a.cert.creds.Load().CA), Node: a.cfg.Node, Address: a.address.IP}
	cfg.Conflict = func(s spec.ObjectName, why string) {
		a.nodeEvent(true, "NodePortConflict", "A node port of service "+s.String()+" is closed on this node: "+why)
	}
	a.services = newServices(cfg, a.podNet, dns.NewNames(), a.infoChanged, a.log)
	server := daemon.Config{
		DataDir: a.dir.Path(), Program: a.dnsProgram(), Names: a.services.names, Clients: a.dnsClients, Throttled: a.dnsThrottled,
		FirstPod: a.firstPod,
	}
	if a.podNet != nil {
		server.Address = a.podNet.Gateway
	} else {
		// Without a pod network, the DNS server listens on one of the loopback addresses reserved
		// for this node.
		ip := netip.AddrFrom4([4]byte{127, 77, byte(cmp.Or(a.guard.Info().Node, 255)), 53})
		server.Address = func() netip.Addr { return ip }
		server.AnyPort = true
	}
	a.dns = daemon.NewClient(server, a.log)
	return nil
}

// dnsClients returns the addresses of this machine and of the cluster's pods.
func (a *Agent) dnsClients() []netip.Prefix {
	ip := a.address.IP()
	clients := []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8"), netip.PrefixFrom(ip, ip.BitLen())}
	if a.podNet != nil {
		clients = append(clients, a.podNet.Prefixes()...)
	}
	return clients
}

// dnsThrottled records an event about the pod that has hit a limit of the DNS server. Pods without
// their own network share the node's addresses, so the event for such an address is about the node.
func (a *Agent) dnsThrottled(from netip.Addr, message string) {
	if !a.runner.WarnPodAt(from.String(), spec.ReasonDNSThrottled, message) {
		a.nodeEvent(true, spec.ReasonDNSThrottled, message+" (from "+from.String()+")")
	}
}

// dnsAddress returns the address of the DNS server, or "" while it is not listening.
func (a *Agent) dnsAddress() string {
	if at := a.dns.Bound(); at.IsValid() {
		return at.String()
	}
	return ""
}

// resolvConf returns a pod's /etc/resolv.conf. server is the address of the DNS server, and
// nodeResolv is usually dns.NodeResolv.
func (a *Agent) resolvConf(p *spec.Pod, server netip.AddrPort, nodeResolv func(ownNetwork bool) string) string {
	at := ""
	switch {
	case a.podNet != nil:
		at = a.podNet.Gateway().String() // the gateway exists, because pods start only after the node has a pod CIDR
	case server.Port() == dns.Port:
		at = server.Addr().String()
	}
	text, omitted := dns.ResolvConf(p, at, nodeResolv(a.podNet != nil && !p.Spec.HostNetwork))
	if len(omitted) > 0 {
		a.events.Record(p.Reference("Pod"), spec.EventWarning, "DNSConfigForming",
			"resolv.conf has room for 3 name servers and 32 search domains of 2048 characters in total. Omitted: "+strings.Join(omitted, " "))
	}
	return text
}
