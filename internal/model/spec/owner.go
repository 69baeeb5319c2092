package spec

import "strings"

// Workload is an object that creates pods from a template, such as a *Deployment. A CronJob does so
// through Jobs.
type Workload interface {
	Object
	// Template returns a pointer to the object's pod template.
	Template() *PodTemplate
	// Replicas returns a pointer to the object's desired number of pods. It returns nil if the kind
	// can't be scaled.
	Replicas() *int32
	// WithStatus returns a shallow copy. If status is a pointer to the kind's status type, the copy
	// has that status.
	WithStatus(status any) Workload
}

// The values of OwnerRef.Kind.
const (
	KindDeployment  = "Deployment"
	KindStatefulSet = "StatefulSet"
	KindDaemonSet   = "DaemonSet"
	KindJob         = "Job"
	KindCronJob     = "CronJob"
)

// OwnerLabels lists the labels that a workload sets on its pods. Users can't change them.
var OwnerLabels = []string{LabelTemplateHash, LabelControllerRevision, LabelPodName, LabelPodIndex, LabelJobPod, LabelCompletionIndex}

// OwnerRules has the rules for a pod that depend on the kind of its owner.
type OwnerRules struct {
	// Class is the pod's default failover class; see Pod.FailoverClass.
	Class FailoverClass
	// Replaces is true if the owner creates a new pod when one is deleted. To evict such a pod,
	// muster deletes it. To evict any other pod, muster moves it to another node.
	Replaces bool
	// Interchangeable is true if the owner's pods have no identity of their own: the pod that
	// replaces a deleted one gets a new name.
	Interchangeable bool
	// PerNode is true if the owner runs one pod on each node, as a DaemonSet does.
	PerNode bool
	// RevisionLabel is the label whose value ends in the hash of the pod's template. It is empty if
	// the template can't change.
	RevisionLabel string
}

var ownerRules = map[string]OwnerRules{
	KindDeployment:  {Class: Fast, Replaces: true, Interchangeable: true, RevisionLabel: LabelTemplateHash},
	KindStatefulSet: {Class: Fenced, Replaces: true, RevisionLabel: LabelControllerRevision},
	KindDaemonSet:   {Class: Stay, Replaces: true, Interchangeable: true, PerNode: true, RevisionLabel: LabelControllerRevision},
	KindJob:         {Class: Fenced, Replaces: true, Interchangeable: true},
}

// OwnerRules returns the rules for the kind of the pod's owner. A pod without an owner, or with an
// owner of an unknown kind, gets the failover class Fenced. That class is the safe choice: such a
// pod moves only after its old instance is dead, so it never runs twice.
func (p *Pod) OwnerRules() OwnerRules {
	if p.Owner != nil {
		if rules, known := ownerRules[p.Owner.Kind]; known {
			return rules
		}
	}
	return OwnerRules{Class: Fenced}
}

// SingleInstance reports whether the pod must never run twice at the same time. Such a pod may
// start only after all its earlier instances have stopped, including those of a deleted pod with
// the same name.
//
// The result is true for the failover class Fenced. For the class Stay, it is true if the pod has a
// PersistentVolumeClaim or belongs to a StatefulSet.
func (p *Pod) SingleInstance() bool {
	class := p.FailoverClass()
	if class != Stay {
		return class == Fenced
	}
	hasStableName := p.Owner != nil && !p.OwnerRules().Interchangeable
	return hasStableName || len(p.Spec.Claims()) > 0
}

// EndsWithNode reports whether muster may forget the pod when the pod's node is removed from the
// cluster. That is true for the pod of a DaemonSet, unless the pod has a PersistentVolumeClaim. The
// pod may still be running on the removed node. With a claim, it could then write data that another
// pod uses.
func (p *Pod) EndsWithNode() bool { return p.OwnerRules().PerNode && len(p.Spec.Claims()) == 0 }

// InJob reports whether a Job owns the pod.
func (p *Pod) InJob() bool { return p.Owner != nil && p.Owner.Kind == KindJob }

// TemplateHash returns the hash of the template from which the pod was created. It returns "" for a
// pod without an owner.
func (p *Pod) TemplateHash() string {
	value := p.Labels[p.OwnerRules().RevisionLabel]
	return value[strings.LastIndexByte(value, '-')+1:]
}
