package handler

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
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
		response, err := a.query(query)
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

// query returns the response of the first of the target's addresses that responds.
func (a *attempt) query(query *dns.Msg) (*dns.Msg, error) {
	defer a.lap(&a.result.Phases.Processing)
	return reach(a, a.target.Host, a.target.Port, func(ctx context.Context, server netip.AddrPort) (*dns.Msg, *problem) {
		return a.exchangeDNS(ctx, "udp", server, query.Copy()) // sending changes a message
	})
}

// exchangeDNS sends a query to one server. It repeats the query over TCP if the response is truncated.
func (a *attempt) exchangeDNS(ctx context.Context, network string, server netip.AddrPort, query *dns.Msg) (_ *dns.Msg, fault *problem) {
	socket, fault := a.openSocket(ctx, network, server)
	if fault != nil {
		return nil, fault
	}
	defer socket.Close() // the response has been read in full, so this sends no reset
	defer context.AfterFunc(ctx, func() { socket.Close() })()
	defer func() {
		if recover() != nil { // as in attempt.probe, which may be on another goroutine
			fault = errored("the DNS parser has a bug")
		}
	}()
	// Without Timeout, the client would shorten the context's deadline to 2 s.
	response, _, err := (&dns.Client{Timeout: a.spec.Timeout}).ExchangeWithConnContext(ctx, query, &dns.Conn{Conn: socket})
	if response != nil && response.Truncated && network == "udp" { // it has some of the records, or none
		return a.exchangeDNS(ctx, "tcp", server, query)
	}
	if err != nil {
		return nil, a.explain("response", cmp.Or(ctx.Err(), err))
	}
	return response, nil
}
