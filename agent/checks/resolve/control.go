package resolve

import (
	"context"
	"crypto/rand"
	"path"
	"strings"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/miekg/dns"

	"github.com/musterhq/muster/agent/checks/race"
	"github.com/musterhq/muster/internal/model/check"
)

// maxControls limits the number of cached controlQuery values. Lookups in the same top-level domain
// share a query, and a node's targets have fewer top-level domains than this.
const maxControls = 1024

// controlQuery tests whether a name server works. It asks for a random name in the host's top-level
// domain. No cache has that name, so a recursive server can answer only if it reaches its upstream
// servers. The test uses the host's own top-level domain so that it also works with a server that
// knows only that private domain.
type controlQuery struct {
	// done is closed when the query has ended.
	done chan struct{}
	// response stays nil if the server does not respond.
	response atomic.Pointer[dns.Msg]
}

// controlKey identifies the lookups that share a control query. When a name server fails, all
// lookups of a node fail at once, and each would otherwise send its own control query.
type controlKey struct {
	server string
	// domain is the top-level domain, with its leading dot.
	domain string
	// second is the Unix time at which the query has started.
	second int64
	// timeout is Request.Timeout, which decides how long the query waits.
	timeout time.Duration
}

type controlCache = lru.Cache[controlKey, *controlQuery]

// startControl starts a control query for a server, or returns the one that another lookup with the
// same key has started.
func (l *lookup) startControl(server string) *controlQuery {
	domain := path.Ext(strings.TrimSuffix(l.likeliest, "."))
	key := controlKey{server: server, domain: domain, second: time.Now().Unix(), timeout: l.Timeout}
	c := &controlQuery{done: make(chan struct{})}
	if shared, exists, _ := l.controls.PeekOrAdd(key, c); exists {
		return shared
	}
	// The goroutine may outlive this lookup, because other lookups may wait for the response.
	go func() {
		defer close(c.done)
		ctx, cancel := context.WithTimeout(l.Background, l.Timeout/2)
		defer cancel()
		start := time.Now()
		to := l.secondRoute(server)
		name := "muster-" + rand.Text() + domain + "."
		// One lost packet would mislead all lookups that share the query, so it gets a second try,
		// as in askServer.
		best := race.Run(ctx, bothTries, race.TimeLeft(ctx)/3, func(ctx context.Context, _ bool) (*dns.Msg, *Fault) {
			return l.exchange(ctx, to, name, dns.TypeA)
		})
		if best.Fault != nil {
			return
		}
		response := best.Value
		l.history.noteReply(question{server, name}, faultOf(response), start, time.Now())
		c.response.Store(response)
		// A server can give the reason for a refusal only if the query has EDNS. See
		// serverIsHealthy.
		if response.Rcode == dns.RcodeRefused && response.RecursionAvailable && !to.edns {
			to.edns = true
			if withReason, fault := l.exchange(ctx, to, name, dns.TypeA); fault == nil {
				c.response.Store(withReason)
			}
		}
	}()
	return c
}

// wait returns the response. It returns nil if the server has not responded before the query or ctx
// has ended.
func (c *controlQuery) wait(ctx context.Context) *dns.Msg {
	select {
	case <-c.done:
	case <-ctx.Done():
	}
	return c.response.Load()
}

// serverIsHealthy reports whether a lookup has failed because of the name, and not because of the
// name server. The parameter control is the server's response to a test query for a random name
// (controlQuery), or nil. The parameter fault is the lookup's error.
func serverIsHealthy(control *dns.Msg, fault *Fault) bool {
	// If the name's own zone is broken, a healthy server stays silent or responds with an error
	// code. Other faults, such as a refused connection or invalid data, can't come from the name.
	mayComeFromName := fault.Reason == check.ReasonTimeout || fault.Reason == check.ReasonStatus
	if control == nil || !mayComeFromName {
		return false
	}
	if control.Rcode != dns.RcodeRefused {
		return faultOf(control) == nil
	}
	// The server has refused the test query. A healthy server does that by policy if it serves only
	// a few zones. Such a server offers no recursion, or gives its reason in an EDNS option. But
	// dnsmasq also refuses queries when its upstream server is down and too many queries are
	// waiting. In that case, dnsmasq offers recursion and gives no reason.
	edns := control.IsEdns0()
	givesReason := edns != nil && len(edns.Option) > 0
	refusesByPolicy := !control.RecursionAvailable || givesReason
	// If the server has also refused the query for the host, it may refuse all queries of this
	// node. It then does not count as healthy.
	return refusesByPolicy && fault != refused
}
