package kind

import (
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/manifest"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// Pod is a group of containers that are placed, run and moved together.
var Pod = declare(declaration[*spec.Pod, *musterv1.Pod]{
	Info: Info{
		Name: "Pod", PluralName: "Pods", ShortNames: []string{"po"}, Namespaced: true,
		Family: "pods", Form: manifest.PodForm, Roles: defaultRoles,
	},
	toProto:   wire.PodToProto,
	fromProto: wire.PodFromProto,
	admit: func(p *spec.Pod, opts spec.Options) []spec.FieldError {
		return append(spec.DefaultPod(p), spec.ValidatePod(p, opts)...)
	},
	admitUpdate: spec.ValidatePodUpdate,
})
