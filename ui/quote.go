package ui

import (
	"regexp"
	"slices"
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/ui/health"
	"github.com/musterhq/muster/ui/phrase"
)

var digits = regexp.MustCompile(`\d+`)

// Once is like phrase.QuoteOf, but leaves out a body that the view has already shown. Some reasons
// are stored with only the start of their body. Bodies that differ only in their digits count as
// the same, because many have the time or the number of the request.
func (v *view) Once(reason string) phrase.Quote { return v.onceFor("", reason) }

// onceFor is like Once, but leaves out only the repeats of one target. link is that of the target,
// or empty on the target's own view.
func (v *view) onceFor(link, reason string) phrase.Quote {
	if v.bodies == nil {
		v.bodies = map[string][]string{}
	}
	q := phrase.QuoteOf(reason)
	start := digits.ReplaceAllString(strings.TrimSuffix(q.Body, "…"), "0")
	if slices.ContainsFunc(v.bodies[link], func(shown string) bool { return strings.HasPrefix(shown, start) }) {
		q.Body = ""
	} else if q.Body != "" {
		v.bodies[link] = append(v.bodies[link], start)
	}
	return q
}

// Adds returns what a vote adds to the message of its verdict. If both have the same cause, that is
// only the address that the node used.
func (v *view) Adds(vote *musterv1.NodeVote, message string) phrase.Quote {
	cause := vote.GetCause()
	reason := health.OfVote(vote).Reason
	switch {
	case reason == "" || vote.GetVote() == musterv1.Vote_VOTE_MISSING:
		return phrase.Quote{Text: reason}
	case phrase.QuoteOf(cause.GetMessage()).Text != phrase.QuoteOf(message).Text:
		q := v.Once(display.CheckReason(cause.GetReason(), cause.GetMessage()))
		if address := cause.GetAddress(); !strings.Contains(q.Text, address) {
			q.Text += " at " + address
		}
		return q
	case cause.GetAddress() != "":
		return phrase.Quote{Text: "at " + cause.GetAddress()}
	}
	return phrase.Quote{}
}
