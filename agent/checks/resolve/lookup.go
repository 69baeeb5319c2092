package resolve

import (
	"context"
	"net/netip"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/agent/checks/race"
	"github.com/musterhq/muster/internal/model/check"
)

const (
	// EDNSSize is the largest UDP response that a query allows, in bytes. It avoids fragmentation on almost every path (DNS Flag Day 2020).
	EDNSSize = 1232
	// maxAliases limits the queries for one chain of CNAME records.
	maxAliases = 8
)

// refused is the fault for a response with the code REFUSED. Other code recognizes it by this pointer.
var refused = failure(check.ReasonStatus, "got REFUSED")

// bothSearches has one value for each of the two searches that askServer passes to race.Run. The value true marks the second search.
var bothSearches = []bool{false, true}

// lookup is a request that needs name servers. Its fields never change, so its queries can run concurrently.
//
// If a method of lookup returns neither addresses nor a fault, the name has no address.
type lookup struct {
	Request
	config
	controls *controlCache
	// headStart is how long a name server is asked alone, before the next one is asked too.
	headStart time.Duration
}

// hasOwnServers reports whether the name servers are those of the check, and not those of the node.
func (l *lookup) hasOwnServers() bool { return len(l.Request.Servers) > 0 }

// askServer asks one name server for the host.
//
// A packet may be lost, so a second search begins when the first search has failed or has used a third of the
// remaining time. A test query for a random name (controlQuery) runs together with the second search. If both searches
// fail, the test query shows whether the name or the server is at fault.
func (l *lookup) askServer(ctx context.Context, address string) (Answer, *Fault) {
	server := check.ParseNameserver(address)
	if l.hasOwnServers() {
		if denial := l.Network.CheckAccess(server.Addr()); denial != nil {
			return Answer{}, denial
		}
	}
	var control *controlQuery
	best := race.Run(ctx, bothSearches, race.TimeLeft(ctx)/3, func(ctx context.Context, isSecond bool) (Answer, *Fault) {
		if !isSecond {
			return l.search(ctx, server, l.client.NameList(l.Host))
		}
		control = l.startControl(server)
		// If the resolv.conf option ndots is high, the first search tries the search domains first. The query for one of these
		// domains may never get a response. So the second search ignores ndots.
		return l.search(ctx, server, l.likeliestFirst())
	})
	if best.Fault == nil {
		// The first name server may be slow, and may know private names that the other servers don't know. So if another server finds no
		// address, return a fault. Lookup then keeps waiting for the remaining servers.
		if len(best.Value.Addresses) == 0 && address != l.client.Servers[0] {
			return Answer{}, NoAddress(l.Family)
		}
		return best.Value, nil
	}
	if serverIsHealthy(control.wait(ctx), best.Fault) {
		return Answer{}, failure(check.ReasonDNS, "resolve: the name server %s works, but not for this name: %s", address, best.Fault.Message)
	}
	return Answer{}, &Fault{Local: true, Message: best.Fault.Message}
}

// likeliestFirst returns the fully qualified names to try for the host. The list begins with the name that the user most likely means. If
// the host contains a dot, that name is the host itself. Otherwise it is the host plus the first search domain.
func (l *lookup) likeliestFirst() []string {
	return (&dns.ClientConfig{Search: l.client.Search, Ndots: 1}).NameList(l.Host)
}

// search tries full names in order. If none has an address, it returns the first fault.
func (l *lookup) search(ctx context.Context, server netip.AddrPort, names []string) (Answer, *Fault) {
	var firstFault *Fault
	for _, name := range names {
		// A search domain can make a name too long.
		if _, valid := dns.IsDomainName(name); !valid {
			continue
		}
		found, fault := l.askFamilies(ctx, server, name)
		if len(found.Addresses) > 0 {
			return found, nil
		}
		// A server that has only a few zones refuses the names in other search domains, which is normal. So a refusal
		// is a fault only for the name that the user most likely means.
		isNormalRefusal := fault == refused && name != l.likeliestFirst()[0]
		if firstFault == nil && !isNormalRefusal {
			firstFault = fault
		}
	}
	return Answer{}, firstFault
}

// askFamilies queries A and AAAA at the same time. If it finds AAAA records but the query for
// A fails, it returns both the records and the fault.
func (l *lookup) askFamilies(ctx context.Context, server netip.AddrPort, name string) (Answer, *Fault) {
	start := time.Now()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var four, six addressRecords
	var pending sync.WaitGroup
	if l.Family != check.IPv4 {
		pending.Go(func() { six = l.askType(ctx, server, name, dns.TypeAAAA) })
	}
	if l.Family != check.IPv6 {
		four = l.askType(ctx, server, name, dns.TypeA)
	}
	took := time.Since(start)

	if len(four.addresses) > 0 || four.noSuchName {
		// The response for A is enough for a result. Some servers and firewalls drop the query for AAAA, so the wait for it is short.
		wait := 2 * l.headStart
		if l.WantsAll {
			// The caller needs all addresses, so wait longer, but only for a quarter of the remaining time. After a
			// third of the time, askServer would begin a second search.
			wait = race.TimeLeft(ctx) / 4
		}
		defer time.AfterFunc(wait, cancel).Stop()
		pending.Wait()
		return Answer{Addresses: append(four.addresses, six.addresses...), Took: took}, nil
	}

	pending.Wait()
	if four.fault != nil && ctx.Err() != nil {
		// The time is over, or another search has won and has canceled this one. Drop the AAAA records, because the A records are
		// missing. Otherwise this partial answer could replace the winner's complete one.
		return Answer{}, four.fault
	}
	answer := Answer{Addresses: six.addresses, Took: time.Since(start)}
	if four.fault != nil {
		return answer, four.fault
	}
	return answer, six.fault
}

// addressRecords is the result of a query for A or AAAA.
type addressRecords struct {
	addresses []netip.Addr
	// noSuchName means that the name has no records of any type (NXDOMAIN).
	noSuchName bool
	fault      *Fault
}

// askType queries the records of one type.
//
// The node's name servers are recursive, so they follow aliases themselves. A check may name an authoritative server, whose answer can
// end with a CNAME record. In that case, askType asks the same server for the target of the alias.
func (l *lookup) askType(ctx context.Context, server netip.AddrPort, name string, recordType uint16) addressRecords {
	var result addressRecords
	for range maxAliases {
		response, fault := l.exchange(ctx, server, name, recordType)
		if fault == nil {
			fault = faultOf(response)
		}
		if fault != nil {
			return addressRecords{fault: fault}
		}
		result.noSuchName = response.Rcode == dns.RcodeNameError
		aliasTarget := ""
		for _, record := range response.Answer {
			switch record.Header().Rrtype {
			case dns.TypeCNAME:
				aliasTarget = dns.Field(record, 1)
			case recordType:
				if ip, err := netip.ParseAddr(dns.Field(record, 1)); err == nil {
					result.addresses = append(result.addresses, ip.Unmap())
				}
			}
		}
		endsWithAlias := aliasTarget != "" && len(result.addresses) == 0
		if !endsWithAlias || !l.hasOwnServers() {
			break
		}
		name = aliasTarget
	}
	return result
}

// exchange sends one query, and returns its response whatever the response code is.
func (l *lookup) exchange(ctx context.Context, server netip.AddrPort, name string, recordType uint16) (*dns.Msg, *Fault) {
	return l.Network.Exchange(ctx, l.protocol, server, new(dns.Msg).SetQuestion(name, recordType).SetEdns0(EDNSSize, false))
}

// faultOf returns a fault if a response leaves open whether the name has records. NXDOMAIN is a clear answer, so it is not a fault.
func faultOf(response *dns.Msg) *Fault {
	switch {
	case response.Rcode == dns.RcodeNameError:
		return nil
	case response.Rcode == dns.RcodeRefused:
		return refused
	case response.Rcode != dns.RcodeSuccess:
		return failure(check.ReasonStatus, "got %s", dns.RcodeToString[response.Rcode])
	case len(response.Answer) == 0 && !response.Authoritative && !response.RecursionAvailable:
		return failure(check.ReasonStatus, "got a referral")
	}
	return nil
}
