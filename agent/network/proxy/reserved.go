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

// conflict describes the reservation of a node port, or returns "" if there is none.
func (p *Proxy) conflict(protocol byte, port uint16) string {
	name := "TCP"
	if protocol == unix.IPPROTO_UDP {
		name = "UDP"
	}
	return p.applied.Conflict(spec.HostPort{Protocol: name, Number: int32(port)})
}

// closeReserved removes the reserved ports from the table that an earlier agent has left. Run calls it before the first list of
// Services arrives, because such a node port may keep the agent from reaching a coordinator on this machine.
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
