package kind

import (
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// Workload gives access to the protobuf fields that the specs of all workloads share. A workload is
// an object that creates pods from a template, such as a Deployment or a Job.
type Workload struct{ workloadSpec }

type workloadSpec interface {
	proto.Message
	GetTemplate() *musterv1.PodTemplate
}

// WorkloadOf returns the spec of a workload, such as a Deployment. For a CronJob, it returns the
// spec of the CronJob's Jobs. It returns nil if m is not a workload.
func WorkloadOf(m proto.Message) *Workload {
	if j, ok := m.(*musterv1.CronJob); ok {
		return &Workload{j.GetSpec().GetJobTemplate().GetSpec()}
	}
	if field := m.ProtoReflect().Descriptor().Fields().ByName("spec"); field != nil {
		if s, ok := m.ProtoReflect().Get(field).Message().Interface().(workloadSpec); ok {
			return &Workload{s}
		}
	}
	return nil
}

// Waiting returns why a workload, such as a Deployment, can't make progress. The text comes from
// the field status.waiting, and is empty if nothing blocks the workload.
func Waiting(workload proto.Message) string {
	m := workload.ProtoReflect()
	status := m.Get(m.Descriptor().Fields().ByName("status")).Message()
	return status.Get(status.Descriptor().Fields().ByName("waiting")).String()
}

// IsWorkload reports whether the objects of this kind create pods from a template.
func (k *Kind) IsWorkload() bool { return !k.ReadOnly && WorkloadOf(k.message) != nil }

// Scalable reports whether the objects of this kind have a number of replicas.
func (k *Kind) Scalable() bool { return k.IsWorkload() && WorkloadOf(k.message).replicasField() != nil }

// HasRollouts reports whether the objects of this kind replace their pods when the template
// changes.
func (k *Kind) HasRollouts() bool { return k.IsWorkload() && k != Job && k != CronJob }

// GetSelector returns the label selector for the workload's pods. It returns nil if the workload's
// kind has no selector.
func (w *Workload) GetSelector() *musterv1.LabelSelector {
	if s, ok := w.workloadSpec.(interface {
		GetSelector() *musterv1.LabelSelector
	}); ok {
		return s.GetSelector()
	}
	return nil
}

func (w *Workload) replicasField() protoreflect.FieldDescriptor {
	return w.ProtoReflect().Descriptor().Fields().ByName("replicas")
}

// Replicas returns the desired number of pods, and whether the field is set. The default is 1.
func (w *Workload) Replicas() (n int32, set bool) {
	if w.replicasField() == nil || !w.ProtoReflect().Has(w.replicasField()) {
		return 1, false
	}
	return w.ProtoReflect().Get(w.replicasField()).Interface().(int32), true
}

// SetReplicas sets the desired number of pods.
func (w *Workload) SetReplicas(n int32) {
	w.ProtoReflect().Set(w.replicasField(), protoreflect.ValueOfInt32(n))
}

// ClearReplicas unsets the desired number of pods.
func (w *Workload) ClearReplicas() { w.ProtoReflect().Clear(w.replicasField()) }

func containersColumn[M Message]() column[M] {
	return column[M]{"CONTAINERS", wide, func(m M) string {
		var names []string
		for _, c := range WorkloadOf(m).GetTemplate().GetSpec().GetContainers() {
			names = append(names, c.GetName())
		}
		return strings.Join(names, ",")
	}}
}
