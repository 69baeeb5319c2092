package api

import (
	"context"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// quotaPause is the time between two tries of a write that waits for a quota.
	quotaPause = 20 * time.Millisecond
	// cancelledWriteTime is how long a cancelled write keeps its quota, because its commit goes on.
	cancelledWriteTime = 5 * time.Second
)

// quota keeps concurrent writes from exceeding a limit together. A limit counts only what is
// stored, and one "muster apply" has hundreds of writes on their way.
type quota struct {
	mu sync.Mutex
	// pending is the sum of the needs of the unfinished writes.
	pending int
}

// take adds the need of an object to the pending sum. An unfinished write may fail, or be counted
// as stored already. So near the limit, take reports false until no write is pending.
func (q *quota) take(r *resource, object spec.Object) (need int, taken bool, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	need, left := r.room(object)
	if need > 0 && q.pending+need > left {
		if q.pending > 0 {
			return 0, false, nil
		}
		if _, wrong := validation.SplitWarnings(r.warn(object)); len(wrong) > 0 {
			return 0, false, &InvalidError{Object: r.kind.Singular() + "/" + object.ObjectMeta().Name, Fields: wrong}
		}
	}
	q.pending += need
	return need, true, nil
}

// release undoes take. ctx is that of the write.
func (q *quota) release(ctx context.Context, need int) {
	subtract := func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.pending -= need
	}
	if ctx.Err() != nil {
		time.AfterFunc(cancelledWriteTime, subtract)
		return
	}
	subtract()
}

// await repeats take until it has a result, or until ctx ends.
func (q *quota) await(ctx context.Context, r *resource, object spec.Object) (need int, err error) {
	for {
		need, taken, err := q.take(r, object)
		if taken || err != nil {
			return need, err
		}
		if !wake.Sleep(ctx, quotaPause) {
			return 0, ctx.Err()
		}
	}
}
