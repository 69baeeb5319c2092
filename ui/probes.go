package ui

import (
	"slices"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/ui/health"
)

// probeRow is one probe in the view of a pod.
type probeRow struct {
	*musterv1.ProbeState
	// Spec is nil if the pod has no such probe. That happens while a new pod takes over the name.
	Spec *musterv1.Probe
	// Failure is the latest failed attempt that the agent or the coordinator still has, or nil.
	Failure *musterv1.ProbeAttempt
}

// ProbeRows joins the states of a pod's probes with their settings and their last failures.
func (v *view) ProbeRows(p *pod) (list []probeRow) {
	for _, state := range v.Details.Probes {
		list = append(list, probeRow{state, p.specOf(state), v.Details.lastFailure(state)})
	}
	return list
}

// Containers returns the pod's containers, and then its init containers.
func (p *pod) Containers() []*musterv1.Container {
	return slices.Concat(p.GetSpec().GetContainers(), p.GetSpec().GetInitContainers())
}

func (p *pod) specOf(probe *musterv1.ProbeState) *musterv1.Probe {
	for _, c := range p.Containers() {
		if c.GetName() != probe.GetContainer() {
			continue
		}
		switch probe.GetKind() {
		case musterv1.ProbeKind_PROBE_KIND_LIVENESS:
			return c.GetLiveness()
		case musterv1.ProbeKind_PROBE_KIND_READINESS:
			return c.GetReadiness()
		case musterv1.ProbeKind_PROBE_KIND_STARTUP:
			return c.GetStartup()
		}
	}
	return nil
}

// lastFailure returns the latest failed attempt of a probe, or nil. The agent keeps only its recent
// attempts. An older failure is known if it has changed the verdict.
func (d *details) lastFailure(probe *musterv1.ProbeState) (last *musterv1.ProbeAttempt) {
	consider := func(container string, kind musterv1.ProbeKind, a *musterv1.ProbeAttempt) {
		ofProbe := container == probe.GetContainer() && kind == probe.GetKind()
		isLater := last == nil || a.GetTime().AsTime().After(last.GetTime().AsTime())
		if ofProbe && isLater && a.GetOutcome() == musterv1.ProbeOutcome_PROBE_OUTCOME_FAILURE {
			last = a
		}
	}
	for _, a := range d.Attempts {
		consider(a.GetContainer(), a.GetKind(), a)
	}
	for _, c := range d.Changes {
		consider(c.GetContainer(), c.GetKind(), c.GetCause())
	}
	return last
}

// Latest describes the probe's latest attempt. It returns "" if Failure shows that attempt.
func (r probeRow) Latest() string {
	hasFailed := r.GetLast().GetOutcome() == musterv1.ProbeOutcome_PROBE_OUTCOME_FAILURE && r.GetErroredReason() == ""
	if hasFailed && r.Failure != nil {
		return ""
	}
	return health.OfProbe(r.ProbeState).Reason
}
