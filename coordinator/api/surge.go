package api

import (
	"slices"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// surgeWarnings warns if a rolling update can never finish. That happens if it must start a new pod
// before it stops an old one, but the two pods can't run at the same time.
func surgeWarnings(v *store.View, w spec.Workload, pod *spec.Pod) []string {
	var strategy string
	sameNode := pod.Spec.NodeName != "" || pod.Spec.NodeSelector[spec.LabelHostname] != ""
	switch w := w.(type) {
	case *spec.Deployment:
		if surge, unavailable := w.Spec.Bounds(); surge > 0 && unavailable == 0 {
			strategy = "spec.strategy.rollingUpdate.maxUnavailable: set it to 1, or use the type Recreate"
		}
	case *spec.DaemonSet:
		sameNode = true
		if s := w.Spec.UpdateStrategy; s.Type == spec.RollingUpdate && s.MaxSurge.Value > 0 {
			strategy = "spec.updateStrategy.rollingUpdate.maxSurge: set it to 0, and maxUnavailable to 1"
		}
	}
	conflict := twinConflict(v, pod, sameNode)
	if strategy == "" || conflict == "" {
		return nil
	}
	return []string{strategy + ". Otherwise an update can never finish: the old pod stays until the new one is ready, but " + conflict}
}

// twinConflict returns why two copies of a pod can't run at the same time, or "" if they can. It
// ignores PersistentVolumeClaims that do not exist yet.
func twinConflict(v *store.View, pod *spec.Pod, sameNode bool) string {
	for _, name := range pod.Spec.Claims() {
		claim, exists := fleet.LookupClaim(v, pod.Namespace, name)
		if exists && slices.Contains(claim.Spec.AccessModes, spec.ReadWriteOncePod) {
			return "the claim " + name + " in spec.template.spec.volumes is ReadWriteOncePod"
		}
		if exists && !claim.Spec.ManyNodes() {
			sameNode = true
		}
	}
	if sameNode && len(pod.Spec.HostPorts()) > 0 {
		return "both need the same hostPort of one node (spec.template.spec.containers[].ports)"
	}
	for _, term := range pod.Spec.Affinity.PodAnti.Required {
		if sameNode && term.TopologyKey == spec.LabelHostname && term.Matches(pod.Namespace, pod.Namespace, pod.Labels) {
			return "both need the same node, which spec.template.spec.affinity.podAntiAffinity forbids"
		}
	}
	return ""
}
