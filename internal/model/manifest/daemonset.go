package manifest

import "github.com/musterhq/muster/internal/model/spec"

func mapDaemonSet(m *Mapper, d *spec.DaemonSet) {
	st := &d.Status
	m.Ignore("status")
	m.emit(JSON{"status": WithOptional(JSON{
		"observedGeneration": st.ObservedGeneration, "desiredNumberScheduled": st.DesiredNumberScheduled,
		"currentNumberScheduled": st.CurrentNumberScheduled, "updatedNumberScheduled": st.UpdatedNumberScheduled,
		"numberMisscheduled": st.NumberMisscheduled, "numberReady": st.NumberReady, "numberAvailable": st.NumberAvailable,
	}, JSON{"numberUnavailable": st.DesiredNumberScheduled - st.NumberAvailable, "muster": nonEmpty(JSON{"revision": st.Revision})})})

	m = m.Object("spec")
	s := &d.Spec
	mapSelector(m.Object("selector"), &s.Selector)
	mapPodTemplate(m.Object("template"), &s.Template)
	strategy := m.Object("updateStrategy")
	strategy.Field("type", &s.UpdateStrategy.Type)
	strategy.Object("rollingUpdate").intOrPercent("maxUnavailable", &s.UpdateStrategy.MaxUnavailable)
	strategy.Object("rollingUpdate").intOrPercent("maxSurge", &s.UpdateStrategy.MaxSurge)
	m.seconds("minReadySeconds", &s.MinReady)
	m.Field("revisionHistoryLimit", &s.RevisionHistoryLimit)
}
