package problems

import "time"

const (
	day = 24 * time.Hour
	// CANotice is how long before its end the cluster's CA warns. It is long, because all users
	// need new credentials.
	CANotice = 180 * day
	// RenewalNotice is how long before its end a coordinator's certificate warns. Its renewal is
	// due 30 days before the end, and gets one day to succeed.
	RenewalNotice = 29 * day
)

// Expiry returns "expires on DATE" or "expired on DATE", in UTC.
func Expiry(end, now time.Time) string {
	date := end.UTC().Format(time.DateOnly)
	if now.Before(end) {
		return "expires on " + date
	}
	return "expired on " + date
}
