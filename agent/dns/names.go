// Package dns resolves the cluster's names for the pods of a node, and forwards other queries to the node's resolvers.
// NAME.NAMESPACE.svc.cluster.local is a Service's virtual address, or its ready pods if it has no address that works on this node.
// POD.NAME.NAMESPACE.svc.cluster.local is one pod, and _PORT._PROTOCOL.NAME.NAMESPACE.svc.cluster.local has SRV records.
// Names keeps the coordinator's last update while there is no session.
package dns

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/spec"
)

// Domain is the cluster's own.
const Domain = "cluster.local."

const (
	zone     = Domain
	services = "svc." + zone
	// ttl is how long an answer may be kept, in seconds: a pod that is ready no more is not asked for longer.
	ttl = 1
)

// Names are the Services of the cluster and where they lead. Its methods may be called from any goroutine.
type Names struct {
	mu sync.RWMutex
	// known is set once they were told in full.
	known bool
	// virtual is whether virtual addresses work on this node.
	virtual bool
	// all has the Services by namespace and name.
	all map[string]map[string]*spec.ServiceRoute
	// hosts has the name of each address.
	hosts map[netip.Addr]string
}

// NewNames knows nothing yet, and says so.
func NewNames() *Names {
	return &Names{all: map[string]map[string]*spec.ServiceRoute{}, hosts: map[netip.Addr]string{}}
}

// SetVirtual sets whether virtual addresses work on this node. Until they do, all Services resolve like headless ones.
func (n *Names) SetVirtual(works bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.virtual = works
}

// Update applies a change. Its cost depends on the changed Services only.
func (n *Names) Update(u spec.ServiceUpdate) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if u.Full {
		n.all, n.hosts, n.known = map[string]map[string]*spec.ServiceRoute{}, map[netip.Addr]string{}, true
	}
	for name, route := range u.Services {
		n.setLocked(name, route)
	}
}

// setLocked replaces a Service; nil removes it.
func (n *Names) setLocked(name spec.ObjectName, route *spec.ServiceRoute) {
	namespace, service := strings.ToLower(name.Namespace), strings.ToLower(name.Name)
	full := service + "." + namespace + "." + services
	old := cmp.Or(n.all[namespace][service], &spec.ServiceRoute{})
	if n.hosts[old.ClusterIP] == full {
		delete(n.hosts, old.ClusterIP)
	}
	for _, e := range old.Endpoints {
		if ip, err := netip.ParseAddr(e.IP); err == nil && strings.HasSuffix(n.hosts[ip], "."+full) {
			delete(n.hosts, ip)
		}
	}
	if route == nil {
		if delete(n.all[namespace], service); len(n.all[namespace]) == 0 {
			delete(n.all, namespace)
		}
		return
	}
	if n.all[namespace] == nil {
		n.all[namespace] = map[string]*spec.ServiceRoute{}
	}
	n.all[namespace][service] = route
	if route.ClusterIP.IsValid() {
		n.hosts[route.ClusterIP] = full
	}
	for _, e := range route.Endpoints {
		if ip, err := netip.ParseAddr(e.IP); err == nil {
			n.hosts[ip] = hostLabel(e) + "." + full
		}
	}
}

// hostLabel is an endpoint's hostname, or else its address, as one lower-case label.
func hostLabel(e spec.Endpoint) string {
	return strings.ToLower(strings.ReplaceAll(cmp.Or(e.Hostname, e.IP), ".", "-"))
}

// inClusterDomain tells whether a name, in small letters, is the cluster's to answer for.
func inClusterDomain(name string) bool { return name == zone || strings.HasSuffix(name, "."+zone) }

// answer fills in the reply to a question of the cluster's domain. shuffle orders addresses, so that clients which take the first
// take different ones.
func (n *Names) answer(q dns.Question, reply *dns.Msg, shuffle func(n int, swap func(i, j int))) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	if !n.known {
		reply.Rcode = dns.RcodeServerFailure
		return
	}
	reply.Authoritative = true
	found, exists := n.lookupLocked(strings.ToLower(q.Name))
	switch {
	case !exists:
		reply.Rcode = dns.RcodeNameError
	default:
		answer, extra := found.records(q, shuffle)
		reply.Answer, reply.Extra = append(reply.Answer, answer...), extra
	}
	if len(reply.Answer) == 0 {
		reply.Ns = []dns.RR{&dns.SOA{
			Hdr: dns.RR_Header{Name: zone, Rrtype: dns.TypeSOA, Class: dns.ClassINET, Ttl: ttl},
			Ns:  "ns.dns." + zone, Mbox: "hostmaster." + zone, Serial: 1, Refresh: 7200, Retry: 1800, Expire: 86400, Minttl: ttl,
		}}
	}
}

// lookupResult is what a name leads to; nothing for one that only others are below.
type lookupResult struct {
	// service is the Service's full name.
	service string
	// alias is the target of an ExternalName Service.
	alias string
	// virtual means that the only endpoint of ports is the virtual address.
	virtual bool
	// addresses are the endpoints for A and AAAA, ports those for SRV.
	addresses []spec.Endpoint
	ports     []port
}

type port struct {
	spec.EndpointPort
	endpoint spec.Endpoint
}

// lookupLocked finds a name of the cluster's domain; false where there is none.
func (n *Names) lookupLocked(name string) (lookupResult, bool) {
	rest, ok := strings.CutSuffix(name, "."+services)
	if !ok {
		return lookupResult{}, name == zone || name == services
	}
	labels := strings.Split(rest, ".")
	namespace := labels[len(labels)-1]
	if len(labels) == 1 {
		return lookupResult{}, n.all[namespace] != nil
	}
	service := labels[len(labels)-2]
	route, ok := n.all[namespace][service]
	if !ok {
		return lookupResult{}, false
	}
	f := lookupResult{service: service + "." + namespace + "." + services, alias: route.ExternalName, virtual: n.virtual && route.ClusterIP.IsValid()}
	endpoints := route.Endpoints
	if f.virtual {
		endpoints = []spec.Endpoint{{IP: route.ClusterIP.String()}}
		for _, p := range route.Ports {
			endpoints[0].Ports = append(endpoints[0].Ports, spec.EndpointPort{Name: p.Name, Protocol: p.Protocol, Port: p.Port})
		}
	}
	switch host := labels[:len(labels)-2]; len(host) {
	case 0:
		f.addresses, f.ports = endpoints, portsOf(endpoints, func(p spec.EndpointPort) bool { return p.Name != "" })
		return f, true
	case 1:
		if protocol, ok := strings.CutPrefix(host[0], "_"); ok { // _tcp, which only others are below
			return f, len(portsOf(endpoints, func(p spec.EndpointPort) bool { return p.Name != "" && strings.EqualFold(p.Protocol, protocol) })) > 0
		}
		for _, e := range route.Endpoints {
			if hostLabel(e) == host[0] {
				f.addresses = append(f.addresses, e)
			}
		}
		return f, len(f.addresses) > 0
	case 2:
		name, named := strings.CutPrefix(host[0], "_")
		protocol, of := strings.CutPrefix(host[1], "_")
		if !named || !of {
			return lookupResult{}, false
		}
		f.ports = portsOf(endpoints, func(p spec.EndpointPort) bool {
			return strings.EqualFold(p.Name, name) && strings.EqualFold(p.Protocol, protocol)
		})
		return f, len(f.ports) > 0
	}
	return lookupResult{}, false
}

func portsOf(endpoints []spec.Endpoint, which func(spec.EndpointPort) bool) (all []port) {
	for _, e := range endpoints {
		for _, p := range e.Ports {
			if which(p) {
				all = append(all, port{p, e})
			}
		}
	}
	return all
}

func (f *lookupResult) records(q dns.Question, shuffle func(n int, swap func(i, j int))) (answer, extra []dns.RR) {
	header := func(name string, t uint16) dns.RR_Header {
		return dns.RR_Header{Name: name, Rrtype: t, Class: dns.ClassINET, Ttl: ttl}
	}
	if f.alias != "" {
		return []dns.RR{&dns.CNAME{Hdr: header(q.Name, dns.TypeCNAME), Target: dns.Fqdn(f.alias)}}, nil
	}
	address := func(name string, e spec.Endpoint) dns.RR {
		ip, err := netip.ParseAddr(e.IP)
		switch {
		case err != nil:
			return nil
		case ip.Is4():
			return &dns.A{Hdr: header(name, dns.TypeA), A: ip.AsSlice()}
		default:
			return &dns.AAAA{Hdr: header(name, dns.TypeAAAA), AAAA: ip.AsSlice()}
		}
	}
	seen := map[string]bool{}
	switch q.Qtype {
	case dns.TypeA, dns.TypeAAAA, dns.TypeANY:
		for _, e := range f.addresses {
			if rr := address(q.Name, e); rr != nil && (q.Qtype == dns.TypeANY || rr.Header().Rrtype == q.Qtype) && !seen[e.IP] {
				seen[e.IP] = true
				answer = append(answer, rr)
			}
		}
	case dns.TypeSRV:
		for _, p := range f.ports {
			target := f.service
			if !f.virtual {
				target = hostLabel(p.endpoint) + "." + f.service
			}
			answer = append(answer, &dns.SRV{Hdr: header(q.Name, dns.TypeSRV), Priority: 0, Weight: 100, Port: uint16(p.Port), Target: target})
			if rr := address(target, p.endpoint); rr != nil && !seen[target] {
				seen[target] = true
				extra = append(extra, rr)
			}
		}
	}
	shuffle(len(answer), func(i, j int) { answer[i], answer[j] = answer[j], answer[i] })
	return answer, extra
}

// host is the name of an address; empty where the cluster knows none.
func (n *Names) host(ip netip.Addr) string {
	n.mu.RLock()
	defer n.mu.RUnlock()
	return n.hosts[ip]
}

// reverse is the address that a name below in-addr.arpa or ip6.arpa asks for; not valid for others.
func reverse(name string) netip.Addr {
	if rest, ok := strings.CutSuffix(name, ".in-addr.arpa."); ok {
		labels := strings.Split(rest, ".")
		slices.Reverse(labels)
		ip, err := netip.ParseAddr(strings.Join(labels, "."))
		if err == nil && len(labels) == 4 {
			return ip
		}
	}
	return netip.Addr{}
}
