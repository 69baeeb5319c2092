package verdict

import (
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// WarningCause groups those reasons of the verdict Warning that need the same remedy.
//
// A target has only one reason at a time. If several causes apply, its reason is that of the lowest
// value, and hides the others.
type WarningCause int

// The causes of warnings.
const (
	// CauseFailures has the reasons Partial, Flaky and Address, and those that this build does not
	// know.
	CauseFailures WarningCause = iota
	CauseCertificate
	CauseLatency
	CauseLegacyTLS
	CauseExitStatus
)

// CauseOf returns the cause that a reason of the verdict Warning belongs to.
func CauseOf(reason check.Reason) WarningCause {
	switch reason {
	case check.ReasonCertificateExpires:
		return CauseCertificate
	case check.ReasonSlow:
		return CauseLatency
	case check.ReasonTLS:
		return CauseLegacyTLS
	case check.ReasonExit:
		return CauseExitStatus
	}
	return CauseFailures
}

// expiringCertificate computes Facts.ExpiringCertificate.
func (t *targetState) expiringCertificate() (expiry time.Time) {
	if t.push != nil {
		return time.Time{}
	}
	margin := time.Duration(*t.check.Spec.Probe.CertificateWarningDays) * spec.Day
	expiresSoon := func(vote *voteState) bool {
		if !vote.passes() || vote.cause.CertificateExpiry.IsZero() {
			return false
		}
		return margin > 0 && vote.cause.CertificateExpiry.Sub(vote.cause.Time) < margin
	}
	if 2*t.count(expiresSoon) <= t.count((*voteState).passes) {
		return time.Time{}
	}
	return t.find(expiresSoon).cause.CertificateExpiry
}
