// Package localaddr finds the IP address at which other machines can reach this one, and checks
// whether this machine still has it.
package localaddr

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"github.com/musterhq/muster/internal/sys/netdump"
)

// bridgePrefix is the name prefix of the network bridges for pods. The addresses of these bridges
// must not be advertised to other machines.
const bridgePrefix = "muster-"

// ErrNoUniqueAddress means that no address could be chosen. The machine has no default route, and
// it has either no usable address or several.
var ErrNoUniqueAddress = errors.New("no default route, and not exactly one address")

// State reports whether ip is assigned to a local interface, and whether that interface has a
// carrier. If the kernel query fails, it returns true for both.
func State(ip netip.Addr) (assigned, hasCarrier bool) {
	family := netlink.FAMILY_V4
	if ip.Is6() {
		family = netlink.FAMILY_V6
	}
	all, err := netdump.Complete(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, family) })
	if err != nil {
		return true, true
	}
	at := slices.IndexFunc(all, func(a netlink.Addr) bool { return a.IP.Equal(ip.AsSlice()) })
	if at < 0 {
		return false, false
	}
	link, err := netlink.LinkByIndex(all[at].LinkIndex)
	return true, err != nil || link.Attrs().RawFlags&flagRunning != 0
}

// flagRunning is IFF_RUNNING.
const flagRunning = 0x40

// Choose returns the address of a machine that has no setting "advertise". That is the source of
// the route to its cluster, so a machine with several networks takes the one that the cluster uses.
// join has HOST:PORT of coordinators, and the first with a route decides.
// The first machine of a cluster has none, and gets the result of Advertised. ctx limits the lookup
// of host names.
func Choose(ctx context.Context, join []string) (ip netip.Addr, err error) {
	if len(join) == 0 {
		return Advertised()
	}
	for _, address := range join {
		if ip, err = source(ctx, "udp", address); err == nil {
			break
		}
	}
	return ip, err
}

// OfConnection connects to HOST:PORT, and returns the connection's local address. Unlike a route,
// it proves that the address works.
func OfConnection(ctx context.Context, address string) (netip.Addr, error) {
	return source(ctx, "tcp", address)
}

// source returns the local address of a connection. With UDP, the kernel selects it without sending
// a packet.
func source(ctx context.Context, network, address string) (netip.Addr, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, network, address)
	if err != nil {
		return netip.Addr{}, err
	}
	defer conn.Close()
	local, err := netip.ParseAddrPort(conn.LocalAddr().String())
	return local.Addr().Unmap(), err
}

// Advertised returns the address of a machine that knows no other one. This is the source address
// of the default route. Without a default route, Advertised returns the machine's only usable
// address, or ErrNoUniqueAddress if there are none or several.
func Advertised() (netip.Addr, error) {
	if ip, err := OfDefaultRoute(); err == nil {
		return ip, nil
	}
	links, err := net.Interfaces()
	if err != nil {
		return netip.Addr{}, fmt.Errorf("list the machine's links: %w", err)
	}
	var found []netip.Addr
	for _, link := range links {
		if link.Flags&net.FlagUp == 0 || strings.HasPrefix(link.Name, bridgePrefix) {
			continue
		}
		addresses, err := link.Addrs()
		if err != nil {
			return netip.Addr{}, fmt.Errorf("list the addresses of %s: %w", link.Name, err)
		}
		for _, a := range addresses {
			if p, err := netip.ParsePrefix(a.String()); err == nil {
				found = append(found, p.Addr().Unmap())
			}
		}
	}
	return uniqueAddress(found)
}

// OfDefaultRoute returns the source address of this machine's default route. It fails if there is
// no default route.
func OfDefaultRoute() (netip.Addr, error) {
	return source(context.Background(), "udp", "192.0.2.1:9")
}

// uniqueAddress returns the only global unicast address in the given list. It ignores IPv6
// addresses if there is a usable IPv4 address.
func uniqueAddress(all []netip.Addr) (netip.Addr, error) {
	all = slices.DeleteFunc(slices.Clone(all), func(a netip.Addr) bool { return !a.IsGlobalUnicast() })
	if v4 := slices.DeleteFunc(slices.Clone(all), netip.Addr.Is6); len(v4) > 0 {
		all = v4
	}
	if len(all) != 1 {
		return netip.Addr{}, fmt.Errorf("%w: %v", ErrNoUniqueAddress, all)
	}
	return all[0], nil
}
