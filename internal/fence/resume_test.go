package fence

import (
	"testing"
	"time"
)

// resumeCall has the arguments of Resume.
type resumeCall struct {
	*Grantor
	hello Hello
	Revisions
}

// inheritedLease returns a call that succeeds. The store was restored at revision 40, and the last
// leader of the recovery began at 49.
// The session opened at 50, and the term began at 60. Earlier leaders may acknowledge renewals
// until the time 102 s.
func inheritedLease(state State, ttl time.Duration) *resumeCall {
	h := Hello{Session: 7, Generation: 40, Incarnation: Incarnation{DataDirID: "i", Boot: "b", Directory: "d"}}
	rec := Record{State: state, Grantor: "earlier", Session: h.Session, Incarnation: h.Incarnation, TTL: ttl}
	return &resumeCall{NewGrantor("now", t10, rec, 50, 102*second, 100*second), h, Revisions{Generation: 40, RecoveryTermStart: 49, Claim: 60}}
}

// renew returns the granted TTL, or 0 if the session is not resumed.
func (c *resumeCall) renew(now time.Duration) time.Duration {
	if c.Resume(c.hello, c.Revisions) != nil {
		return 0
	}
	ttl, _ := c.Renew(now, c.rec.Session)
	return ttl
}

func TestEachConditionOfResumeRefusesByItself(t *testing.T) {
	for name, change := range map[string]func(c *resumeCall){
		"older session":          func(c *resumeCall) { c.hello.Session-- },
		"newer session":          func(c *resumeCall) { c.hello.Session++ },
		"other data directory":   func(c *resumeCall) { c.hello.DataDirID = "other" },
		"copied data directory":  func(c *resumeCall) { c.hello.Directory = "copy" },
		"other boot":             func(c *resumeCall) { c.hello.Boot = "next" },
		"older generation":       func(c *resumeCall) { c.hello.Generation = 1 },
		"newer generation":       func(c *resumeCall) { c.hello.Generation++ },
		"ended by a recovery":    func(c *resumeCall) { c.RecoveryTermStart = 50 },
		"opened by a later term": func(c *resumeCall) { c.Claim = 49 },
		"deleted":                func(c *resumeCall) { c.Missing() },
		"found sealing":          func(c *resumeCall) { *c = *inheritedLease(Sealing, t10) },
		"found sealed":           func(c *resumeCall) { *c = *inheritedLease(Sealed, t10) },
		"seal observed":          func(c *resumeCall) { c.Observe(100*second, inheritedLease(Sealing, t10).rec, 51) },
		"next session admitted":  func(c *resumeCall) { c.Admit(100*second, newHello(8, "i", "b")) },
		"rival admitted":         func(c *resumeCall) { c.Admit(time.Hour, newHello(1, "rival", "b")) },
	} {
		c := inheritedLease(Open, t10)
		change(c)
		if ttl := c.renew(time.Hour); ttl != 0 {
			t.Errorf("%s: resumed for %v", name, ttl)
		}
	}
}

func TestRefusedRivalDoesNotPreventResume(t *testing.T) {
	c := inheritedLease(Open, t10)
	if _, err := c.Admit(100*second, newHello(1, "rival", "b")); err == nil || c.renew(101*second) != t10 {
		t.Errorf("the lease was not resumed after the rival got %v", err)
	}
}

func TestResumedLeaseCountsFromTakeoverOrLastRenewal(t *testing.T) {
	for _, stored := range []time.Duration{MinTTL, t10, ShutdownTTL} {
		for renewed, from := range map[time.Duration]time.Duration{101 * second: 102 * second, 105 * second: 105 * second} {
			c := inheritedLease(Open, stored)
			if got, want := c.renew(renewed), min(stored, t10); got != want {
				t.Errorf("stored TTL %v: granted %v, want %v", stored, got, want)
			}
			if want := from + stored + Margin(stored); c.Expired(want-1) || !c.Expired(want) {
				t.Errorf("stored TTL %v, renewed at %v: expires at %v, want %v", stored, renewed, c.expiry(), want)
			}
		}
	}
}
