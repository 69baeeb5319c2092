package api

import (
	"context"
	"errors"
	"net/netip"
	"sync"

	"github.com/musterhq/muster/coordinator/leader"
)

// freedCIDRs collects the pod CIDRs of concurrent deletions of nodes. They all go into one record,
// so separate writes would conflict.
type freedCIDRs struct {
	// unstored is a set of netip.Prefix.
	unstored sync.Map
	// writing is held by the one caller that stores them.
	writing sync.Mutex
}

// recordFreedCIDR stores that the pod CIDR of a node is reused last. Call it before the deletion.
// If the node then stays, the entry has no effect.
func (a *API) recordFreedCIDR(ctx context.Context, own netip.Prefix) error {
	a.freed.unstored.Store(own, true)
	a.freed.writing.Lock()
	defer a.freed.writing.Unlock()
	if _, isUnstored := a.freed.unstored.Load(own); !isUnstored {
		return nil
	}
	var cidrs []netip.Prefix
	for cidr := range a.freed.unstored.Range {
		cidrs = append(cidrs, cidr.(netip.Prefix))
	}
	// The leader writes the record too. After a conflict, the wait brings its write into the cache.
	_, err := retryOnConflict(func() (int64, error) {
		revision, err := a.deps.Store.Commit(ctx, leader.ReuseLast(a.deps.Cache.View(), cidrs))
		return revision, errors.Join(err, a.deps.Cache.Wait(ctx, revision))
	})
	if err != nil {
		return err
	}
	for _, cidr := range cidrs {
		a.freed.unstored.Delete(cidr)
	}
	return nil
}
