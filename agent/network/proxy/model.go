package proxy

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/model/spec"
)

// A node port is open on every address of the node. For node ports, frontend.addr is therefore one
// of these placeholders.
var (
	// anyClient is a placeholder address. It matches the node port connections that externalClient
	// does not match.
	anyClient = netip.IPv4Unspecified()
	// externalClient is a placeholder address for node port connections that come from outside the
	// cluster. It is used only if they must go to endpoints on this node, as with
	// externalTrafficPolicy: Local.
	externalClient = anyClient.Next()
)

// frontend is a destination that a Service's clients dial: a cluster IP with a port, or a node
// port.
type frontend struct {
	addr     netip.Addr
	protocol byte
	port     uint16
}

// backend lists the endpoints that receive a frontend's connections.
type backend struct {
	endpoints []netip.AddrPort
	affinity  time.Duration
	// unreachable is true if the Service has lost an endpoint because that endpoint's node is
	// unreachable. The proxy then deletes the conntrack entries that still lead to removed
	// endpoints, even for TCP. That search is expensive, so normally it runs only for UDP.
	unreachable bool
}

// frontendsOf returns the frontends of the Service s, each with its backend. It returns nil if s is
// nil.
func (c *Config) frontendsOf(s *spec.ServiceRoute) map[frontend]backend {
	if s == nil || !s.ClusterIP.Is4() {
		return nil
	}
	out := map[frontend]backend{}
	for _, port := range s.Ports {
		protocol := byte(unix.IPPROTO_TCP)
		if port.Protocol == "UDP" {
			protocol = unix.IPPROTO_UDP
		}
		add := func(addr netip.Addr, number int32, localOnly bool) {
			b := backend{endpoints: c.targets(s.Endpoints, port, localOnly), affinity: s.Affinity, unreachable: s.Unreachable > 0}
			// If no ready endpoint is left, use the terminating endpoints. Like kube-proxy, decide
			// this for each port and traffic policy.
			if len(b.endpoints) == 0 {
				b.endpoints = c.targets(s.Terminating, port, localOnly)
			}
			out[frontend{addr, protocol, uint16(number)}] = b
		}
		add(s.ClusterIP, port.Port, s.InternalLocal)
		if port.NodePort == 0 {
			continue
		}
		add(anyClient, port.NodePort, false)
		if s.ExternalLocal || c.IsPod == nil { // without a pod network, external clients reach only local endpoints
			add(externalClient, port.NodePort, true)
		}
	}
	return out
}

// targets returns the addresses at which the endpoints serve a port. If localOnly is true, it skips
// the endpoints of other nodes.
func (c *Config) targets(endpoints []spec.Endpoint, port spec.RoutePort, localOnly bool) (out []netip.AddrPort) {
	for _, e := range endpoints {
		ip, _ := netip.ParseAddr(e.IP)
		if target, ok := e.TargetPort(port); ok && ip.Is4() && (!localOnly || e.Node == c.Node || c.loopback()) {
			out = append(out, netip.AddrPortFrom(ip, uint16(target)))
		}
	}
	return out
}

// element is an entry of an nftables set or map, in the kernel's encoding. In timeoutsMap, value is
// the name of the chain to jump to.
type element struct{ set, key, value string }

// delta is a change to the nftables sets and maps. An element with +1 is added, one with -1 is
// deleted, and one with 0 is unchanged.
type delta map[element]int

// count updates d with the set elements that forward frontend f to backend b. Pass n = 1 to add the
// elements, or n = -1 to delete them.
func (d delta) count(f frontend, b backend, n int) {
	key := string(f.addr.AsSlice()) + string([]byte{f.protocol, 0, 0, 0}) + encodePort(f.port)
	if f.addr == anyClient || f.addr == externalClient {
		d[element{nodePortsSet, key, ""}] += n
	}
	if len(b.endpoints) > fewEndpoints {
		d[element{largeSet, key, ""}] += n
	}
	if b.affinity > 0 {
		d[element{timeoutsMap, key, fmt.Sprintf(rememberChain, b.affinity/time.Second)}] += n
	}
	for i, e := range b.endpoints {
		index := binary.NativeEndian.AppendUint32(nil, uint32(i))
		d[element{endpointsMap, key + string(index), string(e.Addr().AsSlice()) + encodePort(e.Port())}] += n
	}
}

func encodePort(port uint16) string { return string([]byte{byte(port >> 8), byte(port), 0, 0}) }

// checksum is the sum of the hashes of all elements in an nftables table. The order in which
// elements are added or removed does not matter.
type checksum uint64

func (d delta) checksum() (sum checksum) {
	for e, n := range d {
		if n != 0 {
			hash := sha256.Sum256([]byte(e.set + e.key + e.value))
			sum += checksum(n) * checksum(binary.BigEndian.Uint64(hash[:]))
		}
	}
	return sum
}

func (c checksum) element() element {
	return element{set: checksumSet, key: string(binary.BigEndian.AppendUint64(nil, uint64(c)))}
}
