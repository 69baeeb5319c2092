package trust

import (
	"context"
	"crypto/x509"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/identity"
)

// AdminName is the user in a coordinator's client.yaml.
const AdminName = "admin"

const (
	// An agent that can't save a new certificate requests another one every minute. Its renewal
	// fails if it has done so for failingAfter, with no pause above maxRetryPause. A rotation of
	// the CA causes a much shorter series.
	failingAfter, maxRetryPause = 10 * time.Minute, 3 * time.Minute
	// maxAdminCopies limits the reported copies of client.yaml.
	maxAdminCopies = 20
	// adminCopyMemory is how long a copy is reported after its last call. Its replacement may call
	// another coordinator, or from another address.
	adminCopyMemory = 7 * 24 * time.Hour
)

// renewals tracks the certificates that the store does not list, and that their holders fail to
// renew. It is safe for concurrent use.
type renewals struct {
	mu sync.Mutex
	// requests has the latest series of requests for a certificate, by node.
	requests map[string]requestSeries
	// adminCopies has the expiring certificates of AdminName, by the IP address of their client.
	adminCopies map[string]adminCopy
}

type adminCopy struct {
	*x509.Certificate
	lastCall time.Time
}

type requestSeries struct{ first, last time.Time }

func (s requestSeries) hasEnded(now time.Time) bool { return now.Sub(s.last).Abs() > maxRetryPause }

// noteRequest records that a node has requested a new certificate.
func (r *renewals) noteRequest(node string, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	series := r.requests[node]
	if series.hasEnded(now) {
		series.first = now
	}
	series.last = now
	r.requests[node] = series
}

// nodeProblems reports the nodes and outposts whose renewal fails.
func (r *renewals) nodeProblems(now time.Time) []problems.Problem {
	r.mu.Lock()
	defer r.mu.Unlock()
	var nodes []string
	for node, series := range r.requests {
		if series.hasEnded(now) {
			delete(r.requests, node)
		} else if series.last.Sub(series.first) >= failingAfter {
			nodes = append(nodes, node)
		}
	}
	if len(nodes) == 0 {
		return nil
	}
	slices.Sort(nodes)
	return []problems.Problem{{
		Name: problems.CertificateExpiring, Subject: "node/*", Nodes: nodes, DetectionTime: failingAfter + maxRetryPause,
		Summary: "the agent on " + excerpt.List(nodes) + " fails to renew its certificate",
		Remedy:  "check its log, its clock, and that its data directory is writable",
	}}
}

// noteAdmin records the certificate of a call by AdminName. It ignores clients on this machine,
// which read the renewed client.yaml when they need it.
func (r *renewals) noteAdmin(ctx context.Context) {
	remote, ok := peer.FromContext(ctx)
	if !ok || remote.LocalAddr == nil {
		return
	}
	info, _ := remote.AuthInfo.(credentials.TLSInfo)
	ownIP, _, _ := net.SplitHostPort(remote.LocalAddr.String())
	ip := CallerIP(ctx)
	if len(info.State.PeerCertificates) == 0 || ip == ownIP {
		return
	}
	certificate := info.State.PeerCertificates[0]
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.adminCopies, ip)
	if identity.LifetimeOf(certificate).Warns(time.Now()) && len(r.adminCopies) < maxAdminCopies {
		r.adminCopies[ip] = adminCopy{certificate, time.Now()}
	}
}

// AdminCopyProblems reports the expiring copies of client.yaml with which other machines have
// called this coordinator in the last week, and since its start.
func (u *Users) AdminCopyProblems() (list []problems.Problem) {
	r := &u.renewals
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.adminCopies, func(_ string, c adminCopy) bool {
		admin, err := identity.FromCertificate(c.Certificate)
		return err != nil || u.check(admin) != nil || time.Since(c.lastCall) > adminCopyMemory
	})
	for _, ip := range slices.Sorted(maps.Keys(r.adminCopies)) {
		list = append(list, problems.Problem{
			Name: problems.CertificateExpiring, Subject: "client/" + ip,
			Summary: "the copy of the admin's client.yaml at " + ip + " " + problems.Expiry(r.adminCopies[ip].NotAfter, time.Now()),
			Remedy:  `copy it again from a coordinator, or end all copies with "muster user revoke admin"`,
		})
	}
	return list
}
