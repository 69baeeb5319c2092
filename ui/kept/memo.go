package kept

import (
	"slices"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
)

// Memo keeps results for as long as their inputs stay the same. It is safe for concurrent use.
type Memo struct{ results *lru.Cache[any, result] }

type result struct {
	value   any
	inputs  []any
	lastUse time.Time
}

// NewMemo returns a Memo that keeps at most size results, but at least one.
func NewMemo(size int) *Memo {
	results, _ := lru.New[any, result](max(1, size)) // fails only for a size below 1
	return &Memo{results}
}

// Result returns the result of compute, which the caller must not modify. It calls compute only if
// the last call with this id had other inputs. The id and the inputs must be comparable, and must
// together determine the result.
func Result[T any](m *Memo, id any, inputs []any, compute func() T) T {
	r, found := m.results.Get(id)
	if !found || !slices.Equal(r.inputs, inputs) {
		r = result{value: compute(), inputs: inputs}
	}
	r.lastUse = time.Now()
	m.results.Add(id, r)
	return r.value.(T)
}

// List returns an input that stands for a whole list. The list must never be modified.
func List[T any](list []T) any {
	if len(list) == 0 {
		return nil
	}
	return [2]*T{&list[0], &list[len(list)-1]}
}

// DropUnused drops the results that were not used for the given time. They would keep their old
// inputs in memory.
func (m *Memo) DropUnused(age time.Duration) {
	for {
		id, r, found := m.results.GetOldest()
		if !found || time.Since(r.lastUse) < age {
			return
		}
		m.results.Remove(id)
	}
}
