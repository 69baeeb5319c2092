package api

import (
	"sync"
	"sync/atomic"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// quota keeps concurrent writes from exceeding a limit together. A limit counts only what is
// stored, and one "muster apply" has hundreds of writes on their way.
type quota struct {
	// mu lets one write at a time compare its need with the room that is left.
	mu sync.Mutex
	// pending is the sum of the needs of the unfinished writes.
	pending    atomic.Int64
	unfinished sync.WaitGroup
}

// withQuota sets resource.reserve. room returns how much an object adds to the limited count, and
// how much is left. resource.warn must refuse an object that does not fit.
func (r *resource) withQuota(q *quota, room func(spec.Object) (need, left int)) *resource {
	r.reserve = func(object spec.Object) (done func(error), err error) {
		q.mu.Lock()
		defer q.mu.Unlock()
		pending := int(q.pending.Load())
		need, left := room(object)
		need = max(0, need)
		// An unfinished write may fail, or be counted as stored already. So near the limit, the
		// decision waits for these writes.
		if need > 0 && pending+need > left {
			q.unfinished.Wait()
			if _, wrong := validation.SplitWarnings(r.warn(object)); len(wrong) > 0 {
				return nil, &InvalidError{Object: r.kind.Singular() + "/" + object.ObjectMeta().Name, Fields: wrong}
			}
		}
		q.pending.Add(int64(need))
		q.unfinished.Add(1)
		return func(error) {
			q.pending.Add(-int64(need))
			q.unfinished.Done()
		}, nil
	}
	return r
}
