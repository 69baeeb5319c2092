package kind

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
)

// Endpoints lists the addresses behind a Service. Only user-written Endpoints are stored; the
// others are computed from pods.
var Endpoints = declare(declaration[*spec.Endpoints, *musterv1.Endpoints]{
	Info: Info{
		Name: "Endpoints", PluralName: "Endpoints", ShortNames: []string{"ep", "endpoint"}, Namespaced: true,
		Family: "endpoints", Form: manifest.EndpointsForm, Roles: defaultRoles,
	},
	toProto:   wire.EndpointsToProto,
	fromProto: wire.EndpointsFromProto,
	admit: func(e *spec.Endpoints) []validation.FieldError {
		e.Namespace = cmp.Or(e.Namespace, "default")
		errs := spec.ValidateEndpoints(e, func(i int) (address, ports string) {
			return fmt.Sprintf("endpoints[%d]", i), fmt.Sprintf("endpoints[%d].ports", i)
		})
		slices.SortStableFunc(e.Endpoints, func(a, b spec.Endpoint) int { return cmp.Compare(a.IP, b.IP) })
		return errs
	},
	columns: []column[*musterv1.Endpoints]{
		nameColumn[*musterv1.Endpoints](),
		{"ENDPOINTS", always, func(e *musterv1.Endpoints) string { return firstAddresses(e, true) }},
		ageColumn[*musterv1.Endpoints](),
		{"NOT READY", wide, func(e *musterv1.Endpoints) string { return firstAddresses(e, false) }},
	},
})

// firstAddresses lists up to three addresses of either the ready or the unready endpoints. If there
// are more addresses, it appends "+ N more".
func firstAddresses(e *musterv1.Endpoints, ready bool) string {
	const shown = 3
	var addresses []string
	for _, x := range e.GetEndpoints() {
		if x.GetReady() == ready {
			addresses = append(addresses, display.EndpointAddresses(x)...)
		}
	}
	if len(addresses) > shown {
		return fmt.Sprintf("%s + %d more", strings.Join(addresses[:shown], ","), len(addresses)-shown)
	}
	return display.OrNone(strings.Join(addresses, ","))
}
