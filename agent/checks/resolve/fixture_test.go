package resolve

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/wake"
)

// timeout is that of a lookup. So a name server has a head start of 250 ms, and the second try
// begins after 4 s.
const timeout = 12 * time.Second

// network is a set of scripted name servers. It describes a query as "PROTOCOL SERVER TYPE NAME",
// such as "udp 10.0.0.1 A site.test.".
// With EDNS, it begins with "edns ". The first rule that matches gives the response. Without one,
// the response is NXDOMAIN.
//
// A rule is "PATTERN: WORD WORD…". The pattern is a regular expression for the query. The words
// are:
//
//	192.0.2.1  a record, if the query has that type
//	>NAME      a CNAME record
//	SERVFAIL   a response code
//	2s         a delay
//	once       The rule applies only to the first query that matches.
//	silent     There is no response.
//	closed     The port is closed.
//	nofiles    The node has no descriptor for a socket.
//	norecurse  The response offers no recursion.
//	authority  The response is authoritative.
//	edns       The response has EDNS without options.
//	reason     The response has an extended error, if the query has EDNS.
//	soa        The response has a SOA record.
type network struct {
	mu      sync.Mutex
	rules   []string
	queries []string
}

func (n *network) CheckAccess(ip netip.Addr) *Fault {
	if ip.String() == "10.0.0.9" {
		return &Fault{Local: true, Reason: check.ReasonDenied, Message: "denied"}
	}
	return nil
}

var patterns sync.Map

// compiled caches the patterns of rules, because some tests send thousands of queries.
func compiled(pattern string) *regexp.Regexp {
	re, exists := patterns.Load(pattern)
	if !exists {
		re = regexp.MustCompile(pattern)
		patterns.Store(pattern, re)
	}
	return re.(*regexp.Regexp)
}

// match records a query, and returns the words of its rule.
func (n *network) match(query string) []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.queries = append(n.queries, query)
	for i, rule := range n.rules {
		pattern, text, _ := strings.Cut(rule, ":")
		if compiled(pattern).MatchString(query) {
			if strings.Contains(text, "once") {
				n.rules = slices.Concat(n.rules[:i], n.rules[i+1:])
			}
			return strings.Fields(text)
		}
	}
	return []string{"NXDOMAIN"}
}

// count returns the number of queries that match a pattern.
func (n *network) count(pattern string) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(regexp.MustCompile("(?m)"+pattern).FindAllString(strings.Join(n.queries, "\n"), -1))
}

func (n *network) Send(ctx context.Context, protocol string, server netip.AddrPort, query *dns.Msg) Receive {
	q := query.Question[0]
	r := new(dns.Msg).SetReply(query)
	r.RecursionAvailable = true
	delay := time.Millisecond
	var fault *Fault
	needsMore := protocol == "tcp"
	hasEDNS := query.IsEdns0() != nil
	if hasEDNS {
		protocol = "edns " + protocol
	}
	for _, word := range n.match(fmt.Sprint(protocol, " ", server.Addr(), " ", dns.TypeToString[q.Qtype], " ", q.Name)) {
		switch word {
		case "silent":
			delay = time.Hour
		case "closed":
			fault = &Fault{Reason: check.ReasonRefused, Message: "closed"}
		case "nofiles":
			fault = &Fault{Local: true, Message: "nofiles"}
		case "norecurse":
			r.RecursionAvailable = false
		case "authority":
			r.Authoritative = true
		case "edns":
			r.SetEdns0(EDNSSize, false)
		case "reason":
			if hasEDNS {
				r.SetEdns0(EDNSSize, false).IsEdns0().Option = []dns.EDNS0{&dns.EDNS0_EDE{}}
			}
		case "soa":
			r.Answer = append(r.Answer, &dns.SOA{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypeSOA}})
		}
		if d, err := time.ParseDuration(word); err == nil {
			delay = d
		}
		r.Rcode = cmp.Or(dns.StringToRcode[word], r.Rcode)
		if target, isAlias := strings.CutPrefix(word, ">"); isAlias {
			r.Answer = append(r.Answer, &dns.CNAME{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypeCNAME}, Target: target})
		}
		if ip, err := netip.ParseAddr(word); err == nil && ip.Is4() == (q.Qtype == dns.TypeA) {
			record, _ := dns.NewRR(q.Name + " " + dns.TypeToString[q.Qtype] + " " + word)
			r.Answer = append(r.Answer, record)
		}
	}
	arrival := time.Now().Add(delay)
	return func(beforeMore func()) (*dns.Msg, *Fault) {
		if needsMore {
			beforeMore()
			arrival = time.Now().Add(delay)
		}
		if time.Now().Before(arrival) {
			wake.Sleep(ctx, time.Until(arrival))
		}
		if ctx.Err() != nil {
			return nil, &Fault{Reason: check.ReasonTimeout, Message: "timed out"}
		}
		if fault != nil {
			return nil, fault
		}
		return r, nil
	}
}

// scene is one lookup with its surroundings. By default, the host is site.test, and the node's name
// server is 10.0.0.1.
type scene struct {
	Request
	resolvConf, hosts, nsswitch string
	rules                       []string
}

func withRules(rules ...string) scene { return scene{rules: rules} }

// first returns the scene with a rule that comes before all others.
func (s scene) first(rule string) scene {
	s.rules = append([]string{rule}, s.rules...)
	return s
}

// with returns the scene after a change.
func (s scene) with(change func(*scene)) scene {
	change(&s)
	return s
}

func (s scene) files() fstest.MapFS {
	resolvConf := "search\n" + s.resolvConf // The empty search list replaces the domain of the machine's host name.
	if !strings.Contains(resolvConf, "nameserver") {
		resolvConf += "\nnameserver 10.0.0.1"
	}
	return fstest.MapFS{
		"resolv.conf": {Data: []byte(resolvConf)}, "hosts": {Data: []byte(s.hosts)}, "nsswitch.conf": {Data: []byte(s.nsswitch)},
	}
}

// result is what a test sees of a lookup.
type result struct {
	Answer
	*network
	// text is the list of the addresses, or "name REASON: MESSAGE", or "node REASON: MESSAGE".
	text    string
	elapsed time.Duration
}

// lookUp needs a synctest bubble.
func lookUp(t *testing.T, r *Resolver, n *network, request Request) result {
	request.Host = cmp.Or(request.Host, "site.test")
	request.Timeout = cmp.Or(request.Timeout, timeout)
	request.Background = t.Context()
	request.Network = n
	ctx, cancel := context.WithTimeout(t.Context(), request.Timeout)
	defer cancel()
	start := time.Now()
	answer, fault := r.Lookup(ctx, request)
	got := result{Answer: answer, network: n, text: strings.Trim(fmt.Sprint(answer.Addresses), "[]"), elapsed: time.Since(start)}
	if fault != nil {
		got.text += fmt.Sprint(map[bool]string{false: "name ", true: "node "}[fault.Local], fault.Reason, ": ", fault.Message)
	}
	return got
}

// The usual texts of faults. "…" stands for any text.
const (
	noSuchHost   = "name DNS: resolve: no such host"
	ofName       = "name DNS: resolve: the name server … works, but not for this name: "
	stillAwaited = "node : resolve: the name server 10.0.0.1 has not responded in time, and the next one may give another answer"
	ofNode       = "node : resolve: no name server works (…): "
)

func (r result) want(t *testing.T, want string) {
	t.Helper()
	if !regexp.MustCompile("^" + strings.ReplaceAll(regexp.QuoteMeta(want), "…", ".*") + "$").MatchString(r.text) {
		t.Errorf("\n got %s\nwant %s\nafter %q", r.text, want, r.queries)
	}
}

// want makes the lookup on a new node, and compares its text.
func (s scene) want(t *testing.T, want string) (got result) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		got = lookUp(t, New(s.files()), &network{rules: s.rules}, s.Request)
		time.Sleep(maxTimeout) // for the queries in the background
	})
	got.want(t, want)
	return got
}

// wantQueries compares the number of queries that match a pattern.
func (r result) wantQueries(t *testing.T, pattern string, want int) {
	t.Helper()
	if got := r.count(pattern); got != want {
		t.Errorf("got %d queries that match %q, want %d: %q", got, pattern, want, r.queries)
	}
}

// wantTimes compares the duration of the lookup, and that of the queries which gave the addresses.
func (r result) wantTimes(t *testing.T, elapsed, took time.Duration) {
	t.Helper()
	if r.elapsed != elapsed || r.Took != took {
		t.Errorf("the lookup took %v and its queries %v, want %v and %v", r.elapsed, r.Took, elapsed, took)
	}
}
