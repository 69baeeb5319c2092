package manifest

import (
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

func mapDeployment(m *Mapper, d *spec.Deployment) {
	mapDeploymentSpec(m.Object("spec"), &d.Spec)
	m.Ignore("status")
	m.emit(JSON{"status": encodeDeploymentStatus(d)})
}

// mapWorkload maps the spec fields that Deployments and StatefulSets share: replicas, selector and
// template.
func mapWorkload(m *Mapper, replicas *int32, selector *spec.Selector, template *spec.PodTemplate) {
	if !m.Field("replicas", replicas) && !m.encoding() {
		*replicas = 1
		m.decoder.object.ReplicasOmitted = true
	}
	m.emit(JSON{"replicas": 0})
	mapSelector(m.Object("selector"), selector)
	mapPodTemplate(m.Object("template"), template)
}

func mapDeploymentSpec(m *Mapper, s *spec.DeploymentSpec) {
	mapWorkload(m, &s.Replicas, &s.Selector, &s.Template)
	strategy := m.Object("strategy")
	strategy.Field("type", &s.Strategy.Type)
	strategy.Object("rollingUpdate").intOrPercent("maxSurge", &s.Strategy.MaxSurge)
	strategy.Object("rollingUpdate").intOrPercent("maxUnavailable", &s.Strategy.MaxUnavailable)
	strategy.emit(JSON{"type": spec.RollingUpdate})
	m.seconds("minReadySeconds", &s.MinReady)
	m.Field("revisionHistoryLimit", &s.RevisionHistoryLimit)
	m.Field("paused", &s.Paused)
	// Reject an explicit zero here. Validation can't do that, because defaulting replaces the zero
	// before validation runs.
	if m.seconds("progressDeadlineSeconds", &s.ProgressDeadline) && s.ProgressDeadline == 0 {
		m.fail("progressDeadlineSeconds", validation.Invalid, 0, "must be greater than minReadySeconds")
	}
}

func mapPodTemplate(m *Mapper, t *spec.PodTemplate) {
	m.emit(JSON{"metadata": JSON{}})
	m.Object("metadata").Field("labels", &t.Labels)
	m.Object("metadata").Field("annotations", &t.Annotations)
	// Ignore the template's name and namespace too. The workload, such as a Deployment, sets both
	// for each of its pods.
	m.Object("metadata").Ignore(ignoredMetadata + " name namespace")
	mapPodSpec(m.Object("spec"), &t.Spec)
}

func mapBudget(m *Mapper, b *spec.PodDisruptionBudget) {
	m.Ignore("status")
	m = m.Object("spec")
	m.intOrPercent("minAvailable", &b.Spec.MinAvailable)
	m.intOrPercent("maxUnavailable", &b.Spec.MaxUnavailable)
	m.Field("unhealthyPodEvictionPolicy", &b.Spec.UnhealthyPodPolicy)
	Optional(m, "selector", &b.Spec.Selector, mapSelector)
}
