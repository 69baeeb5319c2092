package runner

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"

	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/internal/spec"
)

// HostNetworkPorts returns the declared ports of the running pods that use the node's network.
func (r *Runner) HostNetworkPorts() (ports []spec.HostPort) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, pe := range r.pods {
		if pe.active() && pe.pod.Spec.HostNetwork {
			ports = append(ports, pe.pod.Spec.HostPorts()...)
		}
	}
	return ports
}

// ReportPortConflicts records an event for each running pod with a host port that has become reserved since the last call.
func (r *Runner) ReportPortConflicts(reserved *spec.ReservedPorts) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, pe := range r.pods {
		if !pe.active() {
			continue
		}
		was := pe.portConflict
		if pe.portConflict = reserved.Conflict(pe.pod.Spec.HostPorts()...); pe.portConflict != "" && pe.portConflict != was {
			r.eventLocked(pe, pod.Event{
				Type: spec.EventWarning, Reason: "HostPortConflict", Message: "Host " + pe.portConflict + ": it is not forwarded to the pod",
			})
		}
	}
}

// dialer returns the function that connects to the host of a pod's probes and hooks. It returns nil if the pod shares the node's
// network, because such a pod reaches everything that the agent reaches.
func (r *Runner) dialer(pe *podEntry) attempt.DialFunc {
	if !r.cfg.PodNetwork || pe.pod.Spec.HostNetwork {
		return nil
	}
	return func(ctx context.Context, address string) (net.Conn, error) {
		host, portText, _ := net.SplitHostPort(address)
		port, _ := strconv.Atoi(portText)
		ip, err := netip.ParseAddr(host)
		// Validation allows only IP addresses and "localhost". Linux treats the unspecified address as loopback.
		if ip = ip.WithZone("").Unmap(); err != nil || ip.IsUnspecified() {
			ip = netip.AddrFrom4([4]byte{127, 0, 0, 1})
		}
		switch {
		case spec.IsMetadata(ip, port) && !r.cfg.AllowCloudMetadata:
			return nil, errors.New(address + " is a cloud's metadata service: needs --allow-cloud-metadata on this node")
		case !ip.IsLoopback() || r.deps.AllowsProbeHost(ip):
			return (&net.Dialer{KeepAlive: -1}).DialContext(ctx, "tcp", address)
		}
		conn, err := r.deps.Runtime.Dial(ctx, pe.ref, port)
		if err != nil {
			return nil, fmt.Errorf("%w (%s is the pod's loopback; the node's needs --allow-probe-host on the coordinator)", err, host)
		}
		return conn.(*net.TCPConn), nil
	}
}
