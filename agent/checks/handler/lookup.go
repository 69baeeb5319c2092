package handler

import (
	"context"
	"net/netip"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/agent/checks/resolve"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// lookUp returns one or more addresses of a host. Unless family is empty, it sends queries only for
// that family. The caller must not change the result.
func (a *attempt) lookUp(ctx context.Context, host string, family check.IPFamily) ([]netip.Addr, *problem) {
	answer, fault := a.resolver.Lookup(ctx, resolve.Request{
		Host: host, Family: family, Servers: a.spec.Nameservers, WantsAll: a.spec.Addresses == check.AllAddresses,
		Timeout: a.spec.Timeout, Background: a.parent, Network: lookupNetwork{a.Probe},
	})
	if answer.Queried {
		a.resolverWait += time.Since(a.lapStart) - answer.Took
	}
	a.lap(&a.result.Phases.Resolve)
	return answer.Addresses, problemOf(fault)
}

// lostTimeToResolver reports whether an attempt has timed out after the lookup had used more than
// half of the timeout. The target has then had too little time, so the timeout is not its fault.
func (a *attempt) lostTimeToResolver(p *problem) bool {
	// A TCP or WebSocket check may wait for expected text until the timeout. If other text has
	// arrived, the failure has ReasonContent instead of ReasonTimeout. Treat that case as a timeout
	// too.
	waitedForContent := p.reason == check.ReasonContent && a.result.Duration >= a.spec.Timeout
	timedOut := p.reason == check.ReasonTimeout || waitedForContent
	return timedOut && a.result.Phases.Resolve > a.spec.Timeout/2
}

// lookupNetwork implements resolve.Network. It applies the node's access rules, and sends queries
// with the same code as dns:// checks. A query may outlive the attempt that has caused it. So
// lookupNetwork refers only to the check's settings, which never change, and not to the attempt.
type lookupNetwork struct{ probe *Probe }

func (n lookupNetwork) Send(ctx context.Context, protocol string, server netip.AddrPort, query *dns.Msg) resolve.Receive {
	x := &dnsExchange{probe: n.probe, ctx: ctx, server: server, query: query}
	if protocol == "udp" {
		x.sendUDP()
	}
	return func(beforeMore func()) (*dns.Msg, *resolve.Fault) {
		response, p := x.finish(beforeMore)
		return response, faultOf(p)
	}
}

func (n lookupNetwork) CheckAccess(ip netip.Addr) *resolve.Fault {
	return faultOf(n.probe.access.check(ip))
}

// faultOf converts a problem for the resolver. It returns nil for nil.
func faultOf(p *problem) *resolve.Fault {
	if p == nil {
		return nil
	}
	return &resolve.Fault{Local: p.IsLocal(), Reason: p.reason, Message: p.message}
}

// problemOf converts a fault of the resolver. It returns nil for nil.
func problemOf(fault *resolve.Fault) *problem {
	if fault == nil {
		return nil
	}
	p := &problem{outcome: spec.OutcomeFailure, reason: fault.Reason, message: fault.Message}
	if fault.Local {
		p.outcome = spec.OutcomeErrored
	}
	return p
}
