package agent

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/dns"
	"github.com/musterhq/muster/agent/lease"
	"github.com/musterhq/muster/agent/network"
	"github.com/musterhq/muster/agent/network/hostgw"
	"github.com/musterhq/muster/agent/runner"
	"github.com/musterhq/muster/agent/session"
	"github.com/musterhq/muster/internal/event"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/spec"
)

const arch = runtime.GOARCH

func cpus() int { return runtime.NumCPU() }

func memoryBytes() int64 {
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) != nil {
		return 0
	}
	return int64(info.Totalram) * int64(info.Unit)
}

// leasedPods passes assignments to the lease before the runner sees them, so that fenced pods can get a slot.
type leasedPods struct {
	*runner.Runner
	lease *lease.Lease
}

func (p leasedPods) Assign(set runner.Assignments) {
	var fenced, withdrawn []fence.Binding
	for _, a := range set.Assigned {
		if a.Class == spec.Fenced {
			fenced = append(fenced, fence.Binding{UID: a.Pod.UID, Epoch: a.Epoch})
		}
	}
	for _, ref := range set.Removed {
		withdrawn = append(withdrawn, fence.Binding(ref))
	}
	p.lease.Withdraw(set.Session, withdrawn)
	p.lease.Assign(set.Session, set.Full, fenced)
	p.Runner.Assign(set)
}

// flat is the node's part of the flat network; nil where it has none, and then what it once had is taken away.
func (a *Agent) flat(mode string, cfg hostgw.Config, addresses *network.Allocator) (*hostgw.Network, error) {
	if mode == spec.NetworkHostGW {
		return hostgw.New(cfg, addresses, a.cfg.Log)
	}
	if !hostgw.Permitted() {
		return nil, nil
	}
	return nil, hostgw.Clean(cfg)
}

// ports is how a runner publishes the ports of pods.
type ports struct{ flat *hostgw.Network }

func published(flat *hostgw.Network) runner.Ports {
	if flat == nil {
		return nil
	}
	return ports{flat}
}

// Publish puts the ports in hostgw's words; the spec's bounds are 1 to 65535.
func (p ports) Publish(uid string, all []runner.PublishedPort) error {
	var out []hostgw.Port
	for _, port := range all {
		out = append(out, hostgw.Port{Protocol: strings.ToLower(port.Protocol), Host: uint16(port.Host), Pod: uint16(port.Pod)})
	}
	return p.flat.Publish(uid, out)
}

// networkTold hands on what the coordinator says of the network; nil for a node that takes no part in it.
func networkTold(flat *hostgw.Network, resolver *dns.Server, log *slog.Logger) func(session.Network) {
	if flat == nil {
		return nil
	}
	return func(n session.Network) {
		c := hostgw.Cluster{Own: n.PodCIDR, All: n.ClusterCIDR}
		for _, m := range n.Nodes {
			c.Nodes = append(c.Nodes, hostgw.Node{Name: m.Node, Address: m.Address, Pods: m.PodCIDR})
		}
		if err := flat.Set(c); err != nil {
			log.Error("pod network not taken in", "err", err)
		}
		resolver.Listen(dns.Address{IP: flat.Gateway()})
	}
}

// networkProblem makes events of what keeps pods out of reach.
func networkProblem(events *event.Recorder, node string) func(string) {
	ref := spec.ObjectRef{Kind: "Node", Name: node}
	return func(text string) {
		if text == "" {
			events.Record(ref, spec.EventNormal, "NetworkReady", "Pods of all nodes are in reach")
		} else {
			events.Record(ref, spec.EventWarning, "NetworkNotReady", text)
		}
	}
}

// probesLate makes events of a prober that can not keep up.
func probesLate(events *event.Recorder, node string) func(spec.ProbeLateness) {
	ref := spec.ObjectRef{Kind: "Node", Name: node}
	return func(l spec.ProbeLateness) {
		if !l.Overloaded {
			events.Record(ref, spec.EventNormal, "ProbesOnTime", "Probes are asked in time again")
			return
		}
		events.Record(ref, spec.EventWarning, "ProbesLate", fmt.Sprintf(
			"Probes are asked late, %d of the last %d and up to %v: the agent has too little of the processor, or too many probes. "+
				"All are asked more seldom; none is taken for failed that was not asked", l.Late, l.Started, l.Max.Round(10*time.Millisecond)))
	}
}

// sleep waits, or returns false when ctx ends.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}
