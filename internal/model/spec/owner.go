package spec

import "strings"

// Workload is an object that creates pods from a template, such as a *Deployment. A CronJob does so through Jobs.
type Workload interface {
	Object
	// Template and Replicas return pointers into the object. Replicas is nil if the kind can't be scaled.
	Template() *PodTemplate
	Replicas() *int32
	// WithStatus returns a shallow copy. If status is a pointer to the kind's status type, the copy has that status.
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
	// Replaces is true if the owner replaces a deleted pod. An eviction then deletes the pod. Otherwise it moves the pod.
	Replaces bool
	// Interchangeable is true if a replacement gets a new name.
	Interchangeable bool
	// PerNode is true if the pod exists only because its node does.
	PerNode bool
	// RevisionLabel is the label whose value ends in the hash of the pod's template. It is empty if the template can't change.
	RevisionLabel string
}

var ownerRules = map[string]OwnerRules{
	KindDeployment:  {Class: Fast, Replaces: true, Interchangeable: true, RevisionLabel: LabelTemplateHash},
	KindStatefulSet: {Class: Fenced, Replaces: true, RevisionLabel: LabelControllerRevision},
	KindDaemonSet:   {Class: Stay, Replaces: true, Interchangeable: true, PerNode: true, RevisionLabel: LabelControllerRevision},
	KindJob:         {Class: Fenced, Replaces: true, Interchangeable: true},
}

// OwnerRules returns the rules for the kind of the pod's owner. An unknown kind gets the rules of a bare pod, which never runs twice.
func (p *Pod) OwnerRules() OwnerRules {
	if p.Owner != nil {
		if rules, known := ownerRules[p.Owner.Kind]; known {
			return rules
		}
	}
	return OwnerRules{Class: Fenced}
}

// SingleInstance reports whether the pod must wait until earlier instances have stopped, also those of a deleted pod with the same name.
// That is true for a fenced pod, and for a pod of the class Stay that has a claim or belongs to a StatefulSet.
func (p *Pod) SingleInstance() bool {
	class := p.FailoverClass()
	return class == Fenced || class == Stay && (len(p.Spec.Claims()) > 0 || p.Owner != nil && !p.OwnerRules().Interchangeable)
}

// EndsWithNode reports whether the pod belongs to its node, and can be forgotten with it. A pod with a claim can't, because it may still
// write data that another pod then uses.
func (p *Pod) EndsWithNode() bool { return p.OwnerRules().PerNode && len(p.Spec.Claims()) == 0 }

// InJob reports whether a Job owns the pod.
func (p *Pod) InJob() bool { return p.Owner != nil && p.Owner.Kind == KindJob }

// TemplateHash returns the hash of the template from which the pod's owner has created it, or "" for a bare pod.
func (p *Pod) TemplateHash() string {
	value := p.Labels[p.OwnerRules().RevisionLabel]
	return value[strings.LastIndexByte(value, '-')+1:]
}
