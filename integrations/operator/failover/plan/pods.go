package plan

import (
	"slices"

	"github.com/musterhq/muster/integrations/kubeclient/core"
	"github.com/musterhq/muster/internal/model/spec"
)

// PodName returns NAMESPACE/NAME.
func PodName(pod *core.Pod) string { return pod.Metadata.Namespace + "/" + pod.Metadata.Name }

// whyStays returns why a pod must stay on a silent Node, as a heading for a list of such pods. It
// returns "" if the pod may be deleted.
// The Node may still run the pod, so a second copy must be harmless. The parameter lost is muster's
// taint.
func whyStays(pod *core.Pod, lost core.Taint) string {
	class := spec.FailoverClass(pod.Metadata.Annotations[spec.AnnotationFailover])
	switch {
	case !slices.ContainsFunc(pod.Metadata.OwnerReferences, isReplicaSet):
		return "Without a ReplicaSet"
	case class != "" && class != spec.Fast:
		return "With the annotation " + spec.AnnotationFailover
	case len(pod.Spec.ResourceClaims) > 0 || slices.ContainsFunc(pod.Spec.Volumes, isSharedStorage):
		return "With a claim or shared storage"
	case slices.ContainsFunc(pod.Spec.Tolerations, func(t core.Toleration) bool { return toleratesLoss(t, lost) }):
		return "With a toleration for the loss"
	case isPinned(pod):
		return "Pinned to this Node"
	case !pod.Metadata.CreationTimestamp.Before(lost.TimeAdded):
		// This is a replacement that has come to the same Node, for a reason that the rules above
		// miss. The next one would do the same.
		return "Created after the loss"
	}
	return ""
}

// belongsToNode reports whether a pod is of a DaemonSet, or is a static pod. No user expects such a
// pod to move.
func belongsToNode(pod *core.Pod) bool {
	return slices.ContainsFunc(pod.Metadata.OwnerReferences, func(owner core.OwnerReference) bool {
		return owner.Kind == "DaemonSet" || owner.Kind == "Node"
	})
}

// mayForce reports whether a terminating pod may be deleted by force, once its Node is out of
// service.
func mayForce(pod *core.Pod) bool {
	class := spec.FailoverClass(pod.Metadata.Annotations[spec.AnnotationFailover])
	isAlreadyForced := pod.Metadata.DeletionGracePeriodSeconds == 0
	return slices.Contains([]spec.FailoverClass{"", spec.Fast, spec.Fenced}, class) && !isAlreadyForced
}

func isReplicaSet(owner core.OwnerReference) bool {
	return owner.Controller && owner.APIVersion == "apps/v1" && owner.Kind == "ReplicaSet"
}

// isSharedStorage reports whether two copies of a pod could write to the same volume. That includes
// each type that is unknown here.
func isSharedStorage(volume map[string]any) bool {
	for _, private := range []string{"configMap", "downwardAPI", "emptyDir", "hostPath", "image", "projected", "secret"} {
		if volume[private] != nil {
			return false
		}
	}
	// Drivers that deliver secrets use read-only inline volumes.
	csi, _ := volume["csi"].(map[string]any)
	return csi["readOnly"] != true
}

// toleratesLoss reports whether a toleration lets a replacement go to the lost Node, or asks to
// stay on an unreachable Node forever.
func toleratesLoss(t core.Toleration, lost core.Taint) bool {
	matches := func(key, effect string) bool {
		matchesKey := t.Key == "" || t.Key == key
		matchesEffect := t.Effect == "" || t.Effect == effect
		return matchesKey && matchesEffect
	}
	staysForever := matches("node.kubernetes.io/unreachable", "NoExecute") && t.TolerationSeconds == nil
	return matches(lost.Key, lost.Effect) || staysForever
}

// isPinned reports whether the pod's template selects one Node by its name.
func isPinned(pod *core.Pod) bool {
	// The scheduler's binding leaves no record, so only a template's nodeName belongs to the
	// controller manager.
	hasNodeName := slices.ContainsFunc(pod.Metadata.ManagedFields, func(fields core.ManagedFields) bool {
		return fields.Manager == "kube-controller-manager" && fields.FieldsV1.Spec.NodeName != nil
	})
	if hasNodeName || pod.Spec.NodeSelector[spec.LabelHostname] != "" {
		return true
	}
	// A Node must match only one of the terms, so they must all allow the same single name.
	var names []string
	for _, term := range pod.Spec.Affinity.NodeAffinity.Required.NodeSelectorTerms {
		allowed := allowedNames(term)
		if allowed == nil {
			return false
		}
		names = append(names, allowed...)
	}
	return len(slices.Compact(names)) == 1
}

// allowedNames returns the names of the Nodes to which a term is limited, or nil if it has no such
// limit.
func allowedNames(term core.NodeSelectorTerm) []string {
	for _, requirement := range slices.Concat(term.MatchFields, term.MatchExpressions) {
		isName := requirement.Key == "metadata.name" || requirement.Key == spec.LabelHostname
		if isName && requirement.Operator == "In" {
			return requirement.Values
		}
	}
	return nil
}
