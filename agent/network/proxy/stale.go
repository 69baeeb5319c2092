package proxy

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/netdump"
)

// staleFilter finds the UDP flows, unanswered TCP handshakes and session affinity records that lead
// to a removed endpoint.
//
// Unanswered handshakes matter because conntrack keeps them for two minutes. During that time, a
// new connection from the same source port would also go to the removed endpoint.
type staleFilter struct {
	// These fields are copied from the Proxy. The filter does not modify the maps.
	cidr      netip.Prefix
	frontends map[frontend]backend
	unswept   map[frontend]bool
	// loopback is true if the node's address is a loopback address. The field isPod is a copy of
	// Config.IsPod, and may be nil.
	loopback bool
	isPod    func(netip.Addr) bool
	// local is the set of this machine's IP addresses.
	local map[netip.Addr]bool
}

// resolve returns the endpoints to which nftables may forward a client that connects to f. It
// returns false if f is neither in the service CIDR nor a node port.
func (s staleFilter) resolve(client netip.Addr, f frontend) (backend, bool) {
	if s.cidr.Contains(f.addr) {
		return s.frontends[f], true
	}
	toThisMachine := s.local[f.addr] || loopbackNodes.Contains(f.addr)
	if f.addr.IsLoopback() != s.loopback || !toThisMachine {
		return backend{}, false
	}
	f.addr = externalClient
	if b, ok := s.frontends[f]; ok && !s.local[client] && (s.isPod == nil || !s.isPod(client)) {
		return b, true
	}
	f.addr = anyClient
	b, ok := s.frontends[f]
	return b, ok || s.unswept[f]
}

// MatchConntrackFlow implements netlink.CustomConntrackFilter.
func (s staleFilter) MatchConntrackFlow(f *netlink.ConntrackFlow) bool {
	tcp, _ := f.ProtoInfo.(*netlink.ProtoInfoTCP)
	if f.Forward.Protocol != unix.IPPROTO_UDP && (tcp == nil || tcp.State != nl.TCP_CONNTRACK_SYN_SENT) {
		return false
	}
	b, ours := s.resolve(addrOf(f.Forward.SrcIP), frontend{addrOf(f.Forward.DstIP), f.Forward.Protocol, f.Forward.DstPort})
	return ours && !slices.Contains(b.endpoints, netip.AddrPortFrom(addrOf(f.Reverse.SrcIP), f.Reverse.SrcPort))
}

func addrOf(ip []byte) netip.Addr {
	addr, _ := netip.AddrFromSlice(ip)
	return addr.Unmap()
}

// sweep deletes the session affinity records and conntrack entries that lead to removed endpoints.
// They would not expire by themselves while the client keeps sending packets.
func (p *Proxy) sweep() error {
	addresses, err := netdump.Complete(func() ([]netlink.Addr, error) { return p.kernel.ip.AddrList(nil, netlink.FAMILY_V4) })
	if err != nil {
		return err
	}
	filter := staleFilter{
		cidr: p.cidr, frontends: p.frontends, unswept: p.unswept, loopback: p.cfg.loopback(), isPod: p.cfg.IsPod,
		local: map[netip.Addr]bool{},
	}
	records := delta{}
	for _, a := range addresses {
		filter.local[addrOf(a.IP)] = true
	}
	if !p.idle() {
		if err := p.kernel.subtract(records, clientsMap); err != nil {
			return err
		}
	}
	for e := range records {
		key, to := []byte(e.key), []byte(e.value)
		b, _ := filter.resolve(addrOf(key[12:]), frontend{addrOf(key[:4]), key[4], binary.BigEndian.Uint16(key[8:])})
		if b.affinity > 0 && slices.Contains(b.endpoints, netip.AddrPortFrom(addrOf(to[:4]), binary.BigEndian.Uint16(to[4:]))) {
			delete(records, e)
		}
	}
	if err := p.kernel.commit(records); err != nil {
		return err
	}
	for f := range p.unswept {
		if f.protocol == unix.IPPROTO_UDP || p.frontends[f].unreachable {
			if _, err := p.kernel.ip.ConntrackDeleteFilters(netlink.ConntrackTable, unix.AF_INET, filter); err != nil {
				p.log.Warn("cannot delete stale flows", "err", err) // new connections still work
			}
			break
		}
	}
	return nil
}
