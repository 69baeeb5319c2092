// Package kept lets the page reuse its work for what has not changed. An [Index] and a [Table] are
// never modified: a change gives a new one, which shares the other values with the old one. So a
// pointer identifies their content, and a [Memo] can keep what was computed from them.
package kept

import (
	"iter"
	"slices"
	"strings"

	"github.com/google/btree"
)

// treeDegree is small, because each change copies one node of each level of a tree.
const treeDegree = 16

// Index has values by key. It is safe for concurrent use, but calls of With must not overlap.
type Index[T any] struct{ tree *btree.BTreeG[entry[T]] }

type entry[T any] struct {
	key   string
	value *T
}

// NewIndex returns an empty Index.
func NewIndex[T any]() *Index[T] {
	return &Index[T]{btree.NewG(treeDegree, func(a, b entry[T]) bool { return a.key < b.key })}
}

// Get returns the value of a key, or nil.
func (x *Index[T]) Get(key string) *T {
	e, _ := x.tree.Get(entry[T]{key: key})
	return e.value
}

// Values returns the values whose keys begin with prefix, in the order of their keys.
func (x *Index[T]) Values(prefix string) iter.Seq[*T] {
	return func(yield func(*T) bool) {
		x.tree.AscendGreaterOrEqual(entry[T]{key: prefix}, func(e entry[T]) bool {
			return strings.HasPrefix(e.key, prefix) && yield(e.value)
		})
	}
}

// With returns the index after some changes, or x if there are none. A nil value removes its key.
func (x *Index[T]) With(changes map[string]*T) *Index[T] {
	if len(changes) == 0 {
		return x
	}
	tree := x.tree.Clone()
	for key, value := range changes {
		if value == nil {
			tree.Delete(entry[T]{key: key})
		} else {
			tree.ReplaceOrInsert(entry[T]{key, value})
		}
	}
	return &Index[T]{tree}
}

// Table is an Index that also has its values in a sorted list.
type Table[T any] struct {
	*Index[T]
	// Sorted must not be modified.
	Sorted  []*T
	compare func(a, b *T) int
}

// NewTable returns an empty Table. compare must not return 0 for values with different keys.
func NewTable[T any](compare func(a, b *T) int) *Table[T] {
	return &Table[T]{Index: NewIndex[T](), compare: compare}
}

// With is like [Index.With]. It sorts only the changed values, and copies the pointers to the
// others.
func (t *Table[T]) With(changes map[string]*T) *Table[T] {
	if len(changes) == 0 {
		return t
	}
	sorted := slices.Clone(t.Sorted)
	var moved []*T
	for key, value := range changes {
		if old := t.Get(key); old != nil {
			i, _ := slices.BinarySearchFunc(t.Sorted, old, t.compare)
			if value != nil && t.compare(old, value) == 0 {
				sorted[i] = value
				continue
			}
			sorted[i] = nil
		}
		if value != nil {
			moved = append(moved, value)
		}
	}
	sorted = slices.DeleteFunc(sorted, func(value *T) bool { return value == nil })
	return &Table[T]{t.Index.With(changes), t.merge(sorted, moved), t.compare}
}

// merge returns a sorted list with the added values in their places.
func (t *Table[T]) merge(sorted, added []*T) []*T {
	slices.SortFunc(added, t.compare)
	all := make([]*T, 0, len(sorted)+len(added))
	for _, value := range added {
		i, _ := slices.BinarySearchFunc(sorted, value, t.compare)
		all = append(all, sorted[:i]...)
		all = append(all, value)
		sorted = sorted[i:]
	}
	return append(all, sorted...)
}
