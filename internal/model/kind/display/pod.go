package display

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// PodPhase returns the Kubernetes name of a phase.
func PodPhase(p musterv1.PodPhase) string {
	// The phase is unset until the agent reports a status. Show such a pod as Pending.
	return cmp.Or(wire.Text(p), string(spec.PhasePending))
}

// PodReady returns "READY/TOTAL" for the regular containers and the sidecars of a pod.
func PodReady(p *musterv1.Pod) string {
	ready := 0
	of := len(p.GetSpec().GetContainers())
	for _, c := range p.GetStatus().GetContainers() {
		if c.GetReady() {
			ready++
		}
	}
	for i, c := range p.GetSpec().GetInitContainers() {
		if !sidecar(c) {
			continue
		}
		of++
		if s := p.GetStatus().GetInitContainers(); i < len(s) && s[i].GetReady() {
			ready++
		}
	}
	return fmt.Sprintf("%d/%d", ready, of)
}

// sidecar reports whether an init container keeps running alongside the regular containers.
func sidecar(c *musterv1.Container) bool {
	return c.GetRestartPolicy() == musterv1.RestartPolicy_RESTART_POLICY_ALWAYS
}

// initStatus returns the progress of a pod's init containers in kubectl's format, or "" if the pod
// is initialized.
func initStatus(p *musterv1.Pod) string {
	inits := p.GetSpec().GetInitContainers()
	for _, c := range p.GetStatus().GetConditions() {
		if c.GetType() == spec.ConditionInitialized && c.GetStatus() == musterv1.ConditionStatus_CONDITION_STATUS_TRUE {
			return ""
		}
	}
	for i, s := range p.GetStatus().GetInitContainers() {
		w, t := s.GetState().GetWaiting(), s.GetState().GetTerminated()
		switch {
		case i >= len(inits):
			return ""
		case t != nil && t.GetExitCode() == 0, sidecar(inits[i]) && s.GetStarted():
			continue
		case t.GetReason() != "":
			return "Init:" + t.GetReason()
		case t != nil:
			return fmt.Sprintf("Init:ExitCode:%d", t.GetExitCode())
		case w.GetReason() != "" && w.GetReason() != "PodInitializing":
			return "Init:" + w.GetReason()
		}
		return fmt.Sprintf("Init:%d/%d", i, len(inits))
	}
	return ""
}

// PodStatus returns the text of the STATUS column, like kubectl. The text is a reason such as
// "CrashLoopBackOff" if the pod has one, and the pod's phase otherwise.
func PodStatus(p *musterv1.Pod) string {
	word := PodPhase(p.GetStatus().GetPhase())
	for _, c := range slices.Backward(p.GetStatus().GetContainers()) {
		w, t := c.GetState().GetWaiting(), c.GetState().GetTerminated()
		switch {
		case w.GetReason() != "":
			word = w.GetReason()
		case t.GetReason() != "":
			word = t.GetReason()
		case t != nil && t.GetSignal() != 0:
			word = fmt.Sprintf("Signal:%d", t.GetSignal())
		case t != nil:
			word = fmt.Sprintf("ExitCode:%d", t.GetExitCode())
		}
	}
	if s := initStatus(p); s != "" {
		word = s
	}
	// A reason for the whole pod overrides the states of its containers. For example, show Evicted
	// even if all containers exited with 0.
	if r := p.GetStatus().GetReason(); r != "" {
		word = r
	}
	if p.GetNode() == "" && p.GetStatus().GetPhase() <= musterv1.PodPhase_POD_PHASE_PENDING {
		word = "Pending" // the pod has no node yet, so the state of its containers is meaningless
	}
	for _, c := range p.GetStatus().GetConditions() {
		// Every new pod has the reason Unschedulable until the scheduler has processed the pod. So
		// show this reason only if the pod is more than 2 s old.
		if c.GetReason() == "Unschedulable" && word == "Pending" && time.Since(p.GetMeta().GetCreateTime().AsTime()) > 2*time.Second {
			word = "Pending,Unschedulable"
		}
		if c.GetReason() == "NodeUnreachable" {
			// The pod's node does not answer, so the last reported state of the containers may be
			// out of date.
			word = "Unreachable"
		}
	}
	if p.GetMeta().GetDeleteTime() != nil {
		word = "Terminating"
	}
	return word
}

// PodRestarts returns the number of container restarts and the time since the last restart.
func PodRestarts(p *musterv1.Pod) string {
	restarts := int32(0)
	last := time.Time{}
	for _, c := range slices.Concat(p.GetStatus().GetInitContainers(), p.GetStatus().GetContainers()) {
		restarts += c.GetRestarts()
		if t := c.GetLast().GetTerminated().GetFinishedAt(); t != nil && t.AsTime().After(last) {
			last = t.AsTime()
		}
	}
	if restarts == 0 || last.IsZero() {
		return fmt.Sprint(restarts)
	}
	return fmt.Sprintf("%d (%s ago)", restarts, Duration(time.Since(last)))
}
