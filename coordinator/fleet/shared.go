package fleet

import (
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/store"
)

// idleTimeout is how long after its last use a shared sight is kept: what scrapes metrics each minute does not have it made anew.
const idleTimeout = 2 * time.Minute

// SharedIndex is one Sight for all who look now and then, from any goroutine. Whoever looks brings it up to date. When nobody has
// looked for a while it is forgotten, for it is large, and made anew for the next.
type SharedIndex struct {
	cache *store.Cache

	mu        sync.Mutex
	index     *Index
	idleTimer *time.Timer
}

// NewSharedIndex makes the sight of a cache.
func NewSharedIndex(cache *store.Cache) *SharedIndex { return &SharedIndex{cache: cache} }

// Read calls f with the fleet as it is now, one caller at a time. What f keeps of it must be copied; what the store holds, which
// copies refer to, changes no more. Another sight than the last one has begun anew, with all that it saw touched.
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
