package kind

import (
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// Event records something that happened to an object. Only agents and the coordinator write events.
var Event = declare(declaration[*spec.Event, *musterv1.Event]{
	Info: Info{
		Name: "Event", PluralName: "Events", ShortNames: []string{"ev"}, Namespaced: true,
		Family: "events",
		Roles:  Roles{Read: identity.RoleViewer},
	},
	toProto:   wire.EventToProto,
	fromProto: wire.EventFromProto,
})
