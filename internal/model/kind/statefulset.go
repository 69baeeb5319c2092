package kind

import (
	"fmt"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
)

// StatefulSet keeps numbered pods running. Each pod has a stable name and its own
// PersistentVolumeClaims.
var StatefulSet = declare(declaration[*spec.StatefulSet, *musterv1.StatefulSet]{
	Info: Info{
		Name: spec.KindStatefulSet, PluralName: "StatefulSets", ShortNames: []string{"sts"}, Namespaced: true,
		Family: "statefulsets", Form: manifest.StatefulSetForm, Roles: defaultRoles,
	},
	toProto:   wire.StatefulSetToProto,
	fromProto: wire.StatefulSetFromProto,
	admit: func(s *spec.StatefulSet) []validation.FieldError {
		// Drop any status that the client sent. The leader writes the status, and stores it in a
		// separate record.
		s.Status = spec.StatefulSetStatus{}
		return nil
	},
	admitUpdate: spec.ValidateStatefulSetUpdate,
	columns: []column[*musterv1.StatefulSet]{
		nameColumn[*musterv1.StatefulSet](),
		{"READY", always, func(s *musterv1.StatefulSet) string {
			want, _ := WorkloadOf(s).Replicas()
			return fmt.Sprintf("%d/%d", s.GetStatus().GetReadyReplicas(), want)
		}},
		ageColumn[*musterv1.StatefulSet](),
		containersColumn[*musterv1.StatefulSet](),
	},
})
