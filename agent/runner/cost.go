package runner

import (
	"time"

	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/spec"
)

// checkProbeCostLocked warns about containers whose probes use too much of their CPU limit.
func (r *Runner) checkProbeCostLocked(pe *podEntry, now time.Time) {
	pe.nextCostCheck = now.Add(pod.CostWindow)
	for _, c := range pe.pod.Spec.AllContainers() {
		limit := c.Resources.Limits.MilliCPU
		if limit <= 0 {
			continue
		}
		spent, instance := map[spec.ProbeKind]pod.ProbeUsage{}, ""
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
			r.eventLocked(pe, e)
		}
	}
}
