package resolve

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/agent/checks/race"
	"github.com/musterhq/muster/internal/model/check"
)

const (
	// EDNSSize is the largest UDP response that a query allows, in bytes. It avoids fragmentation
	// on almost every path (DNS Flag Day 2020).
	EDNSSize = 1232
	// maxAliases limits the queries for one chain of CNAME records.
	maxAliases = 8
)

// The faults for the response codes REFUSED and SERVFAIL. Other code recognizes them by these
// pointers.
var (
	refused       = failure(check.ReasonStatus, "got REFUSED")
	serverFailure = failure(check.ReasonStatus, "got SERVFAIL")
)

// lookup is a request that needs name servers. Its fields never change, so its queries can run
// concurrently.
//
// If a method of lookup returns neither addresses nor a fault, the name has no address.
type lookup struct {
	Request
	config
	*memory
	// names has the fully qualified names to try for the host, in glibc's order.
	names []string
	// likeliest is the name that the user most likely means. If the host contains a dot, that is
	// the host itself. Otherwise it is the host plus the first search domain.
	likeliest string
	// budget is the time that was left when the lookup began.
	budget time.Duration
	// headStart is the time within which a healthy name server usually responds.
	headStart time.Duration
}

func newLookup(ctx context.Context, request Request, cfg config, shared *memory) *lookup {
	l := &lookup{Request: request, config: cfg, memory: shared, names: cfg.client.NameList(request.Host), budget: race.TimeLeft(ctx)}
	l.likeliest = l.names[0]
	hasDot := strings.Contains(l.Host, ".")
	if i := slices.IndexFunc(l.names, func(name string) bool { return l.isHostItself(name) == hasDot }); i >= 0 {
		l.likeliest = l.names[i]
	}
	l.headStart = min(race.HeadStart, l.budget/10)
	return l
}

// hasOwnServers reports whether the name servers are those of the check, and not those of the node.
func (l *lookup) hasOwnServers() bool { return len(l.Request.Servers) > 0 }

// isHostItself reports whether a fully qualified name has no search domain.
func (l *lookup) isHostItself(name string) bool {
	return strings.TrimSuffix(name, ".") == strings.TrimSuffix(l.Host, ".")
}

// search tries the host's full names in order. Like glibc, it asks all name servers for one name
// before it tries the next name.
func (l *lookup) search(ctx context.Context) (Answer, *Fault) {
	if l.noAAAA && l.Family == check.IPv6 {
		return Answer{}, errored("resolve: the node's resolv.conf has the option no-aaaa")
	}
	// failed has the replies for the first name that got no answer.
	var failed replies
	// The search domains can use up the time. A failure proves something only if half of the time
	// was left for that name and for the likeliest one.
	hadItsChance := false
	skipsDomains := false
	for _, name := range l.names {
		// A search domain can make a name too long.
		_, isValid := dns.IsDomainName(name)
		isSkipped := skipsDomains && !l.isHostItself(name)
		if !isValid || isSkipped {
			continue
		}
		if failed == nil || name == l.likeliest {
			hadItsChance = race.TimeLeft(ctx) >= l.budget/2
		}
		asked := l.askServers(ctx, name)
		answer, isAnswered := asked.answer()
		if len(answer.Addresses) > 0 {
			return answer, nil
		}
		if isAnswered {
			continue
		}
		if slices.ContainsFunc(asked, reply.isAnswer) {
			silent := asked[slices.IndexFunc(asked, reply.isAwaited)].server
			return Answer{}, errored("resolve: the name server %s has not responded in time, and the next one may give another answer", silent)
		}
		// A server that has only a few zones refuses the names in other search domains, which is
		// normal. So a refusal is a fault only for the name that the user most likely means.
		isNormalRefusal := asked.lastCode() == refused && name != l.likeliest && !isOver(ctx)
		if failed == nil && !isNormalRefusal {
			failed = asked
		}
		// After a search domain has failed, glibc tries the other domains only if the last response
		// was SERVFAIL.
		if !l.isHostItself(name) && asked.lastCode() != serverFailure {
			skipsDomains = true
		}
	}
	if failed == nil {
		return Answer{}, nil
	}
	return Answer{}, l.blame(ctx, failed, hadItsChance)
}

// blame decides whether a name without an answer is the fault of the name, or of the node and its
// name servers.
func (l *lookup) blame(ctx context.Context, failed replies, hadItsChance bool) *Fault {
	for _, r := range failed {
		if r.control != nil && serverIsHealthy(r.control.wait(ctx), r.fault) {
			if !hadItsChance {
				return errored("resolve: the name server %s works, but its search domains have used up the time", r.server)
			}
			return failure(check.ReasonDNS, "resolve: the name server %s works, but not for this name: %s", r.server, r.fault.Message)
		}
		// This server may only be slow, and may know a name that the later servers can't resolve.
		if r.isAwaited() {
			break
		}
	}
	first := failed[0].fault
	fault := errored("resolve: no name server works (%s): %s", strings.Join(l.client.Servers, ", "), first.Message)
	if first.Local {
		fault.Reason = first.Reason
	}
	return fault
}

// route says where and how to send a query.
type route struct {
	server netip.AddrPort
	edns   bool
}

// askFamilies queries A and AAAA at the same time. If it finds AAAA records but the query for A
// fails, it returns the records, as glibc does.
func (l *lookup) askFamilies(ctx context.Context, to route, name string) (Answer, *Fault) {
	start := time.Now()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var four, six addressRecords
	var receiveFour, receiveSix Receive
	if l.Family != check.IPv6 {
		receiveFour = l.send(ctx, to, name, dns.TypeA)
	}
	if l.Family != check.IPv4 && !l.noAAAA {
		receiveSix = l.send(ctx, to, name, dns.TypeAAAA)
	}
	// Usually this goroutine reads one response after the other. If A needs more queries, AAAA
	// continues on another goroutine.
	var sixOnce, detachOnce sync.Once
	finishSix := func() {
		sixOnce.Do(func() { six = l.readType(ctx, to, receiveSix, dns.TypeAAAA, func() {}) })
	}
	detachSix := func() {
		detachOnce.Do(func() { go finishSix() })
	}
	four = l.readType(ctx, to, receiveFour, dns.TypeA, detachSix)
	took := time.Since(start)

	if len(four.addresses) > 0 || four.noSuchName {
		// The response for A is enough for a result. Some servers and firewalls drop the query for
		// AAAA, so the wait for it is short.
		wait := 2 * l.headStart
		if l.WantsAll {
			// The caller needs all addresses, so wait longer, but only for a quarter of the
			// remaining time. After a third of the time, askServer would begin a second try.
			wait = race.TimeLeft(ctx) / 4
		}
		defer time.AfterFunc(wait, cancel).Stop()
		finishSix()
		return Answer{Addresses: append(four.addresses, six.addresses...), Took: took}, nil
	}

	finishSix()
	if four.fault != nil && isOver(ctx) {
		// The time is over, or another try has won and has canceled this one. Drop the AAAA
		// records, because the A records are missing. Otherwise this partial answer could replace
		// the winner's complete one.
		return Answer{}, four.fault
	}
	if len(six.addresses) > 0 {
		return Answer{Addresses: six.addresses, Took: time.Since(start)}, nil
	}
	return Answer{}, cmp.Or(four.fault, six.fault)
}

// addressRecords is the result of a query for A or AAAA.
type addressRecords struct {
	addresses []netip.Addr
	// noSuchName means that the name has no records of any type (NXDOMAIN).
	noSuchName bool
	fault      *Fault
}

// readType returns the records of one type. receive belongs to the first query, and is nil if the
// lookup skips the type. readType calls beforeMore before each further query.
//
// The node's name servers are recursive, so they follow aliases themselves. A check may name an
// authoritative server, whose answer can end with a CNAME record. In that case, readType asks the
// same server for the target of the alias.
func (l *lookup) readType(ctx context.Context, to route, receive Receive, recordType uint16, beforeMore func()) addressRecords {
	var result addressRecords
	for queries := 1; receive != nil; queries++ {
		response, fault := receive(beforeMore)
		if fault == nil {
			fault = faultOf(response)
		}
		if fault != nil {
			return addressRecords{fault: fault}
		}
		result.noSuchName = response.Rcode == dns.RcodeNameError
		aliasTarget := ""
		for _, record := range response.Answer {
			var address net.IP
			switch record := record.(type) {
			case *dns.CNAME:
				aliasTarget = record.Target
			case *dns.A:
				address = record.A
			case *dns.AAAA:
				address = record.AAAA
			}
			if ip, ok := netip.AddrFromSlice(address); ok && record.Header().Rrtype == recordType {
				result.addresses = append(result.addresses, ip.Unmap())
			}
		}
		endsWithAlias := aliasTarget != "" && len(result.addresses) == 0
		if !endsWithAlias || !l.hasOwnServers() || queries == maxAliases {
			break
		}
		beforeMore()
		receive = l.send(ctx, to, aliasTarget, recordType)
	}
	return result
}

// exchange sends one query, and returns its response whatever the response code is.
func (l *lookup) exchange(ctx context.Context, to route, name string, recordType uint16) (*dns.Msg, *Fault) {
	receive := l.send(ctx, to, name, recordType)
	return receive(func() {})
}

// send starts one query.
func (l *lookup) send(ctx context.Context, to route, name string, recordType uint16) Receive {
	query := new(dns.Msg).SetQuestion(name, recordType)
	if to.edns {
		query.SetEdns0(EDNSSize, false)
	}
	return l.Network.Send(ctx, l.protocol, to.server, query)
}

// faultOf returns a fault if a response leaves open whether the name has records. NXDOMAIN is a
// clear answer, so it is not a fault.
func faultOf(response *dns.Msg) *Fault {
	switch {
	case response.Rcode == dns.RcodeNameError:
		return nil
	case response.Rcode == dns.RcodeRefused:
		return refused
	case response.Rcode == dns.RcodeServerFailure:
		return serverFailure
	case response.Rcode != dns.RcodeSuccess:
		return failure(check.ReasonStatus, "got %s", dns.RcodeToString[response.Rcode])
	case len(response.Answer) == 0 && !response.Authoritative && !response.RecursionAvailable:
		return failure(check.ReasonStatus, "got a referral")
	}
	return nil
}
