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
	"github.com/musterhq/muster/internal/spec"
)

func frameKey(index int) store.Key {
	return store.Key{Family: store.CheckSeries, Name: strconv.Itoa(index)}
}

// loadFrames gives the table its series. Frames have their own writer, so that a refused one never holds back a verdict.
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

// writeFrames stores the frames until ctx ends, and then the unfinished one.
func (c *Checks) writeFrames(ctx context.Context) {
	writing, stop := context.WithCancel(context.WithoutCancel(ctx))
	context.AfterFunc(ctx, func() {
		defer stop()
		c.Do(func(table *verdict.Table, now time.Time) { table.Series.Flush(now) })
	})
	c.frames.Run(writing)
}

// HistoryStatus returns the number of targets beyond the limit of series, and a warning if frames are not being stored.
func (c *Checks) HistoryStatus() (without int32, warnings []string) {
	c.Do(func(table *verdict.Table, _ time.Time) { without = int32(max(0, table.Len()-c.deps.History.Targets)) })
	if c.skipping.Load() {
		warnings = append(warnings, "the latency of checks is not stored, because the store is more than 80% full or its disk is full")
	}
	return without, warnings
}
