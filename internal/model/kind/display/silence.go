package display

import (
	"cmp"
	"fmt"
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/wire"
)

// maxShownReason limits the bytes of a silence's reason in a sentence.
const maxShownReason = 200

// SilenceSubject says what a silence covers: the quoted title of an acknowledged alert, or the
// matchers as Alertmanager writes them.
func SilenceSubject(s *musterv1.Silence) string {
	if ack := s.GetSpec().GetAcknowledgement(); ack != nil {
		return `"` + excerpt.OneLine(ack.GetTitle()) + `"`
	}
	var terms []string
	for _, m := range s.GetSpec().GetMatchers() {
		terms = append(terms, fmt.Sprintf("%s%s%q", m.GetName(), cmp.Or(wire.Text(m.GetMatchType()), "="), m.GetValue()))
	}
	return "{" + strings.Join(terms, ",") + "}"
}

// Silenced says who has made a silence, until when and why, as in "acknowledged by ana until
// 2030-01-31 22:00:00 (rolling back)".
func Silenced(s *musterv1.Silence) string {
	spec := s.GetSpec()
	text := "silenced"
	if spec.GetAcknowledgement() != nil {
		text = "acknowledged"
	}
	if spec.GetCreatedBy() != "" {
		text += " by " + spec.GetCreatedBy()
	}
	text += " until " + LocalTime(spec.GetEndTime())
	if spec.GetReason() != "" {
		text += " (" + excerpt.Truncate(spec.GetReason(), maxShownReason) + ")"
	}
	return excerpt.OneLine(text)
}

// SilenceNotes returns a sentence such as "CheckDown is silenced by ana until 2030-01-31 22:00:00."
// for each silence of an alert.
func SilenceNotes(a *musterv1.Alert) (notes []string) {
	verb := " is "
	// The silences of such an alert cover only some of its targets.
	if !a.GetSilenced() {
		verb = " is partly "
	}
	for _, s := range a.GetSilences() {
		notes = append(notes, a.GetName()+verb+Silenced(s)+".")
	}
	return notes
}
