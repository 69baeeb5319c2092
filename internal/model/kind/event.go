package kind

import (
	"fmt"
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// Event records something that happened to an object. Only agents and the coordinator write events.
var Event = declare(declaration[*spec.Event, *musterv1.Event]{
	Info: Info{
		Name: "Event", PluralName: "Events", ShortNames: []string{"ev"}, Namespaced: true, Unlabeled: true,
		Family: "events",
		Roles:  Roles{Read: identity.RoleViewer},
	},
	toProto:   wire.EventToProto,
	fromProto: wire.EventFromProto,
	encode:    encodeEvent,
	columns: []column[*musterv1.Event]{
		{"LAST SEEN", always, func(e *musterv1.Event) string { return display.Age(e.GetLastTime()) }},
		{"TYPE", always, func(e *musterv1.Event) string { return wire.Text(e.GetType()) }},
		{"REASON", always, func(e *musterv1.Event) string { return e.GetReason() }},
		{"OBJECT", always, func(e *musterv1.Event) string {
			return strings.ToLower(e.GetInvolved().GetKind()) + "/" + e.GetInvolved().GetName()
		}},
		{"COUNT", wide, func(e *musterv1.Event) string { return fmt.Sprint(e.GetCount()) }},
		{"SOURCE", wide, func(e *musterv1.Event) string {
			return strings.TrimSuffix(wire.Text(e.GetSource())+", "+e.GetNode(), ", ")
		}},
		{"MESSAGE", always, func(e *musterv1.Event) string { return e.GetMessage() }},
	},
})

func encodeEvent(pb *musterv1.Event) (manifest.JSON, error) {
	event, err := wire.EventFromProto(pb)
	if err != nil {
		return nil, err
	}
	return manifest.EncodeEvent(event), nil
}
