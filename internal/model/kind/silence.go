package kind

import (
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/wire"
)

type silenceProto = musterv1.Silence

// Silence stops the messages of the alerts that it matches.
var Silence = declare(declaration[*silence.Silence, *silenceProto]{
	Info: Info{
		Name: "Silence", PluralName: "Silences", Family: "silences", Form: manifest.SilenceForm,
		Roles: Roles{Read: identity.RoleViewer, Write: identity.RoleResponder, Delete: identity.RoleResponder},
	},
	toProto:   wire.SilenceToProto,
	fromProto: wire.SilenceFromProto,
	columns: []column[*silenceProto]{
		nameColumn[*silenceProto](),
	},
})
