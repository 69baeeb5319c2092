package display

import (
	"cmp"
	"fmt"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
)

// Redirect returns a text such as " (after a redirect to https://login.example.test/auth)", or ""
// for an attempt without a redirect.
func Redirect(a *musterv1.CheckAttempt) string {
	if !a.GetRedirected() {
		return ""
	}
	return check.RedirectNote(excerpt.OneLine(a.GetLastUrl()))
}

// LoginPageWarning returns a warning with its remedies if one of a target's attempts has passed
// only by the status of what may be a login page. Otherwise it returns "".
func LoginPageWarning(target string, attempts ...*musterv1.CheckAttempt) string {
	for _, a := range attempts {
		if a.GetPassedElsewhere() {
			return fmt.Sprintf("%s passes only after a redirect to %s. If that is a login page, "+
				"the check stays Up while the service is dead or the password is wrong. "+
				"Probe a path that needs no login, require a text that only the service has (--keyword, or http.failIfBodyNotMatchesRegexp), "+
				"or set http.followRedirects: false.",
				target, cmp.Or(excerpt.OneLine(a.GetLastUrl()), "another host"))
		}
	}
	return ""
}

// PassingAttempts returns the attempts behind the passing votes of a target.
func PassingAttempts(t *musterv1.CheckTarget) (attempts []*musterv1.CheckAttempt) {
	for _, vote := range t.GetVotes() {
		if vote.GetVote() == musterv1.Vote_VOTE_PASS || vote.GetVote() == musterv1.Vote_VOTE_WARN {
			attempts = append(attempts, vote.GetCause())
		}
	}
	return attempts
}
