package verdict

import (
	"net/netip"
	"slices"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// lastKnown returns the target's latest verdict other than Unknown, or Unknown.
func (t *targetState) lastKnown() check.Verdict {
	for _, transition := range slices.Backward(sinceURLChange(&t.record)) {
		if transition.Verdict != check.Unknown {
			return transition.Verdict
		}
	}
	return check.Unknown
}

// Serving returns the IPv4 addresses among a check's targets, and whether each may get traffic: all its targets are Up or Warning, or
// were so before they became Unknown.
func (t *Table) Serving(name spec.ObjectName) map[netip.Addr]bool {
	serving := map[netip.Addr]bool{}
	for _, target := range t.targetsOf(name) {
		if ip, _ := netip.ParseAddr(target.host); ip.Is4() {
			if othersServe, seen := serving[ip]; othersServe || !seen {
				serving[ip] = up(target.lastKnown())
			}
		}
	}
	return serving
}
