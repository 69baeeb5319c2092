package deadline

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

func TestQueueFindsTheSameKeysAsAScan(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 0))
	var queue Queue[int]
	var deadlines [50]time.Time
	for second := range int64(2000) {
		now := time.Unix(second, 0)
		key := random.IntN(len(deadlines))
		deadlines[key] = time.Unix(second-5+random.Int64N(60), 0)
		if random.IntN(5) == 0 {
			deadlines[key] = time.Time{}
		}
		queue.Set(key, deadlines[key])
		due := queue.TakeDue(now)
		for key, deadline := range deadlines {
			isDue := !deadline.IsZero() && !deadline.After(now)
			if isDue {
				deadlines[key] = time.Time{}
			}
			if slices.Contains(due, key) != isDue || !queue.Get(key).Equal(deadlines[key]) {
				t.Fatalf("at %v, the keys %v are due, and %d has %v after it was set to %v", now, due, key, queue.Get(key), deadline)
			}
		}
	}
}
