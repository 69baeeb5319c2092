package localaddr

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/netdump"
)

// These protocol numbers mark muster's routes. All agents of a machine use the same numbers.
const (
	// PodRouteProtocol marks the routes of the pod network. An agent recognizes its own ones by
	// their metric.
	PodRouteProtocol = 77
	// ServiceRouteProtocol marks the route to the service CIDR.
	ServiceRouteProtocol = 78
	// hairpinProtocol marks the route of SetHairpin.
	hairpinProtocol = 79
)

// loopbackIndex is the index of the link lo in every network namespace.
const loopbackIndex = 1

// SetHairpin lets this machine reach itself at ip, its outer address behind 1:1 NAT. Many gateways
// don't send such packets back.
//
// It adds a local route and no address, so the kernel never selects ip as the source of packets to
// other machines. It removes the route of any other address. If ip is the zero value, it only does
// that. A change needs CAP_NET_ADMIN, and lasts until a reboot.
func SetHairpin(ip netip.Addr) error {
	routes, err := hairpinRoutes()
	for _, r := range routes {
		if !r.Dst.IP.Equal(ip.AsSlice()) {
			err = errors.Join(err, netlink.RouteDel(&r))
		}
	}
	if ip.IsValid() {
		err = errors.Join(err, netlink.RouteReplace(&netlink.Route{
			Dst: netlink.NewIPNet(ip.AsSlice()), LinkIndex: loopbackIndex, Protocol: hairpinProtocol,
			Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL, Scope: netlink.SCOPE_HOST,
		}))
	}
	if err != nil {
		return fmt.Errorf("change the local route for the setting behind-nat: %w", err)
	}
	return nil
}

// HasHairpin reports whether the route of SetHairpin exists for ip. It returns false if the kernel
// query fails.
func HasHairpin(ip netip.Addr) bool {
	routes, _ := hairpinRoutes()
	return slices.ContainsFunc(routes, func(r netlink.Route) bool { return r.Dst.IP.Equal(ip.AsSlice()) })
}

func hairpinRoutes() ([]netlink.Route, error) {
	filter := &netlink.Route{Table: unix.RT_TABLE_LOCAL, Protocol: hairpinProtocol}
	return netdump.Complete(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(netlink.FAMILY_ALL, filter, netlink.RT_FILTER_TABLE|netlink.RT_FILTER_PROTOCOL)
	})
}
