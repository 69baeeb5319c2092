package trust

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// sweepInterval is the pause between two searches for obsolete records of nodes.
	sweepInterval = time.Minute
	// connectTimeout is how long an ephemeral machine may take from its join to its first session.
	// It may have to wait for the longest lease of its predecessor.
	connectTimeout = 30 * time.Minute
	// maxClockStep is the largest step of the clock that SweepNodes trusts at once.
	maxClockStep = time.Hour
	// clockRepairTime is how long SweepNodes pauses after a larger step.
	clockRepairTime = 24 * time.Hour
)

// SweepNodes deletes the revocations of deleted nodes whose certificates have expired, until ctx
// ends. It also revokes the ephemeral machines that have joined but never connected, which frees
// their uses of the token.
func (a *Authority) SweepNodes(ctx context.Context, log *slog.Logger) {
	for {
		last := a.now()
		if !wake.Sleep(ctx, sweepInterval) {
			return
		}
		// A clock that has jumped ahead may be set back. A certificate without its revocation would
		// then be valid again.
		if a.now().Round(0).Sub(last) > maxClockStep {
			wake.Sleep(ctx, clockRepairTime)
			continue
		}
		if err := a.sweepNodes(ctx); err != nil && ctx.Err() == nil {
			log.Warn("cannot delete the records of former nodes", "err", err)
		}
	}
}

func (a *Authority) sweepNodes(ctx context.Context) error {
	view := a.users.view()
	now := a.now()
	isStored := func(k store.Key) bool { return view.Lookup(k) != nil }
	for rec := range view.All(store.Config) {
		// Readmit accepts an expired certificate while its node exists. So a node that was revoked
		// by force keeps its revocation.
		name, ok := NodeOf(rec.Key)
		if !ok || slices.ContainsFunc(nodeObjects(name), isStored) {
			continue
		}
		// Never delete a damaged record. It may revoke certificates, and these would become valid
		// again.
		r, err := parseNode(rec)
		t := store.Txn{If: append(nodeIsAbsent(name), store.Cond{Key: rec.Key, Revision: rec.Revision})}
		switch {
		case err == nil && r.isRevocation() && !now.Before(r.Expires):
			t.Then = []store.Write{{Key: rec.Key}}
		case err == nil && r.Ephemeral && now.Sub(r.joinTime()) >= connectTimeout:
			t.Then = []store.Write{r.revocation(now).write(name)}
		default:
			continue
		}
		if _, err := a.store.Commit(ctx, t); err != nil && !errors.Is(err, store.ErrConflict) {
			return fmt.Errorf("%s: %w", rec.Key, err)
		}
	}
	return nil
}
