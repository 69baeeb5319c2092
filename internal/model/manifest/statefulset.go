package manifest

import (
	"cmp"
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

func mapStatefulSet(m *Mapper, set *spec.StatefulSet) {
	st := &set.Status
	m.Ignore("status")
	m.emit(JSON{"status": WithOptional(JSON{
		"observedGeneration": st.ObservedGeneration, "replicas": st.Replicas, "readyReplicas": st.ReadyReplicas,
		"availableReplicas": st.AvailableReplicas, "currentReplicas": st.CurrentReplicas, "updatedReplicas": st.UpdatedReplicas,
	}, JSON{"currentRevision": st.CurrentRevision, "updateRevision": st.UpdateRevision, "muster": nonEmpty(JSON{"revision": st.Revision})})})

	m = m.Object("spec")
	s := &set.Spec
	mapWorkload(m, &s.Replicas, &s.Selector, &s.Template)
	List(m, "volumeClaimTemplates", &s.VolumeClaimTemplates, mapClaimTemplate)
	m.Field("serviceName", &s.ServiceName)
	m.Field("podManagementPolicy", &s.PodManagementPolicy)
	strategy := m.Object("updateStrategy")
	strategy.Field("type", &s.UpdateStrategy.Type)
	rolling := strategy.Object("rollingUpdate")
	rolling.Field("partition", &s.UpdateStrategy.Partition)
	rolling.intOrPercent("maxUnavailable", &s.UpdateStrategy.MaxUnavailable)
	if s.UpdateStrategy.Type == spec.RollingUpdate {
		rolling.emit(JSON{"partition": 0})
	}
	m.seconds("minReadySeconds", &s.MinReady)
	m.Field("revisionHistoryLimit", &s.RevisionHistoryLimit)
	m.Object("ordinals").Field("start", &s.OrdinalsStart)
}

func mapClaimTemplate(m *Mapper, t *spec.ClaimTemplate) {
	m.Ignore("apiVersion kind status")
	m.Object("metadata").Field("name", &t.Name)
	m.Object("metadata").Field("labels", &t.Labels)
	m.Object("metadata").Field("annotations", &t.Annotations)
	m.Object("metadata").Ignore(ignoredMetadata + " namespace")
	mapClaimSpec(m.Object("spec"), &t.Spec)
}

func mapClaim(m *Mapper, c *spec.PersistentVolumeClaim) {
	mapClaimSpec(m.Object("spec"), &c.Spec)
	m.Ignore("status")
	m.emit(JSON{"status": nonEmpty(JSON{
		"phase": c.Status.Phase, "accessModes": c.Spec.AccessModes, "capacity": JSON{"storage": m.quantity(c.Spec.StorageBytes, 0)},
		"muster": nonEmpty(JSON{"node": c.Status.Node}),
	})})
}

func mapClaimSpec(m *Mapper, s *spec.PersistentVolumeClaimSpec) {
	m.Field("accessModes", &s.AccessModes)
	m.Field("storageClassName", &s.StorageClassName)
	m.emit(JSON{"volumeMode": "Filesystem"})
	m = m.Object("resources")
	var requests map[string]resource.Quantity
	m.Field("requests", &requests)
	m.emit(JSON{"requests": JSON{"storage": cmp.Or(m.quantity(s.StorageBytes, 0), "0")}})
	for _, name := range slices.Sorted(maps.Keys(requests)) {
		if name == "storage" {
			s.StorageBytes = m.amount("requests.storage", requests[name], 0, spec.MaxStorageBytes)
		} else {
			m.fail("requests", validation.NotSupported, name, `supported values: "storage"`)
		}
	}
}
