package problems

import (
	"crypto/x509"
	"time"
)

const (
	day = 24 * time.Hour
	// maxNotice is how long before its end a credential warns. A credential with no longer a life
	// is meant to expire, and never warns.
	maxNotice = 30 * day
	// CANotice replaces maxNotice for the cluster's CA, because all users need new credentials.
	CANotice = 180 * day
	// RenewalNotice replaces maxNotice for a coordinator's certificate. Its renewal is due 30 days
	// before the end, and gets one day to succeed.
	RenewalNotice = maxNotice - day
)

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

// Expiry returns "expires on DATE" or "expired on DATE", in UTC.
func Expiry(end, now time.Time) string {
	date := end.UTC().Format(time.DateOnly)
	if now.Before(end) {
		return "expires on " + date
	}
	return "expired on " + date
}
