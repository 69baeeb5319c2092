package kind

import (
	"fmt"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
)

// DaemonSet keeps one pod on each node that its template selects.
var DaemonSet = declare(declaration[*spec.DaemonSet, *musterv1.DaemonSet]{
	Info: Info{
		Name: spec.KindDaemonSet, PluralName: "DaemonSets", ShortNames: []string{"ds"}, Namespaced: true,
		Family: "daemonsets", Form: manifest.DaemonSetForm, Roles: defaultRoles,
	},
	toProto:   wire.DaemonSetToProto,
	fromProto: wire.DaemonSetFromProto,
	admit: func(o *spec.DaemonSet) []validation.FieldError {
		// Drop any status that the client sent. The leader writes the status, and stores it in a
		// separate record.
		o.Status = spec.DaemonSetStatus{}
		return nil
	},
	admitUpdate: spec.ValidateDaemonSetUpdate,
	columns: []column[*musterv1.DaemonSet]{
		nameColumn[*musterv1.DaemonSet](),
		{"DESIRED", always, func(o *musterv1.DaemonSet) string { return fmt.Sprint(o.GetStatus().GetDesiredNumberScheduled()) }},
		{"CURRENT", always, func(o *musterv1.DaemonSet) string { return fmt.Sprint(o.GetStatus().GetCurrentNumberScheduled()) }},
		{"READY", always, func(o *musterv1.DaemonSet) string { return fmt.Sprint(o.GetStatus().GetNumberReady()) }},
		{"UP-TO-DATE", always, func(o *musterv1.DaemonSet) string { return fmt.Sprint(o.GetStatus().GetUpdatedNumberScheduled()) }},
		{"AVAILABLE", always, func(o *musterv1.DaemonSet) string { return fmt.Sprint(o.GetStatus().GetNumberAvailable()) }},
		{"NODE SELECTOR", always, nodeSelector},
		ageColumn[*musterv1.DaemonSet](),
		containersColumn[*musterv1.DaemonSet](),
	},
})

func nodeSelector(d *musterv1.DaemonSet) string {
	return display.Selector(&musterv1.LabelSelector{MatchLabels: d.GetSpec().GetTemplate().GetSpec().GetNodeSelector()})
}
