package handler

import (
	"context"
	"net/netip"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

const (
	// shortLookupWait limits the wait for a lookup that will probably get no response. It is enough
	// for the hosts file.
	shortLookupWait = 25 * time.Millisecond
	// maxSilentLookups limits the entries of Handlers.silentLookups. A host whose entry was dropped
	// costs one more long wait.
	maxSilentLookups = 1 << 14
)

// silentLookup identifies a lookup that has used all of its time without a result. A silent host
// must not weaken the access rules for other hosts, or for checks that can wait longer. So the key
// has both the host and the time.
type silentLookup struct {
	host  string
	limit time.Duration
}

// lookUpBehindProxy returns the addresses that the node knows for a host, or nil. The proxy
// resolves the host itself.
//
// On a node behind a proxy, DNS queries may get no response at all. So the lookup gets only a
// quarter of the timeout. If the host's last lookup was silent, or if the attempt has already lost
// that time, the attempt waits only for shortLookupWait. The lookup then continues in the
// background, so that the next attempt knows whether the name servers have returned.
func (a *attempt) lookUpBehindProxy(host string) []netip.Addr {
	key := silentLookup{host: host, limit: a.spec.Timeout / 4}
	_, wasSilent := a.silentLookups.Get(key)
	hasLostTime := a.result.Phases.Resolve >= key.limit
	_, notAddress := netip.ParseAddr(host)
	mayBeSilent := wasSilent || hasLostTime
	if notAddress == nil || !mayBeSilent {
		return a.lookUpAndRemember(key)
	}
	// The lookup may outlive the attempt, so it gets its own context and its own result.
	ctx := context.WithoutCancel(a.parent)
	background := &attempt{Probe: a.Probe, result: new(check.Attempt), ctx: ctx, parent: ctx}
	found := make(chan []netip.Addr, 1)
	go func() { found <- background.lookUpAndRemember(key) }()
	defer a.lap(&a.result.Phases.Resolve)
	select {
	case addresses := <-found:
		return addresses
	case <-time.After(shortLookupWait):
		a.resolverWait += shortLookupWait
		return nil
	}
}

// lookUpAndRemember returns the addresses of a host, or nil. It updates Handlers.silentLookups.
func (a *attempt) lookUpAndRemember(key silentLookup) []netip.Addr {
	start := time.Now()
	ctx, cancel := context.WithTimeout(a.ctx, key.limit)
	defer cancel()
	addresses, _ := a.lookUp(ctx, key.host, "")
	if len(addresses) == 0 && time.Since(start) >= key.limit {
		a.silentLookups.Add(key, struct{}{})
	} else {
		a.silentLookups.Remove(key)
	}
	return addresses
}
