// Package dns is the DNS server for a node's pods. [Server] answers queries for the cluster domain itself, and forwards all
// others to the node's resolvers. The type [Names] stores the cluster's Services, and keeps them while the coordinator is
// unreachable.
//
// These names exist below svc.cluster.local:
//
//	NAME.NAMESPACE                  a Service's cluster IP, or its ready pods if it has no working cluster IP
//	POD.NAME.NAMESPACE              one pod of the Service
//	_PORT._PROTOCOL.NAME.NAMESPACE  the SRV records of a named port
//
// The package also generates a pod's resolv.conf (resolv.go) and its Service environment variables (links.go).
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

// Domain is the cluster's DNS domain.
const Domain = "cluster.local."

const (
	zone     = Domain
	services = "svc." + zone
	// ttl is the TTL of cluster records in seconds. It is short so that clients quickly stop using a pod that is no longer ready.
	ttl = 1
)

// Names stores the cluster's Services and their endpoints. It is safe for concurrent use.
type Names struct {
	mu sync.RWMutex
	// known is true once Update has received the full list of Services.
	known bool
	// virtual is true if cluster IPs work on this node.
	virtual bool
	// Services are keyed by namespace and then by name.
	all map[string]map[string]*spec.ServiceRoute
	// hosts maps addresses to names, for PTR queries.
	hosts map[netip.Addr]string
}

// NewNames returns an empty Names. Queries fail with SERVFAIL until Update has received the full list of Services.
func NewNames() *Names {
	return &Names{all: map[string]map[string]*spec.ServiceRoute{}, hosts: map[netip.Addr]string{}}
}

// SetVirtual sets whether cluster IPs work on this node. If they do not, all Services resolve like headless Services.
func (n *Names) SetVirtual(works bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.virtual = works
}

// Update adds, replaces or removes the Services in u. Its cost does not depend on the number of other Services.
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

// setLocked adds or replaces a Service. If route is nil, it removes the Service.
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

// hostLabel returns an endpoint's hostname as one lower-case DNS label. If the endpoint has no hostname, its IP address is used.
func hostLabel(e spec.Endpoint) string {
	return strings.ToLower(strings.ReplaceAll(cmp.Or(e.Hostname, e.IP), ".", "-"))
}

// inClusterDomain reports whether a lower-case name is in the cluster domain.
func inClusterDomain(name string) bool { return name == zone || strings.HasSuffix(name, "."+zone) }

// answer fills in the reply to a query in the cluster domain. It shuffles the records to balance load, because many clients use
// only the first address.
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

// lookupResult is the data for one DNS name. It has no records if the name is only a parent of other names, like svc.cluster.local.
type lookupResult struct {
	// service is the Service's full DNS name.
	service string
	// alias is the target of an ExternalName Service.
	alias string
	// virtual means that SRV records point to the Service itself instead of its pods.
	virtual bool
	// addresses is the data for A and AAAA records.
	addresses []spec.Endpoint
	// ports is the data for SRV records.
	ports []port
}

type port struct {
	spec.EndpointPort
	endpoint spec.Endpoint
}

// lookupLocked looks up a name in the cluster domain and reports whether it exists.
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
	f := lookupResult{service: service + "." + namespace + "." + services, alias: route.ExternalName}
	f.virtual = n.virtual && route.ClusterIP.IsValid()
	endpoints := route.Endpoints
	if len(endpoints) == 0 { // where cluster IPs don't work, DNS replaces the proxy; a headless Service has no terminating endpoints
		endpoints = route.Terminating
	}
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
		// A name such as _tcp.SERVICE has no DNS records. It exists only if there is an SRV name below it, such as
		// _http._tcp.SERVICE.
		if protocol, ok := strings.CutPrefix(host[0], "_"); ok {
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
		protocol, hasProtocol := strings.CutPrefix(host[1], "_")
		if !named || !hasProtocol {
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

// host returns the DNS name of the Service or endpoint that has the given address, or "" if there is none.
func (n *Names) host(ip netip.Addr) string {
	n.mu.RLock()
	defer n.mu.RUnlock()
	return n.hosts[ip]
}

// reverse returns the IPv4 address of a name in in-addr.arpa, or the zero Addr for any other name.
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
