package spec

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/model/validation"
)

// StatefulSet keeps numbered pods running. Each pod has a stable name and its own
// PersistentVolumeClaims.
type StatefulSet struct {
	Meta
	Spec   StatefulSetSpec
	Status StatefulSetStatus
}

// Template implements Workload.
func (s *StatefulSet) Template() *PodTemplate { return &s.Spec.Template }

// Replicas implements Workload.
func (s *StatefulSet) Replicas() *int32 { return &s.Spec.Replicas }

// WithStatus implements Workload.
func (s *StatefulSet) WithStatus(status any) Workload {
	out := *s
	if st, ok := status.(*StatefulSetStatus); ok {
		out.Status = *st
	}
	return &out
}

// StatefulSetSpec is the desired state of a StatefulSet. Replicas, Selector, MinReady and
// RevisionHistoryLimit are as in DeploymentSpec.
type StatefulSetSpec struct {
	Replicas int32
	Selector Selector
	Template PodTemplate
	// VolumeClaimTemplates, ServiceName and PodManagementPolicy cannot be changed.
	VolumeClaimTemplates []ClaimTemplate
	// ServiceName is the pods' Subdomain. It may be empty.
	ServiceName          string
	PodManagementPolicy  PodManagementPolicy
	UpdateStrategy       UpdateStrategy
	MinReady             time.Duration
	RevisionHistoryLimit *int32
	// OrdinalsStart is the number (ordinal) in the name of the first pod. With 3, the pods are
	// named NAME-3, NAME-4 and so on.
	OrdinalsStart int32
}

// ClaimTemplate describes the claim that each pod of a StatefulSet gets.
type ClaimTemplate struct {
	// Name is also the name of the pod's volume.
	Name                string
	Labels, Annotations map[string]string
	Spec                PersistentVolumeClaimSpec
}

// PodManagementPolicy determines whether a StatefulSet waits for one pod before it creates or
// deletes the next.
type PodManagementPolicy string

// The pod management policies. The default is OrderedReady.
const (
	OrderedReady PodManagementPolicy = "OrderedReady"
	Parallel     PodManagementPolicy = "Parallel"
)

// UpdateStrategy defines how a StatefulSet replaces the pods of an old template.
type UpdateStrategy struct {
	// Type is RollingUpdate, the default, or OnDelete. The other fields must be zero for OnDelete.
	Type StrategyType
	// Partition is the number of pods that keep the old template in a rolling update. These are the
	// pods with the lowest numbers (ordinals).
	Partition int32
	// MaxUnavailable defaults to one pod.
	MaxUnavailable *IntOrPercent
}

// StatefulSetStatus is the observed state of a StatefulSet. The leader writes it.
type StatefulSetStatus struct {
	ObservedGeneration int64
	// Replicas counts all pods, including the pods that are being deleted. The other four fields do
	// not count pods that are being deleted.
	Replicas, ReadyReplicas, AvailableReplicas, CurrentReplicas, UpdatedReplicas int32
	// CurrentRevision names the template of the last complete rollout. UpdateRevision names the
	// template that is in the spec now. Pods have the name of their template in the label
	// LabelControllerRevision.
	CurrentRevision, UpdateRevision string
	// Revision is the number of the StatefulSet's latest template; see ControllerRevision.
	Revision int64
	// Waiting tells the user why the StatefulSet can't make progress, and how to fix that. It is
	// empty if nothing blocks the StatefulSet.
	Waiting string
	// DataNodes remembers where the pods have left data in a hostPath volume. It maps the name of
	// each such pod to the last node that the pod ran on. An entry stays after its pod is deleted.
	DataNodes map[string]string
}

// The labels that a StatefulSet gives its pods, as in Kubernetes.
const (
	LabelControllerRevision = "controller-revision-hash"
	LabelPodName            = "statefulset.kubernetes.io/pod-name"
	LabelPodIndex           = "apps.kubernetes.io/pod-index"
)

// PodName returns the name of the pod with the given ordinal.
func (s *StatefulSet) PodName(ordinal int) string { return s.Name + "-" + strconv.Itoa(ordinal) }

// ClaimName returns the name of a pod's claim.
func (t *ClaimTemplate) ClaimName(pod string) string { return t.Name + "-" + pod }

// Volumes returns the volumes of the pod with the given name. They consist of the given volumes,
// which come from the pod template, and one volume for each claim template. If a claim template has
// the name of a given volume, it replaces that volume.
func (s *StatefulSetSpec) Volumes(pod string, given []Volume) []Volume {
	all := slices.Clone(given)
	for _, t := range s.VolumeClaimTemplates {
		claim := Volume{Name: t.Name, Claim: &ClaimVolume{ClaimName: t.ClaimName(pod)}}
		if i := slices.IndexFunc(all, func(v Volume) bool { return v.Name == t.Name }); i >= 0 {
			all[i] = claim
		} else {
			all = append(all, claim)
		}
	}
	return all
}

// DefaultStatefulSet is like DefaultPod, for a StatefulSet and its templates.
func DefaultStatefulSet(set *StatefulSet) []validation.FieldError {
	set.Namespace = cmp.Or(set.Namespace, "default")
	s := &set.Spec
	s.PodManagementPolicy = cmp.Or(s.PodManagementPolicy, OrderedReady)
	s.UpdateStrategy.Type = cmp.Or(s.UpdateStrategy.Type, RollingUpdate)
	if u := &s.UpdateStrategy; u.Type == RollingUpdate {
		u.MaxUnavailable = cmp.Or(u.MaxUnavailable, &IntOrPercent{Value: 1})
	}
	s.RevisionHistoryLimit = cmp.Or(s.RevisionHistoryLimit, new(int32(DefaultRevisionHistoryLimit)))
	for i := range s.VolumeClaimTemplates {
		defaultClaimSpec(&s.VolumeClaimTemplates[i].Spec)
	}
	return defaultTemplate("spec.template", &s.Template)
}

// ValidateStatefulSet validates a StatefulSet after defaulting.
func ValidateStatefulSet(set *StatefulSet, opts Options) []validation.FieldError {
	s := &set.Spec
	errs := ValidateMeta(&set.Meta)
	errs = append(errs, validateNoRestartLimit("metadata.annotations", set.Annotations)...)
	// A pod's name is also its host name, so the name of the last pod must be a DNS label.
	// Kubernetes does not validate this, and fails later when it creates the pods.
	last := set.PodName(int(max(0, s.OrdinalsStart)) + int(max(1, s.Replicas)) - 1)
	if len(errs) == 0 && validation.CheckDNSLabel(last) != "" {
		errs.Add("metadata.name", validation.Invalid, set.Name, "the pod's host name "+last+" is invalid: "+validation.CheckDNSLabel(last))
	}
	if s.ServiceName != "" {
		errs.Syntax("spec.serviceName", s.ServiceName, validation.CheckDNSLabel)
	}
	errs.OneOf("spec.podManagementPolicy", string(s.PodManagementPolicy), string(OrderedReady), string(Parallel))
	errs = append(errs, validateUpdateStrategy("spec.updateStrategy", &s.UpdateStrategy)...)
	errs = append(errs, validateMinReadyAndHistory("spec", s.MinReady, s.RevisionHistoryLimit)...)
	if s.OrdinalsStart < 0 || s.OrdinalsStart > math.MaxInt32-maxReplicas {
		errs.Add("spec.ordinals.start", validation.Invalid, s.OrdinalsStart, fmt.Sprint("must be between 0 and ", math.MaxInt32-maxReplicas))
	}
	names := map[string]bool{}
	for i := range s.VolumeClaimTemplates {
		at := fmt.Sprintf("spec.volumeClaimTemplates[%d]", i)
		t := &s.VolumeClaimTemplates[i]
		errs = append(errs, validateUniqueName(at+".metadata.name", t.Name, names)...)
		errs = append(errs, ValidateLabels(at+".metadata.labels", t.Labels)...)
		errs = append(errs, validateAnnotations(at+".metadata.annotations", t.Annotations)...)
		errs = append(errs, validateClaimSpec(at+".spec", &t.Spec)...)
	}
	if claims := int(s.Replicas) * len(s.VolumeClaimTemplates); claims > maxReplicas {
		errs.Add("spec.volumeClaimTemplates", validation.TooMany, claims, fmt.Sprintf("at most %d claims for all replicas together", maxReplicas))
	}
	template := s.Template
	errs.AtMost("spec.volumeClaimTemplates", len(s.VolumeClaimTemplates), maxVolumes)
	if len(s.VolumeClaimTemplates) <= maxVolumes {
		template.Spec.Volumes = s.Volumes("pod", template.Spec.Volumes)
	}
	errs = append(errs, validateWorkload(KindStatefulSet, &set.Meta, s.Replicas, &s.Selector, &template, opts)...)
	return append(errs, warnAboutHostData(KindStatefulSet, "spec.template", &template, errs)...)
}

func validateUpdateStrategy(at string, s *UpdateStrategy) validation.List {
	var errs validation.List
	errs.OneOf(at+".type", string(s.Type), string(OnDelete), string(RollingUpdate))
	if s.Type == OnDelete && (s.Partition != 0 || s.MaxUnavailable != nil) {
		errs.Add(at+".rollingUpdate", validation.Invalid, nil, "only allowed for updateStrategy 'RollingUpdate'")
	}
	errs.NonNegative(at+".rollingUpdate.partition", int64(s.Partition))
	errs = append(errs, validateIntOrPercent(at+".rollingUpdate.maxUnavailable", s.MaxUnavailable, true)...)
	if s.MaxUnavailable != nil && s.MaxUnavailable.Value == 0 {
		errs.Add(at+".rollingUpdate.maxUnavailable", validation.Invalid, s.MaxUnavailable.String(), "cannot be 0")
	}
	return errs
}

// ValidateStatefulSetUpdate rejects changes to the immutable fields of an existing StatefulSet.
func ValidateStatefulSetUpdate(old, set *StatefulSet) []validation.FieldError {
	was, is := &old.Spec, &set.Spec
	sameClaim := func(a, b ClaimTemplate) bool {
		return a.Name == b.Name && maps.Equal(a.Labels, b.Labels) && maps.Equal(a.Annotations, b.Annotations) &&
			slices.Equal(a.Spec.AccessModes, b.Spec.AccessModes) && a.Spec.StorageClassName == b.Spec.StorageClassName &&
			a.Spec.StorageBytes == b.Spec.StorageBytes
	}
	claims := immutableField("spec.volumeClaimTemplates", slices.EqualFunc(was.VolumeClaimTemplates, is.VolumeClaimTemplates, sameClaim))
	if claims != nil {
		claims[0].Remedy = `for more space, raise spec.resources.requests.storage of each claim ("muster get pvc NAME -o yaml", then ` +
			"apply it). Applying the StatefulSet with --replace restarts its pods, and changes only the claims that it creates later"
	}
	return slices.Concat(
		immutableField("spec.selector", sameSelector(was.Selector, is.Selector)),
		immutableField("spec.serviceName", was.ServiceName == is.ServiceName),
		immutableField("spec.podManagementPolicy", was.PodManagementPolicy == is.PodManagementPolicy),
		claims,
	)
}
