package fleet

import (
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/store"
)

// idleTimeout is how long an unused SharedIndex keeps its data. It exceeds the usual interval between metrics scrapes.
const idleTimeout = 2 * time.Minute

// SharedIndex is an Index for occasional readers. It is safe for concurrent use. The index is large, so it is freed after
// idleTimeout and rebuilt on the next Read.
type SharedIndex struct {
	cache *store.Cache

	mu        sync.Mutex
	index     *Index
	idleTimer *time.Timer
}

// NewSharedIndex returns an index of the cache's contents.
func NewSharedIndex(cache *store.Cache) *SharedIndex { return &SharedIndex{cache: cache} }

// Read updates the index and calls f with it under a lock. f must copy any Pod or Node that it keeps. A shallow copy is enough,
// because stored records are immutable. After a rebuild, f gets a different *Index in which all nodes are dirty.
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
