package dns

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/miekg/dns"
)

const (
	// upstreamTimeout is how long one upstream resolver may take to respond.
	upstreamTimeout = 2 * time.Second
	// maxCache limits the number of cached responses.
	maxCache = 4096
	// maxCachedBytes limits the size of a cached response. Without it, a pod could query a domain
	// that its owner controls, and fill the cache with 256 MiB (maxCache responses of 64 KiB each).
	maxCachedBytes = 4096
	// maxTTL limits how long a response with records is cached. maxNegativeTTL limits how long a
	// response is cached that says that the name or record does not exist.
	maxTTL, maxNegativeTTL = 5 * time.Minute, 30 * time.Second
	// reloadInterval is how often resolv.conf is checked for changes.
	reloadInterval = 5 * time.Second
	// maxResolv limits the size of resolv.conf in bytes.
	maxResolv = 64 << 10
)

// errNoUpstream means that the node's resolv.conf lists no usable resolver.
var errNoUpstream = errors.New("no upstream resolver")

// forwarder sends queries to the node's resolvers and caches the responses.
type forwarder struct {
	path  string
	cache *lru.Cache[cacheKey, cached]
	now   func() time.Time
	// exchange queries one resolver. Tests replace it.
	exchange func(ctx context.Context, m *dns.Msg, network, server string) (*dns.Msg, error)

	mu        sync.Mutex
	own       netip.AddrPort
	servers   []string
	checkedAt time.Time
	modTime   time.Time // modification time of the loaded resolv.conf, or zero
}

type cacheKey struct {
	name  string
	qtype uint16
	// dnssecOK and checkingDisabled are the DNSSEC flags DO and CD of the query. They are part of
	// the key, because they affect the response.
	dnssecOK, checkingDisabled bool
}

type cached struct {
	msg   *dns.Msg
	at    time.Time
	until time.Time
}

func newForwarder(path string) *forwarder {
	c, _ := lru.New[cacheKey, cached](maxCache) // fails only if the size is not positive
	return &forwarder{path: path, cache: c, now: time.Now, exchange: exchange}
}

func exchange(ctx context.Context, m *dns.Msg, network, server string) (*dns.Msg, error) {
	client := dns.Client{Net: network, Timeout: upstreamTimeout}
	conn, err := client.DialContext(ctx, server)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	// dns.Client honors the context's deadline, but ignores cancellation. Closing the connection
	// interrupts it.
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	answer, _, err := client.ExchangeWithConnContext(ctx, m, conn)
	return answer, err
}

// exclude removes this server's own address from the upstream resolvers, which prevents a
// forwarding loop.
func (f *forwarder) exclude(own netip.AddrPort) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.own = own
	f.checkedAt = time.Time{}
	f.modTime = time.Time{}
}

// resolvers returns the upstream resolvers, reloading resolv.conf if it has changed.
func (f *forwarder) resolvers() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := f.now()
	if !f.checkedAt.IsZero() && now.Sub(f.checkedAt) < reloadInterval {
		return f.servers
	}
	f.checkedAt = now
	info, err := os.Stat(f.path)
	if err == nil && info.ModTime().Equal(f.modTime) {
		return f.servers
	}
	// Clear modTime, so that the next check reads the file again if this read fails.
	f.modTime, f.servers = time.Time{}, nil
	if err != nil {
		return nil
	}
	text, err := os.ReadFile(f.path)
	if err != nil || len(text) > maxResolv {
		return nil
	}
	conf, err := dns.ClientConfigFromReader(strings.NewReader(string(text)))
	if err != nil {
		return nil
	}
	f.modTime = info.ModTime()
	for _, s := range conf.Servers {
		if ip, err := netip.ParseAddr(s); err == nil && netip.AddrPortFrom(ip.Unmap(), Port) != f.own {
			f.servers = append(f.servers, net.JoinHostPort(s, conf.Port))
		}
	}
	return f.servers
}

func keyOf(question *dns.Msg) cacheKey {
	q := question.Question[0]
	key := cacheKey{name: strings.ToLower(q.Name), qtype: q.Qtype, checkingDisabled: question.CheckingDisabled}
	if opt := question.IsEdns0(); opt != nil {
		key.dnssecOK = opt.Do()
	}
	return key
}

// cached returns the cached response to a query, or nil.
func (f *forwarder) cached(question *dns.Msg) *dns.Msg {
	now := f.now()
	if c, ok := f.cache.Get(keyOf(question)); ok && now.Before(c.until) {
		return aged(c.msg, now.Sub(c.at))
	}
	return nil
}

// query tries the upstream resolvers in order, and caches the response.
func (f *forwarder) query(ctx context.Context, question *dns.Msg) (*dns.Msg, error) {
	now := f.now()
	servers := f.resolvers()
	if len(servers) == 0 {
		return nil, errNoUpstream
	}
	m := question.Copy()
	m.Id = dns.Id()
	m.RecursionDesired = true
	var last error
	for _, server := range servers {
		answer, err := f.exchange(ctx, m, "udp", server)
		if err == nil && answer.Truncated {
			answer, err = f.exchange(ctx, m, "tcp", server)
		}
		if err != nil {
			last = err
			continue
		}
		if answer.Rcode == dns.RcodeServerFailure || answer.Rcode == dns.RcodeRefused {
			last = errors.New(server + ": " + dns.RcodeToString[answer.Rcode])
			continue
		}
		if keep := lifetime(answer); keep > 0 && answer.Len() <= maxCachedBytes {
			f.cache.Add(keyOf(question), cached{msg: answer.Copy(), at: now, until: now.Add(keep)})
		}
		return answer, nil
	}
	return nil, last
}

// lifetime returns how long a response may be cached.
func lifetime(m *dns.Msg) time.Duration {
	isConclusive := m.Rcode == dns.RcodeSuccess || m.Rcode == dns.RcodeNameError
	if !isConclusive || m.Truncated {
		return 0
	}
	if len(m.Answer) > 0 && m.Rcode == dns.RcodeSuccess {
		minTTL := uint32(maxTTL / time.Second)
		for _, rr := range m.Answer {
			minTTL = min(minTTL, rr.Header().Ttl)
		}
		return time.Duration(minTTL) * time.Second
	}
	for _, rr := range m.Ns {
		if soa, ok := rr.(*dns.SOA); ok {
			return min(time.Duration(min(soa.Minttl, soa.Hdr.Ttl))*time.Second, maxNegativeTTL)
		}
	}
	return 0
}

// aged returns a copy of m whose TTLs are reduced by the time spent in the cache.
func aged(m *dns.Msg, by time.Duration) *dns.Msg {
	m = m.Copy()
	s := uint32(by / time.Second)
	for _, section := range [][]dns.RR{m.Answer, m.Ns, m.Extra} {
		for _, rr := range section {
			if h := rr.Header(); h.Rrtype != dns.TypeOPT {
				h.Ttl -= min(s, h.Ttl)
			}
		}
	}
	return m
}
