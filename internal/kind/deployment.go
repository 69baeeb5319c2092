package kind

import (
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/manifest"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// Deployment keeps a number of identical pods running.
var Deployment = declare(declaration[*spec.Deployment, *musterv1.Deployment]{
	Info: Info{
		Name: "Deployment", PluralName: "Deployments", ShortNames: []string{"deploy"}, Namespaced: true,
		Family: "deployments", Form: manifest.DeploymentForm, Roles: defaultRoles,
	},
	toProto:   wire.DeploymentToProto,
	fromProto: wire.DeploymentFromProto,
	admit: func(d *spec.Deployment, opts spec.Options) []spec.FieldError {
		d.Status = spec.DeploymentStatus{} // the leader stores it in a separate record
		return append(spec.DefaultDeployment(d), spec.ValidateDeployment(d, opts)...)
	},
	admitUpdate: spec.ValidateDeploymentUpdate,
})
