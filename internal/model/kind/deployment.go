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

// Deployment keeps a number of identical pods running.
var Deployment = declare(declaration[*spec.Deployment, *musterv1.Deployment]{
	Info: Info{
		Name: "Deployment", PluralName: "Deployments", ShortNames: []string{"deploy"}, Namespaced: true,
		Family: "deployments", Form: manifest.DeploymentForm, Roles: defaultRoles,
	},
	toProto:   wire.DeploymentToProto,
	fromProto: wire.DeploymentFromProto,
	admit: func(d *spec.Deployment) []validation.FieldError {
		// Drop any status that the client sent. The leader writes the status, and stores it in a
		// separate record.
		d.Status = spec.DeploymentStatus{}
		return nil
	},
	admitUpdate: spec.ValidateDeploymentUpdate,
	columns: []column[*musterv1.Deployment]{
		nameColumn[*musterv1.Deployment](),
		{"READY", always, func(d *musterv1.Deployment) string {
			return fmt.Sprintf("%d/%d", d.GetStatus().GetReadyReplicas(), display.Replicas(d))
		}},
		{"UP-TO-DATE", always, func(d *musterv1.Deployment) string { return fmt.Sprint(d.GetStatus().GetUpdatedReplicas()) }},
		{"AVAILABLE", always, func(d *musterv1.Deployment) string { return fmt.Sprint(d.GetStatus().GetAvailableReplicas()) }},
		ageColumn[*musterv1.Deployment](),
		containersColumn[*musterv1.Deployment](),
		{"SELECTOR", wide, func(d *musterv1.Deployment) string { return display.Selector(d.GetSpec().GetSelector()) }},
		{"LIMITER", wide, display.RestartLimiter},
	},
})
