package kind

import (
	"cmp"
	"fmt"
	"slices"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/manifest"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// Endpoints lists the addresses behind a Service. Only user-written Endpoints are stored; the others are computed from pods.
var Endpoints = declare(declaration[*spec.Endpoints, *musterv1.Endpoints]{
	Info: Info{
		Name: "Endpoints", PluralName: "Endpoints", ShortNames: []string{"ep", "endpoint"}, Namespaced: true,
		Family: "endpoints", Form: manifest.EndpointsForm, Roles: defaultRoles,
	},
	toProto:   wire.EndpointsToProto,
	fromProto: wire.EndpointsFromProto,
	admit: func(e *spec.Endpoints, _ spec.Options) []spec.FieldError {
		e.Namespace = cmp.Or(e.Namespace, "default")
		errs := spec.ValidateEndpoints(e, func(i int) (address, ports string) {
			return fmt.Sprintf("endpoints[%d]", i), fmt.Sprintf("endpoints[%d].ports", i)
		})
		slices.SortStableFunc(e.Endpoints, func(a, b spec.Endpoint) int { return cmp.Compare(a.IP, b.IP) })
		return errs
	},
})
