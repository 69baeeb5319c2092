package runner

import (
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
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

// ReportPortConflicts records an event for each running pod with a host port that has become
// reserved since the last call.
func (r *Runner) ReportPortConflicts(reserved *spec.ReservedPorts) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, pe := range r.pods {
		if !pe.active() {
			continue
		}
		was := pe.portConflict
		pe.portConflict = reserved.Conflict(pe.pod.Spec.HostPorts()...)
		if pe.portConflict != "" && pe.portConflict != was {
			r.eventLocked(pe, pod.Event{
				Type: spec.EventWarning, Reason: "HostPortConflict", Message: "Host " + pe.portConflict + ": it is not forwarded to the pod",
			})
		}
	}
}
