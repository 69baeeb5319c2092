package spec

import (
	"fmt"
	"slices"
)

// MaxReservedPorts limits each list of the ReservedPorts in a NodeInfo, because the coordinator
// keeps every NodeInfo in memory.
const MaxReservedPorts = 256

// ReservedPorts lists the ports of a node that are not available as host ports or node ports. Each
// list is sorted.
type ReservedPorts struct {
	// Muster lists the ports of muster's own servers on the machine. These ports are reserved for
	// both TCP and UDP.
	Muster []int32
	// TCP and UDP list the ports on which other programs of the machine listen. The lists omit the
	// ports that the agent's flag --host-port-allow names.
	TCP, UDP []int32
}

// Conflict describes the first of the ports that is reserved, as in "port 7700/TCP in use by
// muster". It returns "" if all are free.
func (r *ReservedPorts) Conflict(ports ...HostPort) string {
	for _, p := range ports {
		switch {
		case slices.Contains(r.Muster, p.Number):
			return fmt.Sprintf("port %d/%s in use by muster", p.Number, p.Protocol)
		case p.Protocol == "TCP" && slices.Contains(r.TCP, p.Number), p.Protocol == "UDP" && slices.Contains(r.UDP, p.Number):
			return fmt.Sprintf("port %d/%s in use by a program of the node (see --host-port-allow)", p.Number, p.Protocol)
		}
	}
	return ""
}
