package runner

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"strconv"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/agent/podconfig"
	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/agent/probing/prober"
	"github.com/musterhq/muster/internal/model/spec"
)

// probeSettings records the settings that the runner last passed to the prober for one probe.
type probeSettings struct {
	row pod.Probe
	ip  string
}

// applyProbesLocked adds, updates, removes and triggers the pod's probes according to the plan.
func (r *Runner) applyProbesLocked(pe *podEntry, plan *pod.Plan) {
	if len(plan.Probes) == 0 && len(pe.probes) == 0 {
		return
	}
	gone := maps.Clone(pe.probes)
	for _, row := range plan.Probes {
		id := spec.ProbeID{PodUID: pe.ref.UID, Container: row.Container, Kind: row.Kind}
		state := probeSettings{row, plan.Status.PodIP}
		delete(gone, id)
		if pe.probes[id] == state {
			continue
		}
		pe.probes[id] = state
		sc := pe.pod.Spec.Container(row.Container)
		r.deps.Prober.Set(prober.Target{ID: id, Pod: pe.pod.Key(), Probe: podconfig.ExpandProbe(sc, row.Kind), Address: state.ip,
			Ports: sc.Ports, Instance: container.ContainerID(row.Instance), StartedAt: row.StartedAt, Running: row.Running,
			Started: row.Started, Adopted: row.Adopted, ReportFirst: row.ReportFirst, Deferred: row.Deferred, Dial: r.dialerLocked(pe),
			PodPorts: r.podPortsLocked(pe)})
	}
	for id := range gone {
		delete(pe.probes, id)
		r.deps.Prober.Remove(id)
	}
	for _, row := range plan.Trigger {
		r.deps.Prober.Trigger(spec.ProbeID{PodUID: pe.ref.UID, Container: row.Container, Kind: row.Kind})
	}
}

// podPortsLocked returns the ports from which the pod's failed probes keep an answer. The agent may
// have had other network settings when it created the sandbox, so the sandbox must agree with them.
func (r *Runner) podPortsLocked(pe *podEntry) attempt.PodPorts {
	switch {
	case r.cfg.PodNetwork && pe.seen.OwnNetwork:
		return attempt.AllPorts
	case r.cfg.TrustPodPorts:
		return attempt.DeclaredPorts
	}
	return attempt.NoPorts
}

// checkProbeCostLocked returns warnings about containers whose probes use too much of their CPU
// limit.
func (r *Runner) checkProbeCostLocked(pe *podEntry, now time.Time) (warnings []pod.Event) {
	pe.nextCostCheck = now.Add(pod.CostWindow)
	for _, c := range pe.pod.Spec.AllContainers() {
		limit := c.Resources.Limits.MilliCPU
		if limit <= 0 {
			continue
		}
		spent := map[spec.ProbeKind]pod.ProbeUsage{}
		instance := ""
		for _, kind := range spec.ProbeKinds {
			id := spec.ProbeID{PodUID: pe.ref.UID, Container: c.Name, Kind: kind}
			if row, ok := pe.probes[id]; ok && row.row.Running {
				instance = row.row.Instance
				cpu, attempts := r.deps.ProbeUsage(id)
				spent[kind] = pod.ProbeUsage{CPU: cpu, Attempts: attempts}
			}
		}
		if instance == "" {
			delete(pe.costs, c.Name)
			continue
		}
		cost := pe.costs[c.Name]
		if cost == nil {
			cost = &pod.ProbeCost{}
			pe.costs[c.Name] = cost
		}
		if e, expensive := cost.Check(now, instance, spent, limit, r.cfg.ProbeCPUWarning); expensive {
			e.Container = c.Name
			warnings = append(warnings, e)
		}
	}
	return warnings
}

// dialerLocked returns the dial function for a pod's probes and hooks that set the field "host".
// That function restricts access to cloud metadata services and to the node's loopback addresses.
// dialerLocked returns nil if the pod shares the node's network, because such a pod can already
// reach everything that the agent can reach.
func (r *Runner) dialerLocked(pe *podEntry) attempt.DialFunc {
	if !r.cfg.PodNetwork || pe.pod.Spec.HostNetwork {
		return nil
	}
	return func(ctx context.Context, address string) (net.Conn, bool, error) {
		host, portText, _ := net.SplitHostPort(address)
		port, _ := strconv.Atoi(portText)
		ip, err := netip.ParseAddr(host)
		// Validation allows only IP addresses and "localhost" as the host, so a parse error means
		// "localhost". Treat that name as 127.0.0.1. Do the same for the unspecified address
		// (0.0.0.0 or ::), because Linux connects it to loopback.
		ip = ip.WithZone("").Unmap()
		if err != nil || ip.IsUnspecified() {
			ip = netip.AddrFrom4([4]byte{127, 0, 0, 1})
		}
		switch {
		case spec.IsMetadata(ip, port) && !r.cfg.AllowCloudMetadata:
			return nil, false, errors.New(address + " is a cloud's metadata service: needs --allow-cloud-metadata on this node")
		case !ip.IsLoopback() || r.deps.AllowsProbeHost(ip):
			conn, err := (&net.Dialer{KeepAlive: -1}).DialContext(ctx, "tcp", address)
			return conn, false, err
		}
		conn, err := r.deps.Runtime.Dial(ctx, pe.ref, port)
		if err != nil {
			return nil, false, fmt.Errorf("%w (%s is the pod's loopback; the node's needs --allow-probe-host on the coordinator)", err, host)
		}
		return conn.(*net.TCPConn), true, nil
	}
}
