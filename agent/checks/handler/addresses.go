package handler

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/miekg/dns"

	"github.com/musterhq/muster/agent/checks/race"
	"github.com/musterhq/muster/agent/checks/resolve"
	"github.com/musterhq/muster/agent/checks/route"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// MaxAddresses limits how many IP addresses of one host name an attempt uses.
const MaxAddresses = 16

type addressCountKey struct{}

// WithAddressCount returns a context for Probe.Attempt. If the check probes all addresses of its
// target, the attempt calls the function report with the number of addresses, as soon as that
// number is known.
func WithAddressCount(ctx context.Context, report func(int)) context.Context {
	return context.WithValue(ctx, addressCountKey{}, report)
}

// addressesOf returns the addresses of a host that the check's settings select. There is at least
// one.
func (a *attempt) addressesOf(host string) ([]netip.Addr, *problem) {
	if a.pinned.IsValid() && dns.CanonicalName(host) == dns.CanonicalName(a.target.Host) {
		return []netip.Addr{a.pinned}, nil
	}
	required := a.spec.IPFamily
	if a.spec.IPFamilyFallback {
		required = ""
	}
	all, fault := a.lookUp(a.ctx, host, required)
	if fault != nil || a.spec.IPFamily == "" {
		return all, fault
	}
	// A redirect can lead to another host. As in blackbox_exporter, a family that is only preferred
	// does not apply there.
	if a.spec.IPFamilyFallback && dns.CanonicalName(host) != dns.CanonicalName(a.target.Host) {
		return all, nil
	}
	preferred := slices.DeleteFunc(slices.Clone(all), func(ip netip.Addr) bool { return ip.Is4() != (a.spec.IPFamily == check.IPv4) })
	// Many healthy nodes have no IPv6. On such a node, a check that only prefers IPv6 falls back to
	// IPv4.
	if a.spec.IPFamilyFallback {
		preferred = slices.DeleteFunc(preferred, func(ip netip.Addr) bool { return ip.Is6() && !a.ipv6Source(ip).IsValid() })
	}
	switch {
	case len(preferred) > 0:
		return preferred, nil
	case required == "":
		return all, nil
	}
	return nil, problemOf(resolve.NoAddress(required))
}

// reach resolves a host, and calls try for the addresses that the access rules allow. It returns
// the value of the first call that succeeds. try may be called concurrently.
func reach[V any](a *attempt, host string, port int, try func(context.Context, netip.AddrPort) (V, *problem)) (none V, _ error) {
	a.result.Address = ""
	addresses, fault := a.addressesOf(host)
	if fault != nil {
		return none, fault
	}
	addresses = a.inDialOrder(addresses)
	// Choose the delay so that the tries of all addresses start within the first half of the
	// remaining time.
	// The last address then still has the second half to respond.
	delay := min(race.HeadStart, race.TimeLeft(a.ctx)/time.Duration(2*len(addresses)))
	best := race.Run(a.ctx, addresses, delay, func(ctx context.Context, ip netip.Addr) (V, *problem) {
		if err := a.access.check(ip); err != nil {
			return none, err
		}
		return try(ctx, netip.AddrPortFrom(ip, uint16(port)))
	})
	a.result.Address = best.Candidate.String()
	if best.Fault != nil {
		return best.Value, best.Fault
	}
	// A step may reach another host first, which says nothing about the pinned address.
	a.reached = a.reached || best.Candidate == a.pinned
	return best.Value, nil
}

// inDialOrder returns at most MaxAddresses addresses, in the order in which to try them. Like a
// browser, it prefers IPv6 (RFC 6724, RFC 8305). It moves the first IPv6 address to the front if
// that address and the node's own IPv6 address are both private or both public.
func (h *Handlers) inDialOrder(addresses []netip.Addr) []netip.Addr {
	if i := slices.IndexFunc(addresses, netip.Addr.Is6); i > 0 {
		if source := h.ipv6Source(addresses[i]); source.IsValid() && source.IsPrivate() == addresses[i].IsPrivate() {
			addresses = slices.Concat(addresses[i:i+1], addresses[:i], addresses[i+1:])
		}
	}
	return addresses[:min(len(addresses), MaxAddresses)]
}

// ipv6Source returns the node's address for packets to an IPv6 address. It returns the zero value
// if the node has no route to it.
func (h *Handlers) ipv6Source(ip netip.Addr) netip.Addr {
	if h.dialer == nil || ip.Zone() != "" {
		return route.Source(ip)
	}
	return h.dialer.IPv6Source(ip)
}

// probeAll probes all addresses of the target at the same time, each with its own copy of the
// attempt. If there are more than MaxAddresses, it takes the lowest ones.
func (a *attempt) probeAll() {
	addresses, fault := a.addressesOf(a.target.Host)
	if fault != nil {
		a.record(a.conclude(fault))
		return
	}
	addresses = slices.Compact(slices.SortedFunc(slices.Values(addresses), netip.Addr.Compare))
	forks := make([]attempt, min(len(addresses), MaxAddresses))
	if report, ok := a.parent.Value(addressCountKey{}).(func(int)); ok {
		report(len(forks))
	}
	var running sync.WaitGroup
	for i := range forks {
		forks[i] = *a
		forks[i].result = new(*a.result)
		forks[i].pinned = addresses[i]
		running.Go(forks[i].probe)
	}
	running.Wait()
	*a.result = *forks[0].result
	// The node may be unable to try an address, for example because the node has no IPv6. Leave
	// such an address out of the result.
	forks = slices.DeleteFunc(forks, func(fork attempt) bool { return fork.result.Outcome == spec.OutcomeErrored && !fork.reached })
	if len(forks) > 0 && len(addresses) > 1 {
		a.merge(forks, len(addresses))
	}
}

var worstFirst = []spec.Outcome{spec.OutcomeFailure, spec.OutcomeWarning, spec.OutcomeErrored, spec.OutcomeSuccess}

// merge combines the results of several addresses. The worst one becomes the attempt's result. If
// only some addresses fail, the outcome is a warning. total is the number of all addresses,
// including those without a result.
func (a *attempt) merge(forks []attempt, total int) {
	worst := slices.MinFunc(forks, func(x, y attempt) int {
		return cmp.Or(slices.Index(worstFirst, x.result.Outcome)-slices.Index(worstFirst, y.result.Outcome),
			x.result.CertificateExpiry.Compare(y.result.CertificateExpiry))
	})
	r := a.result
	*r = *worst.result
	var failing []string
	mostLost := int32(-1)
	for _, fork := range forks {
		own := fork.result
		a.responded = a.responded || own.Answered()
		expiresEarlier := !own.CertificateExpiry.IsZero() && own.CertificateExpiry.Before(r.CertificateExpiry)
		if r.CertificateExpiry.IsZero() || expiresEarlier {
			r.CertificateExpiry = own.CertificateExpiry
		}
		if own.Outcome == spec.OutcomeFailure {
			failing = append(failing, fork.pinned.String())
		} else if own.LostRequests > mostLost {
			// A dead address loses all its echo requests, but that is not packet loss. So take the
			// number of lost requests only from the addresses that have not failed.
			mostLost = own.LostRequests
			r.Requests, r.LostRequests = own.Requests, own.LostRequests
		}
	}
	verdict := &problem{outcome: r.Outcome, reason: r.Reason, message: worst.pinned.String() + ": " + r.Message}
	if n := len(failing); n > 0 {
		verdict.message = fmt.Sprintf("%d of %d addresses %s: %v", n, len(forks), english.PluralWord(n, "fails", "fail"), verdict)
		if n < len(forks) {
			verdict = warning(check.ReasonAddress, "%v", verdict)
		}
	}
	if len(forks) < total || r.Outcome == spec.OutcomeSuccess {
		verdict.message += fmt.Sprintf("; probed %d of %d addresses", len(forks), total)
	}
	if len(failing) > 1 {
		verdict.message += "; failing: " + strings.Join(failing, ", ")
	}
	a.record(verdict)
}
