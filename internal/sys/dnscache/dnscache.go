// Package dnscache keeps the last IP addresses of the coordinators' host names, so that these names
// still work without DNS.
//
// A server opens a [Cache], and sets the names that it must keep. The callers of net.Dial need no
// change: the program installs [Resolver] as net.DefaultResolver (resolver.go). That also covers
// the embedded etcd, whose dialer can't be replaced.
//
// Each lookup of a cached name still queries DNS, and uses a fresh answer if it gets one. The
// lookup returns the last addresses if DNS fails, does not know the name, or takes more than 250
// ms. These addresses never expire. That is safe, because TLS verifies that the server at an
// address is a coordinator.
package dnscache

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/wake"
)

// File is the name of the cache's file in a server's data directory.
const File = "dns-cache.json"

const (
	// maxWait limits how long a dial waits for DNS before it uses the last addresses. It is short
	// because a new leader must take over within about 3 s, and makes several connections in that
	// time.
	maxWait = 250 * time.Millisecond
	// lookupTimeout limits a lookup in the background. Go's resolver queries a second DNS server
	// only after 5 s, so the limit must be well above that.
	lookupTimeout = 30 * time.Second
	// refreshWait limits how long Refresh delays the start of a server.
	refreshWait = 2 * time.Second
	// minRefresh is the pause between periodic lookups after each change of the names. The pause
	// then doubles with each round.
	// maxRefresh is the longest pause.
	minRefresh, maxRefresh = time.Second, time.Minute
	// maxNames limits the names of a cache. A cluster has at most 7 coordinators.
	maxNames = 64
	// maxAddresses limits the addresses of a name, so that a response fits into one datagram.
	maxAddresses = 16
)

// Cache keeps the addresses of some host names. It is safe for concurrent use.
type Cache struct {
	path     string
	log      *slog.Logger
	upstream dialFunc
	changed  chan struct{} // notified when the names change
	resolved chan struct{} // notified when addresses change

	// Close cancels ctx while it holds mu.
	ctx     context.Context
	stop    context.CancelFunc
	running sync.WaitGroup

	mu    sync.Mutex
	names map[string]*entry
}

// entry is the state of one host name. Cache.mu guards it.
type entry struct {
	// question is the first name that Go's resolver queries for this host. It may include a search
	// domain.
	question string
	// addresses is empty until the name has resolved.
	addresses []netip.Addr
	// pending is nil unless a lookup runs.
	pending *lookup
	// failing is true if the last lookup has failed.
	failing bool
}

// lookup is a lookup in the background.
type lookup struct {
	began time.Time
	done  chan struct{}
}

// Open returns a cache that loads its names from the file at path, and saves its changes there.
// With an empty path, it uses no file. If the file can't be read or written, the cache logs the
// error and continues. The caller must call Set, and later Close.
func Open(path string, log *slog.Logger) *Cache { return openWith(path, log, dialServer) }

func openWith(path string, log *slog.Logger, upstream dialFunc) *Cache {
	c := &Cache{
		path: path, log: log, upstream: upstream, names: map[string]*entry{}, changed: make(chan struct{}, 1), resolved: make(chan struct{}, 1),
	}
	c.ctx, c.stop = context.WithCancel(context.Background())
	saved, err := load(path)
	if err != nil {
		log.Warn("cannot read the last addresses of the coordinators' names", "err", err)
	}
	for host, addresses := range saved {
		c.names[host] = &entry{question: firstQuestion(host), addresses: addresses}
	}
	c.running.Go(c.keepFresh)
	c.running.Go(func() { c.keepSaved(saved) })
	register(c)
	return c
}

// Close ends the lookups in the background, and waits for them. Resolver no longer uses the cache.
func (c *Cache) Close() {
	unregister(c)
	c.mu.Lock()
	c.stop()
	c.mu.Unlock()
	c.running.Wait()
}

// Set replaces the names to keep. Each argument is HOST or HOST:PORT. Set ignores empty hosts, IP
// addresses, and all names after the first 64. The names are resolved in the background at once,
// and then at least once a minute. So the cache also has the addresses of names that were never
// dialed.
func (c *Cache) Set(addresses ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	names := map[string]*entry{}
	for _, host := range addresses {
		if withoutPort, _, err := net.SplitHostPort(host); err == nil {
			host = withoutPort
		}
		if _, err := netip.ParseAddr(host); err == nil || host == "" || len(names) == maxNames {
			continue
		}
		names[host] = c.names[host]
		if names[host] == nil {
			names[host] = &entry{}
		}
	}
	c.names = names
	wake.Notify(c.changed)
}

// Refresh waits up to 2 s for a fresh DNS answer for a host name that was passed to Set. For other
// hosts, it returns at once.
//
// A normal lookup returns the last addresses if DNS takes more than 250 ms, and these may be out of
// date. So call Refresh before a lookup whose result is used for a long time, such as the lookup of
// an advertised address.
func (c *Cache) Refresh(ctx context.Context, host string) {
	if l := c.startLookup(host); l != nil {
		wake.WaitAtMost(ctx, l.done, refreshWait)
	}
}

// Known returns the last IP addresses of a host, as text. It never asks DNS, and returns nil for a
// host that the cache does not keep.
func (c *Cache) Known(host string) (ips []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.names[host]; e != nil {
		for _, address := range e.addresses {
			ips = append(ips, address.Unmap().String())
		}
	}
	return ips
}

// hostOf returns the cached host that a DNS question asks for, or "" if there is none. It ignores
// hosts that have no addresses yet.
func (c *Cache) hostOf(question string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	for host, e := range c.names {
		if e.question == question && len(e.addresses) > 0 {
			return host
		}
	}
	return ""
}

// addresses returns a host's fresh addresses if DNS answers within maxWait, and otherwise its last
// ones. All callers share one lookup, and maxWait counts from its start. So while DNS hangs, only
// the first callers wait.
func (c *Cache) addresses(ctx context.Context, host string) []netip.Addr {
	if l := c.startLookup(host); l != nil {
		wake.WaitAtMost(ctx, l.done, maxWait-time.Since(l.began))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.names[host]; e != nil {
		return e.addresses
	}
	return nil
}

// startLookup returns the running lookup of a host, and starts one if necessary. It returns nil if
// the cache does not keep the host.
func (c *Cache) startLookup(host string) *lookup {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.names[host]
	if e == nil || c.ctx.Err() != nil {
		return nil
	}
	if e.pending == nil {
		e.pending = &lookup{began: time.Now(), done: make(chan struct{})}
		c.running.Go(func() { c.resolve(host, e) })
	}
	return e.pending
}

// resolve queries DNS, stores the result in e, and ends e.pending.
func (c *Cache) resolve(host string, e *entry) {
	ctx, cancel := context.WithTimeout(c.ctx, lookupTimeout)
	defer cancel()
	// Compute the question again, because resolv.conf may have changed since the last lookup.
	question := firstQuestion(host)
	found, err := (&net.Resolver{PreferGo: true, Dial: c.upstream}).LookupNetIP(ctx, "ip", host)
	found = found[:min(len(found), maxAddresses)]
	for i := range found {
		found[i] = found[i].Unmap()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	fallsBack := err != nil && len(e.addresses) > 0 && c.ctx.Err() == nil
	if fallsBack && !e.failing {
		c.log.Warn("cannot resolve a name: using its last addresses", "host", host, "addresses", e.addresses, "err", err)
	}
	if err == nil {
		e.addresses = found
		wake.Notify(c.resolved)
	}
	e.question = question
	e.failing = err != nil
	close(e.pending.done)
	e.pending = nil
}

// keepFresh resolves all names after each call of Set, and then with a growing pause.
func (c *Cache) keepFresh() {
	pause := minRefresh
	var due <-chan time.Time
	for {
		select {
		case <-c.ctx.Done():
			return
		case <-c.changed:
			pause = minRefresh
		case <-due:
			pause = min(2*pause, maxRefresh)
		}
		due = nil
		for host := range c.snapshot() {
			c.startLookup(host)
			due = time.After(pause)
		}
	}
}

// keepSaved writes the file whenever the addresses differ from the saved ones. It ignores their
// order, because DNS servers rotate it.
func (c *Cache) keepSaved(saved map[string][]netip.Addr) {
	if c.path == "" {
		return
	}
	for {
		if !wake.Wait(c.ctx, c.resolved) {
			return
		}
		current := c.snapshot()
		maps.DeleteFunc(current, func(_ string, addresses []netip.Addr) bool { return len(addresses) == 0 })
		if maps.EqualFunc(current, saved, sameAddresses) {
			continue
		}
		data, _ := json.Marshal(current) // never fails
		if err := atomicfile.Write(c.path, append(data, '\n'), 0o600); err != nil {
			c.log.Warn("cannot save the addresses of the coordinators' names", "err", err)
			continue
		}
		saved = current
	}
}

func sameAddresses(a, b []netip.Addr) bool {
	return len(a) == len(b) && !slices.ContainsFunc(a, func(ip netip.Addr) bool { return !slices.Contains(b, ip) })
}

// snapshot returns the addresses of each name.
func (c *Cache) snapshot() map[string][]netip.Addr {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := map[string][]netip.Addr{}
	for host, e := range c.names {
		all[host] = e.addresses
	}
	return all
}

// load reads a cache's file. It returns nil if there is none.
func load(path string) (map[string][]netip.Addr, error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil //nolint:nilnil // a nil map is an empty cache
	}
	if err != nil {
		return nil, err
	}
	var saved map[string][]netip.Addr
	if err := json.Unmarshal(data, &saved); err != nil {
		return nil, err
	}
	return saved, nil
}
