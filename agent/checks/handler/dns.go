package handler

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/miekg/dns"

	"github.com/musterhq/muster/agent/checks/resolve"
	"github.com/musterhq/muster/internal/model/check"
)

// zoneEscape matches an escaped byte in the zone file format, such as \" or \195.
var zoneEscape = regexp.MustCompile(`\\(\d{3}|.)`)

type dnsProbe struct {
	*check.DNS
	question dns.Question
	// The field some has patterns that must each match at least one record of the answer. The field
	// every has patterns that must match all records. The field none has patterns that must not
	// match any record.
	some, every, none []*regexp.Regexp
}

func compileDNS(p *Probe) (runFunc, error) {
	s := p.spec.DNS.WithDefaults()
	question := dns.Question{Name: dns.Fqdn(s.QueryName), Qtype: dns.StringToType[s.QueryType], Qclass: dns.ClassINET}
	d := &dnsProbe{DNS: s, question: question}
	var err error
	if d.some, err = compilePatterns(s.FailIfNoneMatchesRegexp); err != nil {
		return nil, err
	}
	if d.every, err = compilePatterns(s.FailIfNotMatchesRegexp); err != nil {
		return nil, err
	}
	if d.none, err = compilePatterns(s.FailIfMatchesRegexp); err != nil {
		return nil, err
	}
	return d.run, nil
}

func (d *dnsProbe) run(a *attempt) error {
	query := new(dns.Msg).SetQuestion(d.question.Name, d.question.Qtype).SetEdns0(resolve.EDNSSize, false)
	response, err := a.query(query)
	if err != nil {
		return err
	}
	code := cmp.Or(dns.RcodeToString[response.Rcode], fmt.Sprint("code ", response.Rcode))
	isOther := func(q dns.Question) bool { return !strings.EqualFold(q.String(), d.question.String()) }
	switch {
	case !response.Response:
		return failure(check.ReasonContent, "response: the target sent a query, so it is not a name server")
	case slices.ContainsFunc(response.Question, isOther):
		return failure(check.ReasonContent, "response: the target answered another question")
	case !slices.Contains(d.ValidRcodes, code):
		return failure(check.ReasonStatus, "got %s, want %s", code, strings.Join(d.ValidRcodes, " or "))
	case code == "NOERROR" && !slices.ContainsFunc(response.Answer, d.hasType) && !d.allowsEmpty():
		return failure(check.ReasonContent, "the answer has no %s record, and dns.allowEmpty is not set%s",
			d.QueryType, a.quoteRecords(append(response.Answer, response.Ns...)...))
	}
	a.passed = code + " with " + english.Plural(len(response.Answer), "record", "")
	return d.judgeRecords(a, response.Answer)
}

func (d *dnsProbe) hasType(record dns.RR) bool {
	return d.QueryType == "ANY" || record.Header().Rrtype == d.question.Qtype
}

// allowsEmpty reports whether an answer without a record of the queried type may pass. That is so
// if dns.allowEmpty is set, and in three more cases. The check accepts NXDOMAIN, or it forbids all
// records of that type, or it has its own patterns for the required records.
func (d *dnsProbe) allowsEmpty() bool {
	forbidsAll := func(re *regexp.Regexp) bool { return re.MatchString(d.question.Name + "\t\tIN\t" + d.QueryType + "\t") }
	return d.AllowEmpty || slices.Contains(d.ValidRcodes, "NXDOMAIN") || slices.ContainsFunc(d.none, forbidsAll) || len(d.some) > 0
}

func (d *dnsProbe) judgeRecords(a *attempt, records []dns.RR) error {
	for _, pattern := range slices.Concat(d.some, d.every) {
		if !slices.ContainsFunc(records, func(record dns.RR) bool { return a.matchRecord(pattern, record) }) {
			return failure(check.ReasonContent, "no record matches %#.100q%s", pattern, a.quoteRecords(records...))
		}
	}
	for _, record := range records {
		for _, pattern := range d.every {
			if !a.matchRecord(pattern, record) {
				return failure(check.ReasonContent, "a record does not match %#.100q%s", pattern, a.quoteRecords(record))
			}
		}
		for _, pattern := range d.none {
			if a.matchRecord(pattern, record) {
				return failure(check.ReasonContent, "a record matches %#.100q%s", pattern, a.quoteRecords(record))
			}
		}
	}
	return nil
}

// matchRecord reports whether a pattern matches a record in zone file format. For a TXT record, it
// also tries the pattern on the record's text alone. That text is the record's strings, joined
// without a separator (RFC 6376, 3.6.2.2).
func (a *attempt) matchRecord(pattern *regexp.Regexp, record dns.RR) bool {
	if a.match(pattern, record.String()) {
		return true
	}
	txt, ok := record.(*dns.TXT)
	return ok && a.match(pattern, zoneEscape.ReplaceAllStringFunc(strings.Join(txt.Txt, ""), unescapeByte))
}

func unescapeByte(escape string) string {
	if n, err := strconv.Atoi(escape[1:]); err == nil {
		return string([]byte{byte(n)})
	}
	return escape[1:]
}

// quoteRecords formats DNS records for the end of a message. See the method evidence.
func (a *attempt) quoteRecords(records ...dns.RR) string {
	var texts []string
	for _, record := range records {
		texts = append(texts, record.String())
	}
	return a.evidence(strings.Join(texts, "; "))
}

// query returns the response of the first of the target's addresses that responds.
func (a *attempt) query(query *dns.Msg) (*dns.Msg, error) {
	defer a.lap(&a.result.Phases.Processing)
	return reach(a, a.target.Host, a.target.Port, func(ctx context.Context, server netip.AddrPort) (*dns.Msg, *problem) {
		// Sending changes a message, so each address gets a copy.
		x := &dnsExchange{probe: a.Probe, ctx: ctx, server: server, query: query.Copy(), isCheck: true}
		x.sendUDP()
		return x.finish(func() {})
	})
}
