package agent

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/agent/dns"
	"github.com/musterhq/muster/agent/network/hostgw"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/localaddr"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// portScanInterval is how often the agent lists the ports in use on its machine.
	portScanInterval = 2 * time.Second
	// idlePortScanPause is added to portScanInterval while no rule of the node can take a port; see
	// portScanCanWait.
	idlePortScanPause = 30 * time.Second
	// A port stays reserved for some time after its server was last seen, so that no pod takes the
	// port while the server restarts. programHold is that time for the ports of other programs.
	// musterHold is that time for the ports of muster's own servers.
	programHold, musterHold = 30 * time.Second, time.Hour
	// firstEphemeralPort is the lowest port that Linux gives to client sockets by default. A UDP
	// client's socket can look like a server's socket. So the agent reserves a UDP port from
	// firstEphemeralPort upwards only after the port has been in use for minUDPAge.
	firstEphemeralPort, minUDPAge = 32768, 5 * time.Second
)

// portWatch tracks the ports of the machine that pods and Services must not take. See
// docs/design/decisions/0058-reserved-ports.md.
type portWatch struct {
	joined   []int32 // the ports in --join that are on this machine
	reserved atomic.Pointer[spec.ReservedPorts]

	mu sync.Mutex
	// In seen, the key has an empty protocol if the port belongs to one of muster's own servers.
	seen map[spec.HostPort]sighting
}

// sighting records when a port was first and last seen in use.
type sighting struct{ first, last time.Time }

// observe records the ports that are in use now, and returns all ports that are reserved. If
// another program uses a port and exempt returns true for that port, the port is not reserved.
// exempt has no effect on the ports of muster's own servers.
func (w *portWatch) observe(now time.Time, used spec.ReservedPorts, exempt func(spec.HostPort) bool) (r spec.ReservedPorts) {
	for protocol, numbers := range map[string][]int32{"": used.Muster, "TCP": used.TCP, "UDP": used.UDP} {
		for _, n := range numbers {
			port := spec.HostPort{Protocol: protocol, Number: n}
			w.seen[port] = sighting{first: cmp.Or(w.seen[port].first, now), last: now}
		}
	}
	lists := map[string]*[]int32{"": &r.Muster, "TCP": &r.TCP, "UDP": &r.UDP}
	for port, s := range w.seen {
		age := now.Sub(s.last)
		ofProgram := port.Protocol != ""
		mayBeClient := port.Protocol == "UDP" && port.Number >= firstEphemeralPort && s.last.Sub(s.first) < minUDPAge
		switch {
		case age > musterHold, ofProgram && (age > programHold || exempt(port)):
			delete(w.seen, port)
		case !mayBeClient:
			*lists[port.Protocol] = append(*lists[port.Protocol], port.Number)
		}
	}
	for _, list := range lists {
		slices.Sort(*list)
	}
	return r
}

// report returns the reserved ports for the coordinator. It cuts each list to the
// spec.MaxReservedPorts lowest port numbers.
func (w *portWatch) report() spec.ReservedPorts {
	r := w.reserved.Load()
	lowest := func(ports []int32) []int32 { return ports[:min(len(ports), spec.MaxReservedPorts)] }
	return spec.ReservedPorts{Muster: lowest(r.Muster), TCP: lowest(r.TCP), UDP: lowest(r.UDP)}
}

// findPorts reserves the ports that are in use. It must run before the runtime adopts the pods that
// an earlier agent process has started.
// The adoption writes the pod network's forwarding rules, and these rules must leave out the
// reserved ports.
func (a *Agent) findPorts(context.Context) error {
	a.ports.joined = localaddr.Ports(a.cfg.Join...)
	a.ports.seen = map[spec.HostPort]sighting{}
	a.ports.reserved.Store(a.listReserved(nil, nil))
	return nil
}

// announcePorts reserves the agent's own ports. It also announces them on the machine, so that
// other agents there reserve them too.
func (a *Agent) announcePorts(context.Context) error {
	reserved := a.scanPorts()
	for _, port := range a.cfg.HostPortAllow {
		// This is only a warning, because all nodes may share one configuration, and the port may
		// be free on the others.
		if slices.Contains(reserved.Muster, port) {
			a.log.Warn("--host-port-allow has no effect on a port that muster uses", "port", port)
		}
	}
	return localaddr.Announce(a.ownPorts(), a.onStop)
}

func (a *Agent) ownPorts() []int32 {
	ports := append(localaddr.Ports(a.listener.Addr().String(), a.gossip.bound, a.guard.Info().Addr), dns.Port)
	if a.podNet != nil && a.podNet.Cluster().Tunnel != hostgw.TunnelOff {
		ports = append(ports, spec.TunnelPort)
	}
	return ports
}

// watchPorts keeps the reserved ports up to date until ctx ends.
func (a *Agent) watchPorts(ctx context.Context) error {
	for {
		if firstPod := a.runner.FirstPod(); firstPod != nil && a.portScanCanWait() {
			wake.WaitAtMost(ctx, firstPod, idlePortScanPause)
		}
		if !wake.Sleep(ctx, portScanInterval) {
			return nil
		}
		a.runner.ReportPortConflicts(a.scanPorts())
	}
}

// portScanCanWait reports whether a node without pods has no rule that depends on the reserved
// ports. Node ports are such rules, also without a pod network. They must give way soon to a server
// that starts later.
func (a *Agent) portScanCanWait() bool { return a.podNet == nil && !a.services.obeysReservedPorts() }

// scanPorts updates the reserved ports, passes a change to the coordinator and the Service proxy,
// and returns the ports.
func (a *Agent) scanPorts() *spec.ReservedPorts {
	a.ports.mu.Lock()
	defer a.ports.mu.Unlock()
	r := a.listReserved(a.ownPorts(), a.runner.HostNetworkPorts())
	if !reflect.DeepEqual(a.ports.reserved.Swap(r), r) {
		wake.Notify(a.infoChanged)
		if a.services.obeysReservedPorts() {
			a.services.proxy.Reserve(r)
		}
	}
	return r
}

// listReserved reads the machine's sockets and returns the reserved ports. The arguments are the
// ports of the agent and of its pods.
func (a *Agent) listReserved(own []int32, ofPods []spec.HostPort) *spec.ReservedPorts {
	var used spec.ReservedPorts
	// A node with a loopback address shares its machine with many other nodes and clusters, so it
	// ignores the machine's sockets.
	if !a.address.IP().IsLoopback() {
		var err error
		if used, err = localaddr.Listening(); err != nil {
			a.log.Warn("cannot list the ports in use", "err", err)
		}
	}
	used.Muster = slices.Concat(used.Muster, a.ports.joined, own)
	return new(a.ports.observe(time.Now(), used, func(p spec.HostPort) bool {
		// Return true for a port that must not be reserved as the port of another program. Without
		// a pod network, that is every port, because any socket on the machine may belong to a pod.
		return a.networkMode != spec.NetworkHostGW || slices.Contains(ofPods, p) ||
			slices.Contains(a.cfg.HostPortAllow, p.Number) || slices.Contains(used.Muster, p.Number)
	}))
}
