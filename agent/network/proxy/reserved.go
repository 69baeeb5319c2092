package proxy

import (
	"encoding/binary"
	"maps"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// Reserve sets the ports that must not be node ports on this node. It is safe for concurrent use.
func (p *Proxy) Reserve(ports *spec.ReservedPorts) {
	p.reserved.Store(ports)
	wake.Notify(p.wake)
}

// conflict returns the reason why a port is reserved on this node, and so can't be a node port. It
// returns "" if the port is not reserved.
func (p *Proxy) conflict(protocol byte, port uint16) string {
	name := "TCP"
	if protocol == unix.IPPROTO_UDP {
		name = "UDP"
	}
	return p.applied.Conflict(spec.HostPort{Protocol: name, Number: int32(port)})
}

// closeReserved closes the node ports that use a reserved port. It removes them from the nftables
// table that an earlier run of the agent has left behind.
//
// Run calls closeReserved before the first list of Services arrives from the coordinator. Waiting
// for that list could take forever: a node port may capture the port of a coordinator on this
// machine, and the agent could then never connect.
func (p *Proxy) closeReserved() error {
	k, err := openKernel(p.cfg.NetNS, ownerOf(p.cfg.Cluster))
	if err != nil {
		return err
	}
	defer k.close()
	d := delta{}
	if err := k.subtract(d, nodePortsSet); err != nil {
		return nil //nolint:nilerr // there is no table
	}
	maps.DeleteFunc(d, func(e element, _ int) bool {
		return p.conflict(e.key[4], binary.BigEndian.Uint16([]byte(e.key[8:]))) == ""
	})
	return k.commit(d)
}
