// Package phrase has the wording that several parts of the page share: numbers with a noun, causes
// of failed calls, and reasons that quote a target's response.
package phrase

import (
	"errors"
	"fmt"
	"regexp"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/reason"
)

// Counted returns a text such as "1 hop" or "2 hops".
func Counted(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}

// Cause returns the cause of a failed call.
func Cause(err error) string {
	switch s := status.Convert(err); {
	case s.Code() == codes.DeadlineExceeded:
		return "no answer in time"
	case errors.Is(err, clientconfig.ErrCertificate):
		return "the certificate of muster ui is not accepted: " + apicall.TransportCause(s.Message())
	case s.Code() == codes.Unavailable && reason.Of(err) == "":
		return apicall.TransportCause(s.Message())
	default:
		return s.Message()
	}
}

// Quote is a reason that is split for display. Body is the part that comes from a target's
// response, which a page sets as code. It may be empty. Text is the rest.
type Quote struct {
	Text, Body string
}

// bodyPattern finds a response's body in a reason: after a wrong status, or where JSON or HTML
// begins. A note on a redirect may follow.
var bodyPattern = regexp.MustCompile(`^(?:(.*?got \d{3}, want [^:(]+): (.+?)|(.*?): ((?:[{<]|\[[{"]).*?))( \(after a redirect[^()]*\))?$`)

// QuoteOf splits a reason into its text and the body that it quotes.
func QuoteOf(reason string) Quote {
	m := bodyPattern.FindStringSubmatch(reason)
	if m == nil {
		return Quote{Text: reason}
	}
	return Quote{Text: m[1] + m[3] + m[5], Body: m[2] + m[4]}
}
