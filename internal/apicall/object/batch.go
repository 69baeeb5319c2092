package object

import (
	"sync"
	"sync/atomic"
)

// MaxConcurrentWrites limits the number of objects that are written in parallel. The limit is high
// because the store commits parallel writes with a single disk sync.
const MaxConcurrentWrites = 256

// InOrder calls do(i) concurrently for each i from 0 to n-1, with the given limit on concurrent
// calls. It calls take(i, result) for each result, in ascending order of i. If take returns false,
// no further calls start. InOrder returns after all started calls have finished.
func InOrder[T any](n, limit int, do func(int) T, take func(int, T) bool) {
	results := make([]chan T, n)
	for i := range results {
		results[i] = make(chan T, 1)
	}
	var next atomic.Int64
	var working sync.WaitGroup
	defer working.Wait()
	// When InOrder returns early, move the counter to the end, so that the workers start no further
	// calls.
	defer next.Store(int64(n))
	for range min(n, limit) {
		working.Go(func() {
			for i := next.Add(1) - 1; i < int64(n); i = next.Add(1) - 1 {
				results[i] <- do(int(i))
			}
		})
	}
	for i := range results {
		if !take(i, <-results[i]) {
			return
		}
	}
}
