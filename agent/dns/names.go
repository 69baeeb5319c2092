// Package dns is the DNS server for a node's pods. [Server] answers queries for the cluster domain
// itself, and forwards all others to the node's resolvers. The type [Names] stores the cluster's
// Services, and keeps them while the coordinator is unreachable. The package daemon runs the server
// in its own process.
//
// These names exist below cluster.local, as in Kubernetes' DNS specification and with CoreDNS'
// usual settings:
//
//	NAME.NAMESPACE.svc                  a Service's cluster IP, or its ready pods if it has no working cluster IP
//	HOST.NAME.NAMESPACE.svc             one pod of the Service, by its host name or by its address with dashes
//	_PORT._PROTOCOL.NAME.NAMESPACE.svc  the SRV records of a named port
//	A-B-C-D.NAMESPACE.pod               the address A.B.C.D, even if no pod has it
//	dns-version                         the version of the specification, as a TXT record
//
// The package also generates a pod's resolv.conf (resolv.go) and its Service environment variables
// (links.go).
package dns

import (
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	zone     = spec.ClusterDomain + "."
	services = "svc." + zone
	pods     = "pod." + zone
	// versionName has a TXT record with the version of Kubernetes' DNS specification.
	versionName, specVersion = "dns-version." + zone, "1.1.0"
	// ttl is the TTL of cluster records in seconds. It is short so that clients quickly stop using
	// a pod that is no longer ready.
	ttl = 1
)

// Names stores the cluster's Services and their endpoints. It is safe for concurrent use.
type Names struct {
	mu sync.RWMutex
	// known is true once Update has received the full list of Services.
	known bool
	// virtual is true if cluster IPs work on this node.
	virtual bool
	// all contains every Service, keyed by namespace and then by name.
	all map[string]map[string]*spec.ServiceRoute
	// hosts maps addresses to names, for PTR queries. A pod has a name in each of its Services.
	hosts map[netip.Addr][]string
	// pending contains the Services that have changed since the last call of Take. A nil value
	// means that the Service was deleted.
	pending map[spec.ObjectName]*spec.ServiceRoute
	// replaced is true if a full list has replaced all Services since the last call of Take. Take
	// then returns all Services.
	replaced bool
	changed  chan struct{}
}

// NewNames returns an empty Names. Queries fail with SERVFAIL until Update has received the full
// list of Services.
func NewNames() *Names {
	return &Names{
		all: map[string]map[string]*spec.ServiceRoute{}, hosts: map[netip.Addr][]string{},
		pending: map[spec.ObjectName]*spec.ServiceRoute{}, changed: make(chan struct{}, 1),
	}
}

// SetVirtual sets whether cluster IPs work on this node. If they do not, the name of each Service
// resolves to the addresses of its pods, as for a headless Service.
func (n *Names) SetVirtual(works bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.virtual = works
	wake.Notify(n.changed)
}

// Update adds, replaces or removes the Services in u. Its cost does not depend on the number of
// other Services.
func (n *Names) Update(u spec.ServiceUpdate) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if u.Full {
		n.resetLocked()
	}
	for name, route := range u.Services {
		n.setLocked(name, route)
		n.pending[name] = route
	}
	wake.Notify(n.changed)
}

// resetLocked removes all Services, before the full list is stored.
func (n *Names) resetLocked() {
	n.known, n.replaced = true, true
	clear(n.all)
	clear(n.hosts)
	clear(n.pending)
}

// setLocked adds or replaces a Service. If route is nil, it removes the Service.
func (n *Names) setLocked(name spec.ObjectName, route *spec.ServiceRoute) {
	namespace, service := strings.ToLower(name.Namespace), strings.ToLower(name.Name)
	full := service + "." + namespace + "." + services
	for ip, host := range hostsOf(n.all[namespace][service], full) {
		n.hosts[ip] = slices.DeleteFunc(n.hosts[ip], func(h string) bool { return h == host })
		if len(n.hosts[ip]) == 0 {
			delete(n.hosts, ip)
		}
	}
	if route == nil {
		delete(n.all[namespace], service)
		if len(n.all[namespace]) == 0 {
			delete(n.all, namespace)
		}
		return
	}
	if n.all[namespace] == nil {
		n.all[namespace] = map[string]*spec.ServiceRoute{}
	}
	n.all[namespace][service] = route
	for ip, host := range hostsOf(route, full) {
		n.hosts[ip] = append(n.hosts[ip], host)
	}
}

// hostsOf returns the PTR records of the Service with the given DNS name. route may be nil.
func hostsOf(route *spec.ServiceRoute, service string) map[netip.Addr]string {
	hosts := map[netip.Addr]string{}
	if route == nil {
		return hosts
	}
	if route.ClusterIP.IsValid() {
		hosts[route.ClusterIP] = service
	}
	for _, e := range route.Endpoints {
		if ip, err := netip.ParseAddr(e.IP); err == nil {
			hosts[ip] = hostLabel(e) + "." + service
		}
	}
	return hosts
}

// hostLabel returns the DNS label of an endpoint in SRV and PTR records.
func hostLabel(e spec.Endpoint) string {
	if e.Hostname == "" || e.HostnameIsAlias {
		return dashed(e.IP)
	}
	return dashed(e.Hostname)
}

// dashed turns an address or a host name into one lower-case DNS label.
func dashed(s string) string {
	return strings.ToLower(strings.ReplaceAll(strings.ReplaceAll(s, ".", "-"), ":", "-"))
}

// inClusterDomain reports whether a lower-case name is in the cluster domain.
func inClusterDomain(name string) bool { return name == zone || strings.HasSuffix(name, "."+zone) }

// answer fills in the reply to a query in the cluster domain. It shuffles the records to balance
// load, because many clients use only the first address.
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
		reply.Answer = append(reply.Answer, answer...)
		reply.Extra = extra
	}
	if len(reply.Answer) == 0 {
		reply.Ns = []dns.RR{&dns.SOA{
			Hdr: dns.RR_Header{Name: zone, Rrtype: dns.TypeSOA, Class: dns.ClassINET, Ttl: ttl},
			Ns:  "ns.dns." + zone, Mbox: "hostmaster." + zone, Serial: 1, Refresh: 7200, Retry: 1800, Expire: 86400, Minttl: ttl,
		}}
	}
}

// lookupResult is the data for one DNS name. It has no records if the name is only a parent of
// other names, like svc.cluster.local.
type lookupResult struct {
	// service is the Service's full DNS name.
	service string
	// alias is the target of an ExternalName Service.
	alias string
	// virtual is true if the Service has a working cluster IP. SRV records then point to the
	// Service itself instead of its pods.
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
	if rest, ok := strings.CutSuffix(name, "."+pods); ok {
		return lookupPod(strings.Split(rest, "."))
	}
	rest, ok := strings.CutSuffix(name, "."+services)
	if !ok {
		return lookupResult{}, name == zone || name == services || name == pods || name == versionName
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
	// If a Service has no ready pod, use its terminating pods. The Service proxy has the same rule,
	// and DNS does the proxy's job on nodes where cluster IPs don't work. Headless Services are not
	// affected, because their list of terminating endpoints is always empty.
	if len(endpoints) == 0 {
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
		f.addresses = endpoints
		f.ports = portsOf(endpoints, func(spec.EndpointPort) bool { return true })
		// The name of a headless Service exists only while it has a ready pod.
		return f, len(endpoints) > 0 || route.ClusterIP.IsValid() || f.alias != ""
	case 1:
		// A name such as _tcp.SERVICE has no DNS records. It exists only if there is an SRV name
		// below it, such as _http._tcp.SERVICE.
		if protocol, ok := strings.CutPrefix(host[0], "_"); ok {
			return f, len(portsOf(endpoints, func(p spec.EndpointPort) bool { return p.Name != "" && strings.EqualFold(p.Protocol, protocol) })) > 0
		}
		var aliased []spec.Endpoint
		for _, e := range route.Endpoints {
			if hostLabel(e) == host[0] {
				f.addresses = append(f.addresses, e)
			} else if dashed(e.IP) == host[0] || dashed(e.Hostname) == host[0] {
				aliased = append(aliased, e)
			}
		}
		if len(f.addresses) == 0 {
			f.addresses = aliased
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

// lookupPod resolves a name such as 10-0-0-1.NAMESPACE.pod.cluster.local, given the labels before
// "pod". It reads the address from the first label, and does not check that a pod has this address.
// CoreDNS does the same with the setting "pods insecure".
func lookupPod(labels []string) (lookupResult, bool) {
	for _, separator := range []string{".", ":"} {
		if ip, err := netip.ParseAddr(strings.ReplaceAll(labels[0], "-", separator)); err == nil && len(labels) == 2 {
			return lookupResult{addresses: []spec.Endpoint{{IP: ip.String()}}}, true
		}
	}
	// A single label is a namespace. That name exists, but has no records.
	return lookupResult{}, len(labels) == 1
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
			rr := address(q.Name, e)
			if rr == nil || seen[e.IP] {
				continue
			}
			if q.Qtype == dns.TypeANY || rr.Header().Rrtype == q.Qtype {
				seen[e.IP] = true
				answer = append(answer, rr)
			}
		}
	case dns.TypeTXT:
		if strings.EqualFold(q.Name, versionName) {
			answer = append(answer, &dns.TXT{Hdr: header(q.Name, dns.TypeTXT), Txt: []string{specVersion}})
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

// hostNames returns the DNS names of the Service or the endpoints that have the given address.
// Programs use only the first name. Names that start with a host name (web-0) therefore come before
// names that start with an address (10-0-0-1).
func (n *Names) hostNames(ip netip.Addr) []string {
	n.mu.RLock()
	defer n.mu.RUnlock()
	var named, unnamed []string
	for _, host := range slices.Sorted(slices.Values(n.hosts[ip])) {
		if strings.HasPrefix(host, dashed(ip.String())+".") {
			unnamed = append(unnamed, host)
		} else {
			named = append(named, host)
		}
	}
	return append(named, unnamed...)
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
