package ui

import (
	"regexp"
	"slices"
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
)

// quote is a reason that is split for display. Body is the part that comes from a target's response, which a page sets as code. It may
// be empty. Text is the rest.
type quote struct {
	Text, Body string
}

// bodyPattern finds a response's body in a reason: after a wrong status, or where JSON or HTML begins. A note on a redirect may follow.
var bodyPattern = regexp.MustCompile(`^(?:(.*?got \d{3}, want [^:(]+): (.+?)|(.*?): ((?:[{<]|\[[{"]).*?))( \(after a redirect[^()]*\))?$`)

var digits = regexp.MustCompile(`\d+`)

func quoteOf(reason string) quote {
	m := bodyPattern.FindStringSubmatch(reason)
	if m == nil {
		return quote{Text: reason}
	}
	return quote{Text: m[1] + m[3] + m[5], Body: m[2] + m[4]}
}

// Once is like quoteOf, but leaves out a body that the view has already shown. Some reasons are stored with only the start of their body.
// Bodies that differ only in their digits count as the same, because many have the time or the number of the request.
func (v *view) Once(reason string) quote {
	q := quoteOf(reason)
	start := digits.ReplaceAllString(strings.TrimSuffix(q.Body, "…"), "0")
	if slices.ContainsFunc(v.bodies, func(shown string) bool { return strings.HasPrefix(shown, start) }) {
		q.Body = ""
	} else if q.Body != "" {
		v.bodies = append(v.bodies, start)
	}
	return q
}

// Adds returns what a vote adds to the message of its verdict. If both have the same cause, that is only the address that the node used.
func (v *view) Adds(vote *musterv1.NodeVote, message string) quote {
	cause := vote.GetCause()
	reason := voteState(vote).Reason
	switch {
	case reason == "" || vote.GetVote() == musterv1.Vote_VOTE_MISSING:
		return quote{Text: reason}
	case quoteOf(cause.GetMessage()).Text != quoteOf(message).Text:
		q := v.Once(display.CheckReason(cause.GetReason(), cause.GetMessage()))
		if address := cause.GetAddress(); !strings.Contains(q.Text, address) {
			q.Text += " at " + address
		}
		return q
	case cause.GetAddress() != "":
		return quote{Text: "at " + cause.GetAddress()}
	}
	return quote{}
}
