package kind

import (
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/manifest"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// Service is a DNS name and a virtual address for the ready pods that it selects.
var Service = declare(declaration[*spec.Service, *musterv1.Service]{
	Info: Info{
		Name: "Service", PluralName: "Services", ShortNames: []string{"svc"}, Namespaced: true,
		Family: "services", Form: manifest.ServiceForm, Roles: defaultRoles,
	},
	toProto:   wire.ServiceToProto,
	fromProto: wire.ServiceFromProto,
	admit: func(s *spec.Service, _ spec.Options) []spec.FieldError {
		spec.DefaultService(s)
		return spec.ValidateService(s)
	},
	admitUpdate: spec.InheritAllocations,
})
