// Package resolve finds the addresses of a name. If it finds none, it decides whether the fault is
// with the name, or with the node and its name servers. A check fails only if the fault is with the
// name. Go's resolver can't make that decision. Go's resolver also waits 5 s for each name server,
// which can use up a check's whole timeout, and it always reads the hosts file.
//
// A lookup has these levels, from the outside in:
//
//	Resolver.Lookup  returns an IP address at once. Otherwise it follows nsswitch.conf to the hosts file and the name servers.
//	search           tries the host's full names, which the search domains give, one after the other.
//	askServers       asks the name servers for one name. A later server wins only if the earlier ones have failed or are silent.
//	askServer        races two tries at one server. If both fail, a control query tests the server (control.go).
//	askFamilies      sends the queries for A and AAAA at the same time.
//	readType         reads the response for one of them, and follows aliases.
//
// The addresses are those that glibc gives to the node's programs. history.go remembers slow and
// silent servers, and files.go and nsswitch.go read the node's files. The package opens no socket:
// the caller passes a [Network].
package resolve

import (
	"context"
	"fmt"
	"io/fs"
	"net/netip"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/miekg/dns"
	"golang.org/x/sync/semaphore"

	"github.com/musterhq/muster/internal/model/check"
)

// Network connects a lookup with name servers. It must be safe for concurrent use, also after
// Lookup has returned.
type Network interface {
	// Send starts one query over "udp" or "tcp", and does not block. The caller must call the
	// result exactly once.
	Send(ctx context.Context, protocol string, server netip.AddrPort, query *dns.Msg) Receive
	// CheckAccess returns a fault if the node must not reach an address. It is called for
	// Request.Servers, but not for the node's own name servers.
	CheckAccess(netip.Addr) *Fault
}

// Receive waits for the response to a query. It must return soon after the query's context ends. If
// more than the wait for one UDP packet is left to do, such as a query over TCP, Receive first
// calls beforeMore.
type Receive func(beforeMore func()) (*dns.Msg, *Fault)

// Request describes one lookup.
type Request struct {
	// Host is a name or an IP address.
	Host string
	// Family limits the queries to one family, unless it is empty. It does not filter an IP address
	// or an entry of the hosts file, but an entry without that family is ignored.
	Family check.IPFamily
	// Servers lists the name servers of a check. Unless it is empty, the lookup ignores the node's
	// files.
	Servers []string
	// WantsAll means that the caller will probe every address. The lookup then waits longer for the
	// AAAA records.
	WantsAll bool
	// Timeout is the timeout of the whole attempt that needs this lookup. A query that tests the
	// name server (controlQuery) gets half of it.
	Timeout time.Duration
	// Background is the context for a query that tests the name server (controlQuery). Other
	// lookups may wait for that query, so this context must outlive this lookup.
	Background context.Context
	Network    Network
}

// Answer is the result of a lookup.
type Answer struct {
	// Addresses is empty only if the lookup has a fault. The caller must not change it.
	Addresses []netip.Addr
	// Queried means that the lookup has used name servers.
	Queried bool
	// Took is the duration of the queries that gave the addresses. The rest of the lookup's time
	// went to faulty name servers, to lost packets and to other search domains.
	Took time.Duration
}

// Fault explains why a lookup or one of its queries has no result.
type Fault struct {
	// Local means that the node or its name servers are at fault, so nothing is known about the
	// name.
	Local bool
	// Reason may be empty for a local fault.
	Reason  check.Reason
	Message string
}

// IsLocal implements race.Fault.
func (f *Fault) IsLocal() bool { return f.Local }

func failure(reason check.Reason, format string, args ...any) *Fault {
	return &Fault{Reason: reason, Message: fmt.Sprintf(format, args...)}
}

func errored(format string, args ...any) *Fault {
	return &Fault{Local: true, Message: fmt.Sprintf(format, args...)}
}

// NoAddress returns the fault for a host that has no address of a family. If family is empty, the
// host has no address at all.
func NoAddress(family check.IPFamily) *Fault {
	if family != "" {
		return failure(check.ReasonDNS, "resolve: the host has no %s address", family)
	}
	return failure(check.ReasonDNS, "resolve: no such host")
}

// Resolver is the state that the lookups of a node share. It caches no addresses from name servers.
// It is safe for concurrent use.
type Resolver struct {
	files  nodeFiles
	memory memory
}

// memory is what the lookups of a node know about name servers.
type memory struct {
	controls *controlCache
	history  *history
	// watches limits the questions that continue in the background.
	watches *semaphore.Weighted
}

// New returns a Resolver that reads the files nsswitch.conf, resolv.conf and hosts from the
// directory etc.
func New(etc fs.FS) *Resolver {
	controls, _ := lru.New[controlKey, *controlQuery](maxControls) // New fails only for a size below 1.
	return &Resolver{
		files:  nodeFiles{etc: etc},
		memory: memory{controls: controls, history: newHistory(), watches: semaphore.NewWeighted(maxWatches)},
	}
}

// Lookup returns one or more addresses of a host, or a fault. ctx must have a deadline. If Lookup
// stops waiting for a name server, a query to that server continues in the background for the
// timeout of resolv.conf, by default 5 s.
func (r *Resolver) Lookup(ctx context.Context, request Request) (Answer, *Fault) {
	if ip, err := netip.ParseAddr(request.Host); err == nil {
		return Answer{Addresses: []netip.Addr{ip.Unmap()}}, nil
	}
	if len(request.Servers) > 0 {
		return r.askSources(ctx, request, ownConfig(request.Servers))
	}
	cfg, err := r.files.config()
	if err != nil {
		return Answer{}, errored("resolve: %v", err)
	}
	return r.askSources(ctx, request, cfg)
}

// askSources asks the modules of nsswitch.conf in their order.
func (r *Resolver) askSources(ctx context.Context, request Request, cfg config) (answer Answer, fault *Fault) {
	// lacking is a module that may know the host, and that this package does not implement.
	lacking := ""
	for _, s := range cfg.sources {
		isNotFound := false
		switch {
		case s.module == moduleFiles:
			answer.Addresses = cfg.listed(request.Host, request.Family)
			isNotFound = true
		case s.module == moduleDNS:
			answer, fault = newLookup(ctx, request, cfg, &r.memory).search(ctx)
			answer.Queried = true
			isNotFound = fault == nil
		case isForMDNS(s.module, request.Host):
			if !newLookup(ctx, request, cfg, &r.memory).hasLocalZone(ctx) {
				return answer, lacksModule(s.module)
			}
		case cfg.mayKnow(s.module, request.Host):
			lacking = s.module
		}
		if len(answer.Addresses) > 0 {
			return answer, nil
		}
		if isNotFound && s.isFinal {
			break
		}
	}
	switch {
	case lacking != "":
		return answer, lacksModule(lacking)
	case !answer.Queried:
		return answer, errored("resolve: the node's nsswitch.conf does not let this name reach a name server")
	case fault == nil:
		return answer, NoAddress(request.Family)
	}
	return answer, fault
}
