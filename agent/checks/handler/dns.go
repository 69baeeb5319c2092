package handler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/spec"
)

// ednsSize is the largest UDP response that a query allows. It avoids fragmentation on almost every path (DNS Flag Day 2020).
const ednsSize = 1232

func compileDNS(p *Probe) (runFunc, error) {
	settings := p.spec.DNS.WithDefaults()
	patterns, err := compilePatterns(settings.FailIfNoneMatchesRegexp)
	return func(a *attempt) error {
		query := new(dns.Msg).SetQuestion(dns.Fqdn(settings.QueryName), dns.StringToType[settings.QueryType]).SetEdns0(ednsSize, false)
		response, err := a.query("udp", a.target.Host, query)
		if response != nil && response.Truncated { // it has some of the records, or none
			response, err = a.query("tcp", a.result.Address, query)
		}
		if err != nil {
			return err
		}
		if !response.Response {
			return failure(spec.CheckContent, "response: the target sent a query, so it is not a name server")
		}
		code := cmp.Or(dns.RcodeToString[response.Rcode], fmt.Sprint("code ", response.Rcode))
		if !slices.Contains(settings.ValidRcodes, code) {
			return failure(spec.CheckStatusCode, "got %s, want %s", code, strings.Join(settings.ValidRcodes, " or "))
		}
		var records []string
		for _, record := range response.Answer {
			records = append(records, record.String())
		}
		for _, pattern := range patterns {
			if !slices.ContainsFunc(records, func(record string) bool { return a.match(pattern, record) }) {
				return failure(spec.CheckContent, "no record matches %#.100q%s", pattern, a.evidence(strings.Join(records, "; ")))
			}
		}
		a.passed = code + " with " + english.Plural(len(records), "record", "")
		return nil
	}, err
}

func (a *attempt) query(network, host string, query *dns.Msg) (*dns.Msg, error) {
	c, err := a.dial(network, host, a.target.Port)
	if err != nil {
		return nil, err
	}
	defer c.abort() // the response has been read in full, so this sends no reset
	defer a.lap(&a.result.Phases.Processing)
	// Without Timeout, the client would shorten the context's deadline to 2 s.
	response, _, err := (&dns.Client{Timeout: a.spec.Timeout}).ExchangeWithConnContext(a.ctx, query, &dns.Conn{Conn: c.socket})
	return response, err
}
