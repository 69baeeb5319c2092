// Package ordered keeps the items of a list in order, so that a reader can continue after any key.
// A reader scans a snapshot, and so needs the owner's lock only to begin.
package ordered

import (
	"iter"
	"strings"
	"sync"

	"github.com/google/btree"
)

const (
	// Separator ends each part of a key. It sorts before all characters that a part can have.
	Separator = "\x00"
	// degree keeps the nodes of the tree small, because the first write after a scan copies a few.
	degree = 16
	// maxBatch limits the items that a reader handles while it holds a lock. That takes about a
	// millisecond at most.
	minBatch, maxBatch = 4, 128
	// A reader stops when its page is full, and so wastes the rest of a batch. So a batch has one
	// item for each batchDivisor items before it.
	batchDivisor = 8
)

// Key joins the parts into one key. Keys sort by their first part, then by their second part, and
// so on.
func Key(parts ...string) string { return strings.Join(parts, Separator) + Separator }

// Prefix returns the beginning of all keys with these first parts. An empty part stands for any
// value, so Prefix ignores it and all later parts.
func Prefix(parts ...string) (prefix string) {
	for _, part := range parts {
		if part == "" {
			break
		}
		prefix += part + Separator
	}
	return prefix
}

// Range selects the keys that begin with Prefix and are greater than After. The zero value selects
// all keys.
type Range struct{ Prefix, After string }

type item[V any] struct {
	key   string
	value V
}

// Index is a map that is sorted by its keys, which must not be empty. The zero value is an empty
// Index. Calls of its methods must not overlap.
type Index[V any] struct{ tree *btree.BTreeG[item[V]] }

func (x *Index[V]) items() *btree.BTreeG[item[V]] {
	if x.tree == nil {
		x.tree = btree.NewG(degree, func(a, b item[V]) bool { return a.key < b.key })
	}
	return x.tree
}

// Get returns the value of a key, or the zero value.
func (x *Index[V]) Get(key string) V {
	found, _ := x.items().Get(item[V]{key: key})
	return found.value
}

// Set adds or replaces the value of a key.
func (x *Index[V]) Set(key string, value V) { x.items().ReplaceOrInsert(item[V]{key, value}) }

// Delete removes a key. It ignores an unknown one.
func (x *Index[V]) Delete(key string) { x.items().Delete(item[V]{key: key}) }

// Scan returns the keys and values that a range has now, in order. The call takes constant time.
// Later changes of the Index don't affect the result, so it may be read without a lock.
func (x *Index[V]) Scan(r Range) iter.Seq2[string, V] {
	snapshot := x.items().Clone()
	return func(yield func(string, V) bool) {
		snapshot.AscendGreaterOrEqual(item[V]{key: max(r.Prefix, r.After)}, func(next item[V]) bool {
			if next.key == r.After {
				return true
			}
			return strings.HasPrefix(next.key, r.Prefix) && yield(next.key, next.value)
		})
	}
}

// Values returns the values of all items.
func Values[V any](items iter.Seq2[string, V]) (values []V) {
	for _, value := range items {
		values = append(values, value)
	}
	return values
}

// Where returns the items that match.
func Where[V any](items iter.Seq2[string, V], matches func(V) bool) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) {
		for key, value := range items {
			if matches(value) && !yield(key, value) {
				return
			}
		}
	}
}

// Read returns the result of read for each item, and skips those for which read reports false. It
// is for state that a lock guards: withLock must call its argument while it holds that lock. Read
// takes the lock for up to 128 items at a time, and never holds it while it gets or yields an item.
func Read[In, Out any](items iter.Seq2[string, In], withLock func(func()), read func(In) (Out, bool)) iter.Seq2[string, Out] {
	return func(yield func(string, Out) bool) {
		var results []item[Out]
		for batch := range batches(items) {
			results = results[:0]
			withLock(func() {
				for _, next := range batch {
					if result, ok := read(next.value); ok {
						results = append(results, item[Out]{next.key, result})
					}
				}
			})
			for _, result := range results {
				if !yield(result.key, result.value) {
					return
				}
			}
		}
	}
}

// With returns the argument withLock of Read for a plain lock.
func With(lock sync.Locker) func(func()) {
	return func(readBatch func()) {
		lock.Lock()
		defer lock.Unlock()
		readBatch()
	}
}

// batches yields minBatch to maxBatch items at a time. It reuses the slice.
func batches[V any](items iter.Seq2[string, V]) iter.Seq[[]item[V]] {
	return func(yield func([]item[V]) bool) {
		var batch []item[V]
		done := 0
		for key, value := range items {
			batch = append(batch, item[V]{key, value})
			if len(batch) < min(max(done/batchDivisor, minBatch), maxBatch) {
				continue
			}
			if !yield(batch) {
				return
			}
			done += len(batch)
			batch = batch[:0]
		}
		if len(batch) > 0 {
			yield(batch)
		}
	}
}
