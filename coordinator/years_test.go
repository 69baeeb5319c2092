package coordinator

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/peers"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/coordinator/trust/pageviewer"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const (
	day  = 24 * time.Hour
	week = 7 * day
	year = 365 * day
)

// agingCluster is a coordinator's part that issues and renews credentials, on fake time.
type agingCluster struct {
	*run
	t     *testing.T
	store store.Store
	// pageCertificate is nil if no page serves HTTPS.
	pageCertificate *x509.Certificate
	pages           trust.PageCertificates
}

func inAgingCluster(t *testing.T, test func(*agingCluster)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &agingCluster{run: &run{cfg: &Config{Name: "m1"}, log: slog.New(slog.DiscardHandler)}, t: t}
		var err error
		c.dir, err = datadir.Lock(t.TempDir(), datadir.Coordinator, "")
		c.must(err)
		defer c.dir.Close()
		c.store = memory.New()
		c.cache = store.NewCache(c.store, c.log)
		go func() { _ = c.cache.Run(t.Context()) }()
		c.addresses.Listen = "m1:7700"
		c.peers = peers.New(peers.Config{}, peers.Deps{})
		c.users = trust.NewUsers(c.cache.View)
		c.authority, err = trust.New(nil)
		c.must(err)
		c.must(c.authority.Load(t.Context(), c.store))
		c.authority.Follow(c.users)
		c.must(c.renewCredentials())
		test(c)
	})
}

// must fails the test on an error, and waits until the cache has all writes.
func (c *agingCluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(time.Now().Format(time.DateOnly), err)
	}
	synctest.Wait()
}

// warnings returns the problems that raise an alert, one on each line.
func (c *agingCluster) warnings() string {
	if c.pageCertificate != nil {
		c.reportPageCertificate()
	}
	var lines []string
	for _, p := range slices.Concat(c.authority.Problems(), c.certificateProblems(), c.pages.Problems(time.Now())) {
		if p.Severity != problems.Info && p.Key().Title() != "" {
			lines = append(lines, p.String())
		}
	}
	return strings.Join(lines, "\n")
}

func (c *agingCluster) reportPageCertificate() {
	ctx := trust.WithPrincipal(c.t.Context(), identity.Principal{Name: "page:m1"})
	_, err := credentialService{pages: &c.pages}.ReportPageCertificate(ctx, &musterv1.ReportPageCertificateRequest{
		StartTime: timestamppb.New(c.pageCertificate.NotBefore), ExpireTime: timestamppb.New(c.pageCertificate.NotAfter),
	})
	c.must(err)
}

// expect checks that there is exactly one warning with each text.
func (c *agingCluster) expect(texts ...string) {
	c.t.Helper()
	got := c.warnings()
	missing := slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(got, text) })
	if missing || len(slices.Collect(strings.Lines(got))) != len(texts) {
		c.t.Fatalf("on %s, got:\n%s\nwant %q", time.Now().Format(time.DateOnly), got, texts)
	}
}

func (c *agingCluster) request(name string) []byte {
	key, err := identity.NewKey()
	c.must(err)
	csr, err := identity.Request(key, name)
	c.must(err)
	return csr
}

func (c *agingCluster) parse(der, _ []byte, err error) *x509.Certificate {
	c.must(err)
	certificate, err := x509.ParseCertificate(der)
	c.must(err)
	return certificate
}

// joinToken creates a token, which is ephemeral if only such a token can have the TTL.
func (c *agingCluster) joinToken(role identity.Role, ttl time.Duration) identity.Token {
	text, err := c.authority.Create(c.t.Context(), role, ttl, 1, nil, ttl > trust.MaxTTL)
	c.must(err)
	token, err := identity.ParseToken(text)
	c.must(err)
	return token
}

func (c *agingCluster) apiToken(name string, ttl time.Duration) trust.APIToken {
	_, token, _, err := c.authority.CreateAPIToken(c.t.Context(), name, identity.RoleViewer, ttl)
	c.must(err)
	return token
}

func (c *agingCluster) login(name string) *x509.Certificate {
	token := c.joinToken(identity.RoleViewer, time.Hour)
	return c.parse(c.authority.Login(c.t.Context(), token.ID, token.Secret, c.request(name)))
}

func (c *agingCluster) joinAgent(role identity.Role) *x509.Certificate {
	token := c.joinToken(role, time.Hour)
	return c.parse(c.authority.Join(c.t.Context(), token.ID, token.Secret, string(role)+"-1", role, c.request("")))
}

func (c *agingCluster) renewAgent(old *x509.Certificate) *x509.Certificate {
	agent, err := identity.FromCertificate(old)
	c.must(err)
	return c.parse(c.authority.Rotate(trust.WithPrincipal(c.t.Context(), agent), c.request("")))
}

// advanceRotation starts or finishes a rotation, and does what the coordinator's restart does.
func (c *agingCluster) advanceRotation() {
	_, err := c.authority.Advance(c.t.Context(), "")
	c.must(err)
	c.authority, err = c.authority.Stored(c.cache.View())
	c.must(err)
	c.must(c.renewCredentials())
}

// renewIfDue runs one round of the coordinator's loop.
func (c *agingCluster) renewIfDue() {
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute+time.Second)
	defer cancel()
	c.must(rotateCertificate(ctx, &c.certificate, c.log, c.renewCredentials))
}

func (c *agingCluster) endOfConfig(path string) time.Time {
	config, err := clientconfig.Load(path)
	c.must(err)
	_, end := config.Contexts[0].Validity()
	return end
}

// selfRenewing returns the credentials that need no person. Each function renews its credential if
// that is due, and returns its end.
func (c *agingCluster) selfRenewing() map[string]func() time.Time {
	pagePath := c.path("page.yaml")
	c.must(os.WriteFile(pagePath, nil, 0o600))
	all := map[string]func() time.Time{
		"coordinator": func() time.Time {
			c.renewIfDue()
			return c.certificate.Get().Leaf.NotAfter
		},
		"admin": func() time.Time { return c.endOfConfig(c.path(clientFile)) },
		"page": func() time.Time {
			page := pageviewer.File{Path: pagePath, Coordinator: "m1", Authority: c.authority, Users: c.users}
			c.must(page.Update(c.t.Context(), c.addresses.Listen, nil))
			return c.endOfConfig(pagePath)
		},
	}
	for _, role := range []identity.Role{identity.RoleNode, identity.RoleOutpost} {
		certificate := c.joinAgent(role)
		all[string(role)] = func() time.Time {
			if time.Now().After(identity.RenewAt(&tls.Certificate{Leaf: certificate})) {
				certificate = c.renewAgent(certificate)
			}
			return certificate.NotAfter
		}
	}
	return all
}

// manualCredential is a credential that a person must replace.
type manualCredential struct {
	// mention is a part of its warning.
	mention string
	// issue returns the end of a new credential.
	issue func() time.Time
	end   time.Time
}

// manualCredentials issues one of each kind. The first is the CA.
func (c *agingCluster) manualCredentials() []*manualCredential {
	ephemeral := func(role identity.Role, ttl time.Duration) func() time.Time {
		return func() time.Time {
			c.joinToken(role, ttl)
			return time.Now().Add(ttl)
		}
	}
	file := func(path string, life time.Duration) func() time.Time {
		return func() time.Time { return c.writeCertificate(path, life).NotAfter }
	}
	c.cfg.Etcd = &etcd.ClientConfig{Cert: c.path("etcd.pem"), CA: c.path("etcd-ca.pem")}
	var ping tls.Certificate
	c.cfg.PingTLS = &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &ping, nil }}
	others := []*manualCredential{
		{mention: "certificate of user ada", issue: func() time.Time { return c.login("ada").NotAfter }},
		{mention: "token of user ci", issue: func() time.Time { return c.apiToken("ci", 0).Expires }},
		{mention: "token of user monthly", issue: func() time.Time { return c.apiToken("monthly", 31*day).Expires }},
		{mention: "ephemeral nodes", issue: ephemeral(identity.RoleNode, trust.MaxEphemeralTTL)},
		{mention: "ephemeral outposts", issue: ephemeral(identity.RoleOutpost, year)},
		{mention: "etcd-cert", issue: file(c.cfg.Etcd.Cert, year)},
		{mention: "etcd-ca", issue: file(c.cfg.Etcd.CA, 5*year)},
		{mention: "ping-tls-cert-file", issue: func() time.Time {
			ping.Leaf = c.writeCertificate(c.path("ping.pem"), 90*day)
			return ping.Leaf.NotAfter
		}},
		{mention: "page with the user page:m1", issue: func() time.Time {
			c.pageCertificate = c.writeCertificate(c.path("page.pem"), 45*day)
			return c.pageCertificate.NotAfter
		}},
	}
	issueOthers := func() {
		for _, other := range others {
			other.end = other.issue()
		}
	}
	issueOthers()
	ca := &manualCredential{mention: "cluster's CA", end: c.authority.CA().NotAfter, issue: func() time.Time {
		c.advanceRotation()
		issueOthers()
		c.advanceRotation()
		return c.authority.CA().NotAfter
	}}
	return append([]*manualCredential{ca}, others...)
}

func (c *agingCluster) writeCertificate(path string, life time.Duration) *x509.Certificate {
	key, err := identity.NewKey()
	c.must(err)
	template := &x509.Certificate{NotBefore: time.Now(), NotAfter: time.Now().Add(life)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	certificate := c.parse(der, nil, err)
	c.must(os.WriteFile(path, identity.EncodePEM(certificate), 0o600))
	return certificate
}

// passYears checks for eleven years that no credential ends without a warning in its last week and
// afterwards, and that there are no other warnings. With attended, a person follows each warning.
func (c *agingCluster) passYears(attended bool) {
	const step = 3 * day
	automatic := c.selfRenewing()
	manual := c.manualCredentials()
	ca := manual[0]
	for start := time.Now(); time.Since(start) < 11*year; time.Sleep(step) {
		for name, renew := range automatic {
			if end := renew(); time.Until(end) < week && !end.Equal(ca.end) {
				c.t.Fatalf("the certificate of the %s is not renewed before %v", name, end)
			}
		}
		var named []string
		warnings := c.warnings()
		for _, m := range manual {
			warns := strings.Contains(warnings, m.mention)
			left := time.Until(m.end)
			tooEarly := warns && left > 30*day && m != ca
			tooLate := !warns && left <= week+step
			if tooEarly || tooLate {
				c.t.Fatalf("%q ends in %v, and the warnings are:\n%s", m.mention, left, warnings)
			}
			if warns {
				named = append(named, m.mention)
			}
		}
		c.expect(named...)
		for _, m := range manual {
			if attended && slices.Contains(named, m.mention) {
				m.end = m.issue()
			}
		}
	}
}

func TestInElevenYearsEachCredentialIsRenewedOrNamedInTime(t *testing.T) {
	testenv.Slow(t, "takes too many steps for the race detector")
	t.Parallel()
	for name, attended := range map[string]bool{"with an admin": true, "without a person": false} {
		t.Run(name, func(t *testing.T) { inAgingCluster(t, func(c *agingCluster) { c.passYears(attended) }) })
	}
}
