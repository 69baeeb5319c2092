package ordered

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestAScanHasTheSortedRangeOfTheMomentOfItsCall(t *testing.T) {
	part := rapid.SampledFrom([]string{"", "a", "a-", "ab", "b"})
	key := rapid.Custom(func(t *rapid.T) string { return Key(rapid.SliceOfN(part, 3, 3).Draw(t, "parts")...) })
	rapid.Check(t, func(t *rapid.T) {
		var index Index[bool]
		model := map[string]bool{}
		change := func() {
			for _, added := range rapid.SliceOfN(key, 0, 100).Draw(t, "added") {
				index.Set(added, true)
				model[added] = true
			}
			for _, deleted := range rapid.SliceOf(key).Draw(t, "deleted") {
				index.Delete(deleted)
				delete(model, deleted)
			}
		}
		change()
		r := Range{Prefix: Prefix(part.Draw(t, "first"), part.Draw(t, "second")), After: key.Draw(t, "after")}
		want := slices.DeleteFunc(slices.Sorted(maps.Keys(model)), func(k string) bool { return k <= r.After || !strings.HasPrefix(k, r.Prefix) })
		scan := index.Scan(r)
		change()
		var got []string
		for k := range scan {
			got = append(got, k)
		}
		if !slices.Equal(got, want) {
			t.Fatalf("got %q, want %q", got, want)
		}
	})
}

func TestReadHoldsTheLockForOneBatchAndNeverForItsCaller(t *testing.T) {
	var index Index[int]
	for i := range 2000 {
		index.Set(fmt.Sprintf("%04d", i), i)
	}
	locked := false
	reads := 0
	withLock := func(f func()) {
		locked = true
		reads = 0
		f()
		locked = false
	}
	readRare := func(i int) (int, bool) {
		reads++
		if !locked || reads > maxBatch {
			t.Fatalf("read %d of a batch, locked: %v", reads, locked)
		}
		return i, i%666 == 0
	}
	var got []int
	for _, i := range Read(index.Scan(Range{}), withLock, readRare) {
		if locked {
			t.Fatal("the caller runs under the lock")
		}
		got = append(got, i)
	}
	if !slices.Equal(got, []int{0, 666, 1332, 1998}) {
		t.Errorf("got %v", got)
	}
}
