// Package pool chooses the member of an external etcd that gets all calls and watches.
//
// etcd's own client spreads its calls over all members that accept connections, including those
// that hang or have lost their peers. A Pool has one client for each endpoint, and probes each with
// linearizable reads. Such a read needs a quorum and current data, and writes nothing. The pool
// keeps its member until that one fails or is late, and another one works.
package pool

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/connectivity"
)

const (
	// loneEndpointLinks is the number of connections if there is only one endpoint. That endpoint
	// may be a load balancer or a name with several addresses. Of three members, one works even if
	// two of five have failed.
	loneEndpointLinks = 3
	// drainTime is how long the calls of a replaced route may still run. A canceled write has an
	// unknown outcome, so a member that works gets the time to respond.
	drainTime = 200 * time.Millisecond
	// reportAfter is how long a member must fail before Unhealthy names it. By default, an election
	// of etcd takes less.
	reportAfter = 3 * time.Second
)

// Config configures a Pool.
type Config struct {
	// Client is the template for each connection. Its endpoints are URLs with a port. Its
	// DialTimeout must be positive, and also limits the probes of the member in use.
	Client clientv3.Config
	// Key is the key that the probes read. It need not exist.
	Key string
	// Lookup resolves the host of a lone endpoint, like net.Resolver.LookupNetIP.
	Lookup func(ctx context.Context, network, host string) ([]netip.Addr, error)
	// OnVersion gets the version of etcd for each new connection, unless etcd hides it. Calls may
	// be concurrent.
	OnVersion func(member, version string)
	Log       *slog.Logger
}

// Route is the use of one member, during one term of etcd's leader.
type Route struct {
	// Client reaches only this member.
	Client *clientv3.Client
	// Version is the member's version of etcd. It is empty if the user may not read it.
	Version string

	link             *link
	member, raftTerm uint64
	ended            context.Context
	end              context.CancelFunc
}

// Context returns a child of ctx that is also canceled shortly after the pool has replaced the
// route.
func (r *Route) Context(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(r.ended, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// AwaitConnection blocks until the member is connected, or until ctx ends.
func (r *Route) AwaitConnection(ctx context.Context) error {
	conn := r.Client.ActiveConnection()
	for {
		state := conn.GetState()
		if state == connectivity.Ready || !conn.WaitForStateChange(ctx, state) {
			return ctx.Err()
		}
	}
}

// Pool has the connections to an external etcd. It is safe for concurrent use.
type Pool struct {
	cfg   Config
	links []*link
	ready chan struct{}

	mu       sync.Mutex // also guards the fields of the links
	current  *Route
	revision int64
}

// New returns a pool without connections. Run opens them.
func New(cfg Config) *Pool {
	p := &Pool{cfg: cfg, ready: make(chan struct{})}
	endpoints := cfg.Client.Endpoints
	if len(endpoints) == 1 {
		endpoints = slices.Repeat(endpoints, loneEndpointLinks)
	}
	for i, endpoint := range endpoints {
		p.links = append(p.links, &link{index: i, endpoint: endpoint, name: endpoint})
	}
	return p
}

// Run probes the members until ctx is canceled, and then closes all clients.
func (p *Pool) Run(ctx context.Context) {
	var links sync.WaitGroup
	for _, l := range p.links {
		links.Go(func() { p.maintain(ctx, l) })
	}
	links.Wait()
}

// Ready is closed once a member has passed a probe.
func (p *Pool) Ready() <-chan struct{} { return p.ready }

// Current returns the route for new calls, or nil before the pool is ready. While no member works,
// it returns the last route.
func (p *Pool) Current() *Route {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.current
}

// Revision returns the highest revision of etcd that a probe has seen.
func (p *Pool) Revision() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.revision
}

// Leave replaces a route that has a fault which the probes miss. It does nothing if the route was
// replaced already, or if no other connection works.
func (p *Pool) Leave(r *Route, cause error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if r != p.current {
		return
	}
	for _, l := range slices.Concat(p.links[r.link.index+1:], p.links[:r.link.index]) {
		if l.works() {
			p.moveLocked(l, cause)
			return
		}
	}
}

// Failure is a member that fails its probes.
type Failure struct {
	// Member is the endpoint. For a name with several addresses, it also has the address.
	Member string
	Cause  error
	since  time.Time
}

// Failures returns the members to which no connection works now.
func (p *Pool) Failures() (all []Failure) {
	p.mu.Lock()
	defer p.mu.Unlock()
	skip := map[string]bool{}
	for _, l := range p.links {
		if l.works() {
			skip[l.name] = true
		}
	}
	for _, l := range p.links {
		if l.problem != nil && !skip[l.name] {
			skip[l.name] = true
			all = append(all, Failure{l.name, l.problem, l.failingSince})
		}
	}
	return all
}

// Unhealthy returns the failures that have lasted for 3 s.
func (p *Pool) Unhealthy() []Failure {
	return slices.DeleteFunc(p.Failures(), func(f Failure) bool { return time.Since(f.since) < reportAfter })
}

// begin records the start of a probe.
func (p *Pool) begin(l *link) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l.running = time.Now()
	l.minRevision = p.revision
}

// finish records the result of a probe, and replaces the route if that is due.
func (p *Pool) finish(l *link, header *etcdserverpb.ResponseHeader, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil && header.GetRevision() < l.minRevision {
		err = errStale
	}
	l.finish(err)
	if !l.works() {
		return
	}
	l.header = header
	p.revision = max(p.revision, header.GetRevision())
	for _, other := range p.links {
		other.compare(&l.health)
	}
	switch r := p.current; {
	case r == nil:
		p.useLocked(l)
		close(p.ready)
	case !r.link.works():
		p.moveLocked(l, r.link.problem)
	case r.link != l:
	// A member forwards writes to etcd's leader. If that leader fails, they hang for 7 s, although
	// the member works again much earlier. A new route ends these calls.
	case r.raftTerm != header.GetRaftTerm():
		p.useLocked(l)
	// gRPC has reconnected, and a load balancer has chosen another member.
	case r.member != header.GetMemberId():
		p.useLocked(l)
	}
}

func (p *Pool) moveLocked(to *link, cause error) {
	p.cfg.Log.Warn("leaving a member of etcd", "member", p.current.link.name, "next", to.name, "cause", cause)
	p.useLocked(to)
}

func (p *Pool) useLocked(l *link) {
	if p.current != nil {
		time.AfterFunc(drainTime, p.current.end)
	}
	r := &Route{Client: l.client, Version: l.version, link: l, member: l.header.GetMemberId(), raftTerm: l.header.GetRaftTerm()}
	r.ended, r.end = context.WithCancel(context.Background())
	p.current = r
}

func (p *Pool) uses(l *link) bool {
	r := p.Current()
	return r != nil && r.link == l
}
