package kind

import (
	"fmt"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/kind/display"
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
	encode: func(pb *silenceProto) (manifest.JSON, error) {
		s, err := wire.SilenceFromProto(pb)
		if err != nil {
			return nil, err
		}
		status := manifest.JSON{"alerts": pb.GetStatus().GetAlerts()}
		return manifest.WithOptional(manifest.SilenceForm.Encode(s), manifest.JSON{"status": status}), nil
	},
	columns: []column[*silenceProto]{
		nameColumn[*silenceProto](),
		{"TYPE", always, silenceType},
		{"MATCHES", always, display.SilenceSubject},
		{"ALERTS", always, func(s *silenceProto) string { return fmt.Sprint(s.GetStatus().GetAlerts()) }},
		{"BY", always, func(s *silenceProto) string { return display.OrNone(s.GetSpec().GetCreatedBy()) }},
		{"ENDS", always, func(s *silenceProto) string {
			return "in " + display.Duration(max(0, time.Until(s.GetSpec().GetEndTime().AsTime())))
		}},
		{"END", wide, func(s *silenceProto) string { return display.LocalTime(s.GetSpec().GetEndTime()) }},
		{"REASON", always, func(s *silenceProto) string { return excerpt.OneLine(s.GetSpec().GetReason()) }},
	},
})

func silenceType(s *silenceProto) string {
	if s.GetSpec().GetAcknowledgement() != nil {
		return "Acknowledgement"
	}
	return "Silence"
}
