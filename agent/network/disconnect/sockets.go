package disconnect

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/netdump"
)

// closeSockets closes the sockets of this node's pods that belong to one of the flows. It returns
// the connections that it has closed.
//
// Conntrack forgets a connection after some idle days, or when it is flushed. So until the
// deadline, closeSockets also closes each socket that is connected directly to a dead address.
func (c *Closer) closeSockets(flows []flow, dead []netip.AddrPort, deadline time.Time) map[connection]bool {
	if len(dead) == 0 {
		return nil
	}
	tracked := map[connection]bool{}
	for _, f := range flows {
		tracked[f.connection] = true
	}
	isDead := matcher(dead)
	wanted := func(conn connection) bool {
		direct := isDead(conn.dialed) && time.Now().Before(deadline)
		return direct || tracked[conn]
	}
	closed := map[connection]bool{}
	var failed error
	for pod, ns := range c.cfg.Pods {
		if err := closeIn(ns, wanted, closed); err != nil {
			failed = fmt.Errorf("pod %s: %w", pod, err)
		}
	}
	if failed != nil {
		c.log.Warn("cannot close the sockets of pods, which needs CONFIG_INET_DIAG_DESTROY: they get a reset instead", "err", failed)
	}
	return closed
}

// closeUnroutable closes the node's own sockets that can't get a reset, because they can't send a
// packet. That happens if the endpoint's node was deleted, and this node has no default route.
func closeUnroutable(flows []flow) error {
	unroutable := map[netip.Addr]bool{}
	wanted := map[connection]bool{}
	for _, f := range flows {
		to := f.dialed.Addr()
		if _, known := unroutable[to]; !known {
			_, err := netlink.RouteGet(to.AsSlice())
			unroutable[to] = err != nil
		}
		if unroutable[to] {
			wanted[f.connection] = true
		}
	}
	if len(wanted) == 0 {
		return nil
	}
	closed := map[connection]bool{}
	closeErr := closeIn(netns.None(), func(conn connection) bool { return wanted[conn] }, closed)
	_, err := endFlows(slices.DeleteFunc(slices.Clone(flows), func(f flow) bool { return !closed[f.connection] }), closed)
	return errors.Join(closeErr, err)
}

// closeIn closes the wanted sockets of clients in a network namespace, and adds them to closed.
//
// If the requested connection does not exist, SOCK_DESTROY closes the listener on its local port. A
// conntrack entry can outlive its socket, so closeIn requests only the sockets that the kernel
// lists.
func closeIn(ns netns.NsHandle, wanted func(connection) bool, closed map[connection]bool) error {
	diag, err := netlink.NewHandleAt(ns, unix.NETLINK_INET_DIAG)
	if err != nil {
		return err
	}
	defer diag.Close()
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} { // Java uses IPv6 sockets for IPv4 too
		sockets, err := netdump.Complete(func() ([]*netlink.Socket, error) { return diag.SocketDiagTCP(family) })
		if err != nil {
			return fmt.Errorf("list sockets: %w", err)
		}
		listening := map[uint16]bool{}
		for _, s := range sockets {
			if s.State == netlink.TCP_LISTEN {
				listening[s.ID.SourcePort] = true
			}
		}
		for _, s := range sockets {
			conn := connection{addrPort(s.ID.Source, s.ID.SourcePort), addrPort(s.ID.Destination, s.ID.DestinationPort)}
			hasProcess := s.INode != 0
			isClient := !listening[s.ID.SourcePort]
			if !hasProcess || !isClient || !wanted(conn) {
				continue
			}
			err := diag.SocketDestroy(net.TCPAddrFromAddrPort(conn.client), net.TCPAddrFromAddrPort(conn.dialed))
			if err == nil {
				closed[conn] = true
			} else if !errors.Is(err, unix.ENOENT) {
				return fmt.Errorf("close a socket: %w", err)
			}
		}
	}
	return nil
}
