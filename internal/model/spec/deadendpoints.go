package spec

import "net/netip"

// DeadEndpoints lists the TCP addresses of pod instances that muster has given up, because their
// node was Lost or Partitioned.
// The port 0 stands for all ports of an IP address. The list is true only for a short time, because
// a node may return.
type DeadEndpoints struct {
	// Dead has the addresses that belong to no other pod. Each connection to them must end.
	Dead []netip.AddrPort
	// Reusable has the addresses that may belong to a new pod by now. A connection to them may be
	// dead or alive.
	Reusable []netip.AddrPort
	// Revision is the store revision up to which the list is complete.
	Revision int64
	// More is true if further addresses follow after Revision.
	More bool
}
