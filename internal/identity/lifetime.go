package identity

import (
	"crypto/x509"
	"time"
)

// maxNotice is how long before its end a credential warns. A credential with no longer a life is
// meant to expire, and never warns.
const maxNotice = 30 * 24 * time.Hour

// Lifetime is the time in which a credential is valid.
type Lifetime struct{ Issued, Expires time.Time }

// LifetimeOf returns the lifetime of a certificate.
func LifetimeOf(c *x509.Certificate) Lifetime { return Lifetime{c.NotBefore, c.NotAfter} }

// Warns reports whether the credential is a problem at the given time, unless it is replaced or
// revoked. A credential that was issued for more than 30 days warns from 30 days before its end, or
// for the last third of its life if that is shorter. It still warns after its end.
func (l Lifetime) Warns(now time.Time) bool {
	life := l.Expires.Sub(l.Issued)
	return life > maxNotice && l.Expires.Sub(now) <= min(maxNotice, life/3)
}

// RenewalIsLate is like Warns for a certificate that another issuer renews, but begins two days
// later. For a short-lived one, it begins at its end.
func (l Lifetime) RenewalIsLate(now time.Time) bool {
	// Tools such as certbot and cert-manager begin to renew just when the warning would begin.
	const issuerTime = 2 * 24 * time.Hour
	return !now.Before(l.Expires) || l.Warns(now.Add(-issuerTime))
}
