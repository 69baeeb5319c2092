package checks

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/musterhq/muster/coordinator/checks/series"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/backlog"
	"github.com/musterhq/muster/internal/model/spec"
)

// saveTimeout limits how long Save may take, because it delays the hand-over to the next leader.
const saveTimeout = time.Second

func frameKey(index int) store.Key {
	return store.Key{Family: store.CheckSeries, Name: strconv.Itoa(index)}
}

// loadFrames loads the stored latency history into the table. The history consists of frames, one
// for each interval. The frames have their own writer, because a nearly full store refuses frames
// before it refuses verdicts. With a shared writer, a refused frame would delay the write of a
// verdict.
func (c *Checks) loadFrames() {
	c.frames = backlog.New(backlog.Owner[int]{
		Mutex: &c.mu, Log: c.deps.Log.With("records", "latencies of checks"),
		Record: func(index int) (*store.Write, time.Duration) {
			write := &store.Write{Key: frameKey(index)}
			if frame := c.table.Series.Frame(index); frame != nil {
				write.Value = &spec.Blob{Data: frame}
			}
			return write, 0
		},
		Commit: func(ctx context.Context, txn store.Txn) (int64, error) {
			revision, err := c.deps.Store.Commit(ctx, txn)
			c.skipping.Store(errors.Is(err, store.ErrFull))
			if c.skipping.Load() {
				return 0, nil
			}
			return revision, err
		},
	})
	view := c.deps.Cache.View()
	c.table.Series = series.New(c.deps.History, func(index int) []byte {
		if blob, _, ok := store.Get[*spec.Blob](view, frameKey(index)); ok {
			return blob.Data
		}
		return nil
	}, c.frames.MarkLocked)
}

// Save stores what is only in memory: the changed records of targets, and the latencies of the
// current interval. Call it before this coordinator gives up the leadership, because the store
// refuses its writes afterwards. It takes at most saveTimeout.
func (c *Checks) Save(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	c.Do(func(table *verdict.Table, now time.Time) { table.Series.Flush(now) })
	c.frames.Flush(ctx)
	c.backlog.Flush(ctx)
}

// HistoryStatus returns the number of targets that have no latency history because of the limit
// Deps.History.Targets. It also returns a warning if the store has no room for the history.
func (c *Checks) HistoryStatus() (without int32, warnings []string) {
	c.Do(func(table *verdict.Table, _ time.Time) { without = int32(max(0, table.Len()-c.deps.History.Targets)) })
	if c.skipping.Load() {
		warnings = append(warnings, "the latency of checks is not stored, because the store is more than 80% full or its disk is full")
	}
	return without, warnings
}
