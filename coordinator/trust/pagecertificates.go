package trust

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/internal/identity"
)

// pageReportLife is how long the report of a page counts. A page reports every 20 s.
const pageReportLife = time.Minute

// PageCertificates has the expiring certificates with which pages serve HTTPS. Only a page can read
// its certificate, so it reports the lifetime. The reports stay in memory, at most one for each
// user. The zero value is empty. It is safe for concurrent use.
type PageCertificates struct {
	mu     sync.Mutex
	byUser map[string]pageReport
}

type pageReport struct{ expires, received time.Time }

// Report records the certificate of a page that reads the cluster as the given user. Several pages
// may share a user, so a good certificate does not replace an expiring one.
func (p *PageCertificates) Report(user string, life identity.Lifetime, now time.Time) {
	if !life.RenewalIsLate(now) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byUser == nil {
		p.byUser = map[string]pageReport{}
	}
	p.byUser[user] = pageReport{expires: life.Expires, received: now}
}

// Problems returns a problem for each user with a report from the last minute, sorted by user.
func (p *PageCertificates) Problems(now time.Time) (list []problems.Problem) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.byUser, func(_ string, r pageReport) bool { return now.Sub(r.received) > pageReportLife })
	for _, user := range slices.Sorted(maps.Keys(p.byUser)) {
		list = append(list, problems.Problem{
			Name: problems.CertificateExpiring, Subject: "tls-cert-file/" + user, DetectionTime: pageReportLife,
			Summary: "the certificate in tls-cert-file of the page with the user " + user + " " + problems.Expiry(p.byUser[user].expires, now),
			Remedy:  "replace the certificate and its key",
		})
	}
	return list
}
