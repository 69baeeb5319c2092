package fleet

import (
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/store"
)

// idleTimeout is how long an unused SharedIndex keeps its data. It is long enough to keep the data
// between two typical metrics scrapes.
const idleTimeout = 2 * time.Minute

// SharedIndex is an Index for occasional readers. It is safe for concurrent use. Because the index
// is large, it is freed when it has been unused for idleTimeout. The next call of Read rebuilds it.
type SharedIndex struct {
	cache *store.Cache

	mu        sync.Mutex
	index     *Index
	idleTimer *time.Timer
}

// NewSharedIndex returns an index of the cache's contents.
func NewSharedIndex(cache *store.Cache) *SharedIndex { return &SharedIndex{cache: cache} }

// Read updates the index and passes it to the callback f, while holding a lock. The callback must
// copy any Pod or Node that it keeps. A shallow copy is enough, because stored records are
// immutable. If the index had to be rebuilt, the callback gets a new *Index.
func (s *SharedIndex) Read(f func(*Index)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.index == nil {
		s.index = &Index{}
	}
	if s.idleTimer != nil {
		s.idleTimer.Stop()
	}
	s.idleTimer = time.AfterFunc(idleTimeout, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.index = nil
	})
	s.index.Update(s.cache.View())
	clear(s.index.DirtyOwners)
	f(s.index)
}
