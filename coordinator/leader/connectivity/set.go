package connectivity

import (
	"iter"
	"math/rand/v2"
)

// set is a set from which random items can be drawn. Each operation takes constant time per item.
// The zero value is empty.
type set[T comparable] struct {
	items []T
	index map[T]int
}

func (s *set[T]) len() int { return len(s.items) }

func (s *set[T]) has(item T) bool {
	_, ok := s.index[item]
	return ok
}

func (s *set[T]) add(item T) {
	if s.has(item) {
		return
	}
	if s.index == nil {
		s.index = map[T]int{}
	}
	s.index[item] = len(s.items)
	s.items = append(s.items, item)
}

func (s *set[T]) remove(item T) {
	i, ok := s.index[item]
	if !ok {
		return
	}
	last := len(s.items) - 1
	s.swap(i, last)
	s.items = s.items[:last]
	delete(s.index, item)
}

// put adds or removes an item.
func (s *set[T]) put(item T, belongs bool) {
	if belongs {
		s.add(item)
	} else {
		s.remove(item)
	}
}

func (s *set[T]) swap(i, j int) {
	s.items[i], s.items[j] = s.items[j], s.items[i]
	s.index[s.items[i]] = i
	s.index[s.items[j]] = j
}

// draw yields up to limit different items in random order. The caller must not use the set until
// the loop has ended.
func (s *set[T]) draw(random *rand.Rand, limit int) iter.Seq[T] {
	return func(yield func(T) bool) {
		for i := range min(limit, len(s.items)) {
			s.swap(i, i+random.IntN(len(s.items)-i))
			if !yield(s.items[i]) {
				return
			}
		}
	}
}
