package handler

import (
	"cmp"
	"context"
	"crypto/rand"
	"net/netip"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// maxAliases limits the queries for one chain of CNAME records.
	maxAliases = 8
	// maxControls limits the cached control queries. It is more than the top-level domains of a node's targets.
	maxControls = 1024
)

var refusedQuery = failure(check.ReasonStatus, "got REFUSED")

// lookup is the search for the addresses of one name. Go's resolver waits 5 s for each name server, and always reads the hosts file.
type lookup struct {
	*attempt
	resolverConfig
	host string
	// family is empty if both are wanted.
	family check.IPFamily
	// delay is the head start of a name server.
	delay time.Duration
}

// answer has the addresses of a name, or none if the name does not exist.
type answer struct {
	addresses []netip.Addr
	// took omits the waits for queries that got no response.
	took time.Duration
}

// lookUp returns one or more addresses of a host. It omits the queries for the other family unless family is empty.
// The caller must not change the result.
func (a *attempt) lookUp(ctx context.Context, host string, family check.IPFamily) ([]netip.Addr, *problem) {
	defer a.lap(&a.result.Phases.Resolve)
	if ip, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{ip.Unmap()}, nil
	}
	l := &lookup{attempt: a, host: host, family: family, delay: min(headStart, timeLeft(ctx)/10)}
	l.Servers = a.spec.Nameservers
	if len(l.Servers) == 0 {
		var err error
		if l.resolverConfig, err = a.resolver.config(); err != nil {
			return nil, errored("resolve: %v", err)
		}
	}
	if listed := l.hosts[dns.CanonicalName(host)]; listed != nil {
		return listed, nil
	}
	best := race(ctx, l.Servers, l.delay, l.askServer)
	a.resolverWait += time.Since(a.lapStart) - best.value.took
	if best.fault != nil && best.fault.outcome == spec.OutcomeErrored {
		best.fault.message = "resolve: no name server works (" + strings.Join(l.Servers, ", ") + "): " + best.fault.message
	}
	if len(best.value.addresses) == 0 {
		return nil, cmp.Or(best.fault, noAddress(family))
	}
	return best.value.addresses, nil
}

// lostTimeToResolver reports whether the target has run out of time because it got less than half of the timeout.
func (a *attempt) lostTimeToResolver(p *problem) bool {
	timedOut := p.reason == check.ReasonTimeout || p.reason == check.ReasonContent && a.result.Duration >= a.spec.Timeout
	return timedOut && a.result.Phases.Resolve > a.spec.Timeout/2
}

// askServer searches twice, because a packet may be lost. The second search runs with a control query, which decides whose fault it is.
// It ignores the option ndots, so that a silent search domain can't hide the names outside it.
func (l *lookup) askServer(ctx context.Context, address string) (answer, *problem) {
	server := check.ParseNameserver(address)
	if len(l.spec.Nameservers) > 0 {
		if err := l.access.check(server.Addr()); err != nil {
			return answer{}, err
		}
	}
	var control *controlQuery
	best := race(ctx, []bool{false, true}, timeLeft(ctx)/3, func(ctx context.Context, isSecond bool) (answer, *problem) {
		if isSecond {
			control = l.startControl(server)
			return l.search(ctx, server, l.likeliestFirst())
		}
		return l.search(ctx, server, l.NameList(l.host))
	})
	switch {
	case best.fault == nil && len(best.value.addresses) == 0 && address != l.Servers[0]:
		return answer{}, noAddress(l.family) // the race continues, because a slow first server may know more names
	case best.fault == nil:
		return best.value, nil
	case control.clearsServer(ctx, best.fault):
		return answer{}, failure(check.ReasonDNS, "resolve: the name server %s works, but not for this name: %v", address, best.fault)
	}
	return answer{}, errored("%v", best.fault)
}

func noAddress(family check.IPFamily) *problem {
	if family != "" {
		return failure(check.ReasonDNS, "resolve: the host has no %s address", family)
	}
	return failure(check.ReasonDNS, "resolve: no such host")
}

// likeliestFirst returns the host's full names. The first is the host itself if it has a dot, and else that in the first search domain.
func (l *lookup) likeliestFirst() []string {
	return (&dns.ClientConfig{Search: l.Search, Ndots: 1}).NameList(l.host)
}

// search tries names in order. If none has an address, it returns the first fault.
func (l *lookup) search(ctx context.Context, server netip.AddrPort, names []string) (_ answer, first *problem) {
	for _, name := range names {
		if _, valid := dns.IsDomainName(name); !valid { // too long
			continue
		}
		found, fault := l.askFamilies(ctx, server, name)
		if len(found.addresses) > 0 {
			return found, nil
		}
		if fault != refusedQuery || name == l.likeliestFirst()[0] { // a server for a few zones refuses the other search domains
			first = cmp.Or(first, fault)
		}
	}
	return answer{}, first
}

// askFamilies queries A and AAAA at the same time. Some servers and firewalls drop the second query, so the wait for it is short.
func (l *lookup) askFamilies(ctx context.Context, server netip.AddrPort, name string) (answer, *problem) {
	start := time.Now()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var four, six addressRecords
	var pending sync.WaitGroup
	if l.family != check.IPv4 {
		pending.Go(func() { six = l.askType(ctx, server, name, dns.TypeAAAA) })
	}
	if l.family != check.IPv6 {
		four = l.askType(ctx, server, name, dns.TypeA)
	}
	took := time.Since(start)
	if len(four.addresses) == 0 && !four.noSuchName {
		pending.Wait()
		if four.fault != nil && ctx.Err() != nil { // half of an answer must not beat the search that has ended this one
			return answer{}, four.fault
		}
		return answer{six.addresses, time.Since(start)}, cmp.Or(four.fault, six.fault)
	}
	patience := 2 * l.delay
	if l.spec.Addresses == check.AllAddresses {
		patience = timeLeft(ctx) / 4 // it ends before the second search begins
	}
	defer time.AfterFunc(patience, cancel).Stop()
	pending.Wait()
	return answer{append(four.addresses, six.addresses...), took}, nil
}

// addressRecords is the result of a query for A or AAAA.
type addressRecords struct {
	addresses  []netip.Addr
	noSuchName bool
	fault      *problem
}

// askType follows a CNAME record that ends an answer. A check may name an authoritative server, which leaves that to its clients.
func (l *lookup) askType(ctx context.Context, server netip.AddrPort, name string, recordType uint16) (r addressRecords) {
	for range maxAliases {
		response, fault := l.ask(ctx, server, name, recordType)
		if fault != nil {
			return addressRecords{fault: fault}
		}
		r.noSuchName = response.Rcode == dns.RcodeNameError
		name = ""
		for _, record := range response.Answer {
			switch record.Header().Rrtype {
			case dns.TypeCNAME:
				name = dns.Field(record, 1)
			case recordType:
				if ip, err := netip.ParseAddr(dns.Field(record, 1)); err == nil {
					r.addresses = append(r.addresses, ip.Unmap())
				}
			}
		}
		if name == "" || len(r.addresses) > 0 || len(l.spec.Nameservers) == 0 {
			break
		}
	}
	return r
}

// ask sends one query. It also returns a response that checkAnswer rejects.
func (l *lookup) ask(ctx context.Context, server netip.AddrPort, name string, recordType uint16) (*dns.Msg, *problem) {
	r, fault := l.exchangeDNS(ctx, cmp.Or(l.network, "udp"), server, new(dns.Msg).SetQuestion(name, recordType).SetEdns0(ednsSize, false))
	if fault != nil {
		return nil, fault
	}
	return r, checkAnswer(r)
}

// checkAnswer returns a problem for a response that proves nothing about the name.
func checkAnswer(r *dns.Msg) *problem {
	switch {
	case r.Rcode == dns.RcodeNameError:
	case r.Rcode == dns.RcodeRefused:
		return refusedQuery
	case r.Rcode != dns.RcodeSuccess:
		return failure(check.ReasonStatus, "got %s", dns.RcodeToString[r.Rcode])
	case len(r.Answer) == 0 && !r.Authoritative && !r.RecursionAvailable:
		return failure(check.ReasonStatus, "got a referral")
	}
	return nil
}

// controlKey identifies the attempts that share a control query.
type controlKey struct {
	server  netip.AddrPort
	domain  string
	second  int64
	timeout time.Duration
}

// controlQuery tests whether a name server works.
type controlQuery struct {
	done     chan struct{}
	response atomic.Pointer[dns.Msg]
}

// startControl queries a random name in the host's top-level domain. No cache has that name, so a resolver needs its upstream servers
// for it. A resolver that has only a private domain can answer too.
func (l *lookup) startControl(server netip.AddrPort) *controlQuery {
	domain := path.Ext(strings.TrimSuffix(l.likeliestFirst()[0], "."))
	c := &controlQuery{done: make(chan struct{})}
	if running, ok, _ := l.controls.PeekOrAdd(controlKey{server, domain, time.Now().Unix(), l.spec.Timeout}, c); ok {
		return running
	}
	go func() { // it may outlive the attempt, because others wait for it
		defer close(c.done)
		ctx, cancel := context.WithTimeout(l.parent, l.spec.Timeout/2)
		defer cancel()
		detached := lookup{attempt: &attempt{Probe: l.Probe}, resolverConfig: l.resolverConfig} // the attempt keeps changing its fields
		response, _ := detached.ask(ctx, server, "muster-"+rand.Text()+domain+".", dns.TypeA)
		c.response.Store(response)
	}()
	return c
}

// clearsServer reports whether the fault of a query lies with the name, and not with the server.
func (c *controlQuery) clearsServer(ctx context.Context, fault *problem) bool {
	select {
	case <-c.done:
	case <-ctx.Done():
	}
	r := c.response.Load()
	mayBeName := fault.reason == check.ReasonTimeout || fault.reason == check.ReasonStatus
	if r == nil || !mayBeName {
		return false
	}
	if r.Rcode == dns.RcodeRefused {
		// A server for a few zones refuses all other names. dnsmasq also refuses when too many queries wait for a silent upstream
		// server, but then gives no reason in an EDNS option.
		edns := r.IsEdns0()
		isPolicy := !r.RecursionAvailable || edns != nil && len(edns.Option) > 0
		return isPolicy && fault != refusedQuery
	}
	return checkAnswer(r) == nil
}
