// Package departure decides when the connections to a pod's old instance must end.
//
// A departure begins when a pod leaves a Lost or Partitioned node, because it moves, fails or is
// removed. No other event begins one, so the connections of all other pods are safe. The state only
// advances:
//
//	Serving ──► Dead ──► Reusable
//	   └────────────────────▲
//
// The package does no I/O. The leader stores the records, and agent/network/disconnect acts on
// them.
package departure

import (
	"cmp"
	"net/netip"
	"slices"
	"sort"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// Retention is how long a record stays Dead or Reusable before it is deleted. An agent that
	// returns in this time still acts on it.
	Retention = time.Hour
	// pageSize is the number of addresses after which a page ends. Such a page has about 200 KB.
	pageSize = 10000
)

// State is the state of a departure. The values are stored.
type State string

const (
	// Serving means that the old instance may still serve, and that no replacement is ready. Its
	// connections stay.
	Serving State = "Serving"
	// Dead means that all connections to the addresses must end.
	Dead State = "Dead"
	// Reusable means that a new pod may have one of the addresses.
	Reusable State = "Reusable"
)

// Record is the stored form of a departure.
type Record struct {
	State State           `json:"state"`
	Pod   spec.ObjectName `json:"pod"`
	Node  string          `json:"node"`
	// Owner is the UID of the pod's workload if its other pods can replace the pod. Otherwise it is
	// empty.
	Owner string `json:"owner,omitempty"`
	// Addresses has the TCP addresses of the old instance. The port 0 stands for all ports.
	Addresses []netip.AddrPort `json:"addresses"`
	// Revision is the store revision of the record.
	Revision int64 `json:"-"`
}

// Facts is what the leader knows about a departure at one moment.
type Facts struct {
	// Reusable is true if another pod has one of the addresses, or can get one because their node
	// is Ready.
	Reusable bool
	// Frozen is true while failover is frozen.
	Frozen bool
	// Gone is true if the old instance can't serve.
	Gone bool
	// Replaced is true if the replacement is ready.
	Replaced bool
}

// Next returns the state that follows from the facts.
func (s State) Next(f Facts) State {
	switch {
	case f.Reusable:
		return Reusable
	case s != Serving || f.Frozen:
		return s
	case f.Gone || f.Replaced:
		return Dead
	}
	return Serving
}

// Addresses returns the sorted TCP addresses at which clients reach a pod. services has the
// Services that select it. Set silent if the pod's whole machine does not answer.
//
// The result is empty for a pod without an address. It is also empty on loopback, where an address
// has another meaning on each machine.
func Addresses(pod *spec.PodSpec, status *spec.PodStatus, services []*spec.Service, silent bool) (all []netip.AddrPort) {
	own, _ := netip.ParseAddr(status.PodIP)
	node, _ := netip.ParseAddr(status.HostIP)
	if !own.Is4() || !node.Is4() || own.IsLoopback() {
		return nil
	}
	// The node's address also belongs to other programs, so only the known ports of the pod count
	// there.
	addPort := func(protocol string, port int32) {
		if protocol == "TCP" && port != 0 {
			all = append(all, netip.AddrPortFrom(node, uint16(port)))
		}
	}
	sharesAddress := pod.HostNetwork || own == node
	if !sharesAddress {
		all = append(all, netip.AddrPortFrom(own, 0))
	}
	for _, port := range pod.Ports() {
		addPort(port.Protocol, port.HostPort)
		if sharesAddress {
			addPort(port.Protocol, port.Number)
		}
	}
	for _, service := range services {
		for _, port := range service.Spec.Ports {
			if target, ok := pod.PortOf(&port); ok && sharesAddress {
				addPort(port.Protocol, target)
			}
			// A machine that answers still forwards its node ports to other pods.
			if silent {
				addPort(port.Protocol, port.NodePort)
			}
		}
	}
	slices.SortFunc(all, netip.AddrPort.Compare)
	return slices.Compact(all)
}

// Log has the records on which agents act, in the order of their revisions. It is never modified.
type Log []*Record

// NewLog returns the log of those records that are Dead or Reusable. It takes ownership of the
// slice.
func NewLog(records []*Record) Log {
	records = slices.DeleteFunc(records, func(r *Record) bool { return r.State != Dead && r.State != Reusable })
	slices.SortFunc(records, func(a, b *Record) int { return cmp.Compare(a.Revision, b.Revision) })
	return records
}

// Revision returns the revision of the newest record, or 0 if the log is empty.
func (l Log) Revision() int64 {
	if len(l) == 0 {
		return 0
	}
	return l[len(l)-1].Revision
}

// After returns one page of the addresses whose records have changed after a revision. A page never
// divides a revision.
func (l Log) After(revision int64) spec.DeadEndpoints {
	page := spec.DeadEndpoints{Revision: revision}
	first := sort.Search(len(l), func(i int) bool { return l[i].Revision > revision })
	for _, r := range l[first:] {
		full := len(page.Dead)+len(page.Reusable) >= pageSize
		if full && r.Revision != page.Revision {
			page.More = true
			break
		}
		page.Revision = r.Revision
		if r.State == Dead {
			page.Dead = append(page.Dead, r.Addresses...)
		} else {
			page.Reusable = append(page.Reusable, r.Addresses...)
		}
	}
	return page
}
