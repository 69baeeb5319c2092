package trust

import (
	"time"

	"github.com/musterhq/muster/coordinator/problems"
)

// rotationTime is how long a rotation of the CA may last without an alert.
const rotationTime = 7 * 24 * time.Hour

// Problems reports a CA that expires, and a rotation that is not finished.
func (a *Authority) Problems() (list []problems.Problem) {
	now := a.now()
	oldest := a.ca
	remedy := `"muster rotate start" replaces it`
	if a.Rotating() {
		oldest = a.previous
		remedy = `"muster rotate finish" ends the rotation`
		unfinished := problems.Problem{Name: problems.RotationUnfinished, Summary: "the old CA is still valid", Remedy: remedy}
		if now.Sub(a.ca.NotBefore) < rotationTime {
			unfinished.Severity = problems.Info
		}
		list = append(list, unfinished)
	}
	if oldest.NotAfter.Sub(now) < problems.CANotice {
		list = append(list, problems.Problem{
			Name: problems.CertificateExpiring, Summary: "the cluster's CA " + problems.Expiry(oldest.NotAfter, now), Remedy: remedy,
		})
	}
	return list
}
