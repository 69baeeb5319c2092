package facts

import (
	"context"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/wake"
)

// receiverWait is how long the alert about a restore waits for a first receiver. A restore without
// the key loses the receivers, and the user then sets them again.
const receiverWait = 24 * time.Hour

// reportRestore raises the alert about a restore, at most once in a term. Each new leader raises it
// again until a receiver has accepted it.
func (c *Collector) reportRestore(e *rules.Evaluation) {
	if !c.restored.Unreported {
		return
	}
	switch {
	case c.deps.Off:
		wake.Notify(c.restoreReported)
	case len(e.Route(nil)) > 0:
		rules.ReportRestore(e, c.restored.Time, c.restored.RestoreTime)
	case e.Now.Sub(c.restored.RestoreTime) > receiverWait:
		wake.Notify(c.restoreReported)
	default:
		return
	}
	c.restored.Unreported = false
}

// markRestoreReported waits until a restore needs no further alert, and stores that. It retries
// until ctx ends.
func (c *Collector) markRestoreReported(ctx context.Context) {
	wake.Wait(ctx, c.restoreReported)
	for ctx.Err() == nil {
		state, revision, _, err := restore.Load(c.deps.Cache.View())
		if err != nil || !state.Unreported {
			return
		}
		state.Unreported = false
		if _, err := c.deps.Store.Commit(ctx, store.Swap(restore.Key, revision, store.EncodeJSON(state))); err == nil {
			return
		}
		wake.Sleep(ctx, time.Second)
	}
}
