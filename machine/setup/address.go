package setup

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/musterhq/muster/agent/network/nft"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/sys/localaddr"
	"github.com/musterhq/muster/internal/sys/netdump"
)

// hairpinTimeout limits a connection to the machine's own outer address. The gateway is near, so
// this allows for one lost SYN.
const hairpinTimeout = 1500 * time.Millisecond

// mainServer returns the server whose address counts as the machine's.
func (m *machine) mainServer() string {
	if m.NoAgent {
		return coordinator
	}
	return agent
}

// fixedAddress returns the host from --advertise or from the settings. It is empty if the servers
// choose their address.
func (m *machine) fixedAddress() string {
	if m.Coordinator {
		return cmp.Or(m.Advertise, m.settings[agent]["advertise"], m.settings[coordinator]["advertise"])
	}
	return cmp.Or(m.Advertise, m.settings[agent]["advertise"])
}

// advertiseFor returns the value to write into a server's setting "advertise", or "" to leave the
// setting alone. A machine has one address, so a new server without that setting gets the other
// server's.
func (m *machine) advertiseFor(server string) string {
	if m.joined(server) || m.settings[server]["advertise"] != "" {
		return m.Advertise
	}
	return m.fixedAddress()
}

// findAddress returns the IP address that the machine's servers have, or will have.
func (m *machine) findAddress(ctx context.Context) (netip.Addr, error) {
	host := m.fixedAddress()
	if host == "" {
		if ip, err := netip.ParseAddr(m.runningHost(m.mainServer())); err == nil {
			return ip, nil
		}
		return localaddr.Choose(ctx, m.coordinators())
	}
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return netip.Addr{}, err
	}
	return ips[0].Unmap(), nil
}

// runningHost returns the host that a running server advertises, or "".
func (m *machine) runningHost(server string) string {
	addresses, _ := datadir.ReadAddresses(m.settings[server]["data-dir"]) // only a running server has the file
	host, _, _ := net.SplitHostPort(addresses.HTTP)
	return host
}

// isOuter reports whether the machine does not have the address. It is then behind NAT, or the
// address is wrong.
func isOuter(ip netip.Addr) bool {
	assigned, _ := localaddr.State(ip)
	return !assigned && !ip.IsLoopback()
}

// checkAddress looks for signs that the other machines can't reach this one at its address.
func (m *machine) checkAddress(ctx context.Context) *problem {
	const remedy = `pass --advertise with an address that "ip -brief address" shows, or with the outer address of 1:1 NAT`
	ip, err := m.findAddress(ctx)
	isChosen := m.fixedAddress() == ""
	seenElsewhere := m.contact.seenAt.IsValid() && isOuter(m.contact.seenAt)
	switch {
	case err != nil && !isChosen:
		return fails(remedy, "%q is neither an IP address nor a host name that resolves", m.fixedAddress())
	case isChosen && m.isFirst() && spec.IsPublic(ip):
		return suggestPrivateAddress(ip)
	case err != nil, ip == m.contact.seenAt:
		return nil
	case !isOuter(ip) && seenElsewhere && m.joins():
		return warns(fmt.Sprintf("behind 1:1 NAT, pass --advertise %s", m.contact.seenAt),
			"this machine's address is %s, but its request to the coordinator came from %s", ip, m.contact.seenAt)
	case !isOuter(ip), m.Advertise == "", reachesItself(ctx, ip):
		return nil
	}
	// Within one provider, a request to a private address does not pass the NAT. Its source then
	// says nothing about the public address.
	mayBypassNAT := !seenElsewhere && m.contact.seenAt.IsPrivate() && !ip.IsPrivate()
	networks, _ := readNetworks() // checkCIDR reports the error
	isNeighbour := slices.ContainsFunc(networks, func(n network) bool { return n.attached && n.prefix.Contains(ip) })
	switch {
	case m.contact.seenAt.IsValid():
		p := fails(fmt.Sprintf("pass --advertise %s, unless the other machines reach this one at %s", m.contact.seenAt, ip),
			"this machine does not have the address %s, and its request to the coordinator came from %s", ip, m.contact.seenAt)
		p.warning = mayBypassNAT
		return p
	case isNeighbour, !ip.IsGlobalUnicast():
		return fails(remedy, "this machine does not have the address %s", ip)
	}
	return warns("that is normal behind 1:1 NAT; after a typo, repeat this command with --reconfigure and the right --advertise",
		"this machine does not have the address %s, and does not reach itself there", ip)
}

// suggestPrivateAddress warns if a new cluster takes a public address although the machine has a
// private one. The other machines follow that choice, and a change is more work once they have
// joined.
func suggestPrivateAddress(public netip.Addr) *problem {
	addresses, _ := netdump.Complete(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_V4) })
	for _, a := range addresses {
		link, err := netlink.LinkByIndex(a.LinkIndex)
		if err != nil {
			continue
		}
		ip, _ := netip.AddrFromSlice(a.IP.To4())
		isForContainers := link.Type() == "bridge" || strings.HasPrefix(link.Attrs().Name, nft.BridgePrefix)
		if ip.IsGlobalUnicast() && !spec.IsPublic(ip) && !isForContainers {
			return warns(fmt.Sprintf(`if the other machines reach %s, run "muster init --advertise %[1]s --reconfigure" before they join`, ip),
				"%s is a public address, and the traffic between pods is not encrypted", public)
		}
	}
	return nil
}

// reachesItself reports whether the network returns a connection to an outer address to this
// machine.
func reachesItself(ctx context.Context, ip netip.Addr) bool {
	if localaddr.HasHairpin(ip) {
		return false // the route of an earlier setup would answer in place of the network
	}
	l, err := net.ListenTCP("tcp", nil)
	if err != nil {
		return false
	}
	defer l.Close()
	deadline := time.Now().Add(hairpinTimeout)
	target := netip.AddrPortFrom(ip, l.Addr().(*net.TCPAddr).AddrPort().Port())
	outgoing, err := (&net.Dialer{Deadline: deadline}).DialContext(ctx, "tcp", target.String())
	if err != nil {
		return false
	}
	defer outgoing.Close()
	_ = l.SetDeadline(deadline) // fails only if l is closed
	incoming, err := l.Accept()
	if err != nil {
		return false
	}
	incoming.Close()
	return true
}

// prepareNAT makes sure that the machine reaches itself at its address. Its clients, its servers
// and their probes all connect there.
// After a reboot, the agent adds the route again.
func (m *machine) prepareNAT(ctx context.Context) error {
	// Without the flag, a machine that has joined keeps what it has.
	keepsAddress := m.given[m.mainServer()]["advertise"] == nil && m.joined(m.mainServer())
	if m.Outpost || keepsAddress || m.fixedAddress() == "" {
		return nil
	}
	ip, err := m.findAddress(ctx)
	if err != nil {
		return fmt.Errorf("--advertise: %w", err)
	}
	m.behindNAT = isOuter(ip) && !reachesItself(ctx, ip)
	if !m.behindNAT {
		return localaddr.SetHairpin(netip.Addr{})
	}
	if m.NoAgent {
		warns(fmt.Sprintf(`run "ip route add local %s dev lo" at each boot`, ip),
			"without an agent, the commands on this machine reach %s only until the next reboot", ip).print(m.Stderr, "address")
	}
	return localaddr.SetHairpin(ip)
}
