package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"
)

const (
	// A family's records are spread over pages of buckets: a change copies one page and one bucket.
	pages, buckets = 256, 64
	// maxHistory is how many changes the cache remembers for watches that resume.
	maxHistory = 1 << 15
	// minBackoff is the pause before a broken watch is begun again; it doubles up to maxBackoff.
	minBackoff, maxBackoff = 100 * time.Millisecond, 2 * time.Second
	// progressInterval is how long the view may be behind somebody who waits until the store is asked whether there is anything to come.
	progressInterval = 100 * time.Millisecond
)

// ErrSlow means that a subscriber did not keep up and was cut: resume after Subscription.Revision.
var ErrSlow = errors.New("subscriber too slow")

var hashSeed = maphash.MakeSeed()

// View is the whole store at one revision. It never changes; reading it needs no lock. The next view shares with it what
// has not changed: one change costs about 6 µs and 4 KiB, among 10,000 records of its family as among 150,000; of a batch, a
// family is copied (2 KiB) once, a page of it (2 KiB) at most once a change.
type View struct {
	revision int64
	// generation counts the views: what has the turn of the view that is being made is not shared yet.
	generation uint64
	families   map[Family]*family
}

type family struct {
	generation uint64
	size       int
	pages      [pages]*page
}

type page struct {
	generation uint64
	buckets    [buckets][]slot
}

// slot has a record with the hash of its name: who looks for one need not look into its neighbours.
type slot struct {
	hash   uint64
	record *Record
}

func (s *slot) is(hash uint64, k *Key) bool { return s.hash == hash && s.record.Key == *k }

var emptyView = &View{families: map[Family]*family{}}

// hash leaves the family out: the records of one pod are at the same place in each, so that who goes through one family and looks others up
// finds what it needs near what it has just read.
func hash(k *Key) uint64 { return maphash.Comparable(hashSeed, [2]string{k.Namespace, k.Name}) }

// locate is in the order of hashes.
func locate(hash uint64) (page, bucket int) {
	const each = 1 << 64 / (pages * buckets) // so many hashes share a bucket
	return int(hash / each / buckets), int(hash / each % buckets)
}

// newView is the view of what a store has.
func newView(recs []Record, revision int64) *View {
	of := map[Family][]*Record{}
	for i := range recs {
		k := &recs[i].Key
		of[k.Family] = append(of[k.Family], &recs[i])
	}
	v := &View{revision: revision, families: make(map[Family]*family, len(of))}
	var making sync.WaitGroup
	for name, recs := range of {
		f := &family{size: len(recs)}
		v.families[name] = f
		making.Go(func() { f.fill(recs) })
	}
	making.Wait()
	return v
}

// fill puts records into an empty family. Each is kept by itself, so that it goes once it is replaced, beside its neighbours.
func (f *family) fill(recs []*Record) {
	slots := make([]slot, len(recs))
	for i, r := range recs {
		slots[i] = slot{hash(&r.Key), r}
	}
	slices.SortFunc(slots, func(a, b slot) int { return cmp.Compare(a.hash, b.hash) })
	for len(slots) > 0 {
		i, b := locate(slots[0].hash)
		n := 1
		for n < len(slots) {
			if j, c := locate(slots[n].hash); j != i || c != b {
				break
			}
			n++
		}
		bucket := make([]slot, n)
		for at, s := range slots[:n] {
			own := *s.record
			bucket[at] = slot{s.hash, &own}
		}
		if f.pages[i] == nil {
			f.pages[i] = &page{}
		}
		f.pages[i].buckets[b], slots = bucket, slots[n:]
	}
}

// Revision is the revision that the view is of.
func (v *View) Revision() int64 { return v.revision }

// Lookup returns a record, nil when it is absent.
func (v *View) Lookup(k Key) *Record {
	f := v.families[k.Family]
	if f == nil {
		return nil
	}
	h := hash(&k)
	p, b := locate(h)
	if f.pages[p] == nil {
		return nil
	}
	bucket := f.pages[p].buckets[b]
	for i := range bucket {
		if bucket[i].is(h, &k) {
			return bucket[i].record
		}
	}
	return nil
}

// Len is the number of records of a family.
func (v *View) Len(f Family) int {
	if fam := v.families[f]; fam != nil {
		return fam.size
	}
	return 0
}

// All yields the records of a family, in no order.
func (v *View) All(f Family) iter.Seq[*Record] {
	return func(yield func(*Record) bool) {
		fam := v.families[f]
		if fam == nil {
			return
		}
		for _, p := range fam.pages {
			if p == nil {
				continue
			}
			for _, b := range p.buckets {
				for _, s := range b {
					if !yield(s.record) {
						return
					}
				}
			}
		}
	}
}

// Only returns a view of one family. Keeping it for Since does not keep the other families' records in memory.
func (v *View) Only(f Family) *View {
	return &View{revision: v.revision, families: map[Family]*family{f: v.families[f]}}
}

// Since yields the keys of a family whose records are others than in an earlier view, or are there in only one of the two, in
// no order. It looks at what has changed only: between a view and the next one that takes about a microsecond.
func (v *View) Since(earlier *View, f Family) iter.Seq[Key] {
	return func(yield func(Key) bool) {
		var none family
		was, is := earlier.families[f], v.families[f]
		if was == is {
			return
		}
		was, is = cmp.Or(was, &none), cmp.Or(is, &none)
		var empty page
		for i := range is.pages {
			if was.pages[i] == is.pages[i] {
				continue
			}
			before, after := cmp.Or(was.pages[i], &empty), cmp.Or(is.pages[i], &empty)
			for b := range after.buckets {
				if !diffBuckets(before.buckets[b], after.buckets[b], yield) {
					return
				}
			}
		}
	}
}

// diffBuckets yields the keys of the records that are in one of two buckets only; false when no more are wanted.
func diffBuckets(before, after []slot, yield func(Key) bool) bool {
	if len(before) == len(after) && unsafe.SliceData(before) == unsafe.SliceData(after) {
		return true
	}
	for _, s := range after {
		if !slices.Contains(before, s) && !yield(s.record.Key) {
			return false
		}
	}
	for _, s := range before {
		gone := !slices.ContainsFunc(after, func(x slot) bool { return x.is(s.hash, &s.record.Key) })
		if gone && !yield(s.record.Key) {
			return false
		}
	}
	return true
}

// ByNamespace yields the records of a family in one namespace, in no order. It looks at the whole family.
func (v *View) ByNamespace(f Family, namespace string) iter.Seq[*Record] {
	return func(yield func(*Record) bool) {
		for r := range v.All(f) {
			if r.Key.Namespace == namespace && !yield(r) {
				return
			}
		}
	}
}

// AllOf yields the values of a family whose type is T, in no order.
func AllOf[T any](v *View, f Family) iter.Seq[T] {
	return func(yield func(T) bool) {
		for r := range v.All(f) {
			if value, ok := r.Value.(T); ok && !yield(value) {
				return
			}
		}
	}
}

// Get returns the value and revision of a record; ok is false when it is absent.
func Get[T any](v *View, k Key) (value T, revision int64, ok bool) {
	r := v.Lookup(k)
	if r == nil {
		return value, 0, false
	}
	value, ok = r.Value.(T)
	return value, r.Revision, ok
}

// with returns the view after changes; it copies only what they touch.
func (v *View) with(c Changes) *View {
	next := &View{revision: max(v.revision, c.Revision), generation: v.generation + 1, families: maps.Clone(v.families)}
	for i := range c.Changes {
		next.put(c.Changes[i].Key, c.Changes[i].Record)
	}
	return next
}

// put replaces a record, or removes it when r is nil, in a view that is being made.
func (v *View) put(k Key, r *Record) {
	f := v.families[k.Family]
	if f == nil {
		f = &family{generation: v.generation}
		v.families[k.Family] = f
	} else if f.generation != v.generation {
		own := *f
		f = &own
		f.generation, v.families[k.Family] = v.generation, f
	}
	h := hash(&k)
	i, b := locate(h)
	p := f.pages[i]
	if p == nil {
		p = &page{generation: v.generation}
		f.pages[i] = p
	} else if p.generation != v.generation {
		own := *p
		p = &own
		p.generation, f.pages[i] = v.generation, p
	}
	old := p.buckets[b]
	bucket := make([]slot, 0, len(old)+1)
	for _, was := range old {
		if !was.is(h, &k) {
			bucket = append(bucket, was)
		}
	}
	if r != nil {
		bucket = append(bucket, slot{h, r})
	}
	f.size += len(bucket) - len(old)
	p.buckets[b] = bucket
}

// Cache is a copy of everything in a store, fed by one watch, that all readers are served from.
type Cache struct {
	store Store
	log   *slog.Logger
	view  atomic.Pointer[View] // replaced by Run only, under mu
	ready chan struct{}

	mu         sync.Mutex
	changed    chan struct{} // closed and replaced when the view has moved
	reached    int64         // the view has everything up to this revision, though its own may be lower
	requesting bool          // whether the store is being asked how far it is
	subs       map[*Subscription]struct{}
	ring       []Changes // the last batches, oldest first
	size       int       // how many changes they have
	from       int64     // the ring has every change after this revision
}

// NewCache returns an empty cache of s; it fills in Run.
func NewCache(s Store, log *slog.Logger) *Cache {
	c := &Cache{store: s, log: log, changed: make(chan struct{}), subs: map[*Subscription]struct{}{}, ready: make(chan struct{})}
	c.view.Store(emptyView)
	return c
}

// Ready is closed once the cache has been filled for the first time.
func (c *Cache) Ready() <-chan struct{} { return c.ready }

// View is the newest view. It never blocks.
func (c *Cache) View() *View { return c.view.Load() }

// Run keeps the copy until ctx ends. A broken watch is begun again where it broke; a compacted one by a new list. What is
// read meanwhile is the last view. Run must be called once; it fails when the store is closed or damaged.
func (c *Cache) Run(ctx context.Context) error {
	list, pause, broken := true, minBackoff, false
	for {
		var err error
		begun, before := time.Now(), c.View().Revision()
		if list {
			err = c.list(ctx)
			list = err != nil
		}
		if err == nil {
			if broken {
				c.log.Debug("watch of the store begun again", "revision", c.View().Revision())
			}
			err = c.follow(ctx)
		}
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, ErrClosed), errors.Is(err, ErrDamaged):
			return err
		case errors.Is(err, ErrCompacted):
			list = true
		}
		if c.View().Revision() > before || time.Since(begun) > maxBackoff {
			pause, broken = minBackoff, false // it had been well again
		}
		if !broken {
			broken = true
			c.log.Warn("watch of the store broken", "revision", c.View().Revision(), "err", err)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
			pause = min(2*pause, maxBackoff)
		}
	}
}

// follow applies changes until the watch breaks.
func (c *Cache) follow(ctx context.Context) error {
	w := c.store.Watch(ctx, c.View().Revision())
	for changes := range w.C() {
		if len(changes.Changes) > 0 {
			c.apply(changes)
			continue
		}
		c.mu.Lock()
		c.reached = max(c.reached, changes.Revision) // no news, and so no other view
		c.mu.Unlock()
	}
	return w.Err()
}

// list turns what the store has into the changes that lead to it, so that subscribers need not know of it.
func (c *Cache) list(ctx context.Context) error {
	recs, revision, err := c.store.List(ctx)
	if err != nil {
		return fmt.Errorf("list: %w", err)
	}
	old := c.View()
	if old == emptyView {
		c.fill(newView(recs, revision))
		return nil
	}
	changes := Changes{Revision: revision, Changes: deletions(old, recs, revision)}
	for i := range recs {
		if was := old.Lookup(recs[i].Key); was == nil || was.Revision != recs[i].Revision {
			r := recs[i]
			changes.Changes = append(changes.Changes, Change{Key: r.Key, Record: &r, Revision: r.Revision})
		}
	}
	slices.SortFunc(changes.Changes, func(a, b Change) int { return cmp.Compare(a.Revision, b.Revision) })
	c.apply(changes)
	return nil
}

// fill begins with the view of what was there first. Who subscribed before is cut: there were no changes that lead to it.
func (c *Cache) fill(v *View) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.publishLocked(v)
	c.from = v.revision // nobody can have seen anything older
	for s := range c.subs {
		s.dropLocked()
	}
	close(c.ready)
}

// deletions are the deletes of what an old view has and a list of a revision has not.
func deletions(old *View, recs []Record, revision int64) (gone []Change) {
	now := make(map[Key]bool, len(recs))
	for i := range recs {
		now[recs[i].Key] = true
	}
	for f := range old.families {
		for r := range old.All(f) {
			if !now[r.Key] {
				gone = append(gone, Change{Key: r.Key, Revision: revision})
			}
		}
	}
	return gone
}

// publishLocked makes v the view, and tells those who wait for another.
func (c *Cache) publishLocked(v *View) {
	c.view.Store(v)
	close(c.changed)
	c.changed = make(chan struct{})
}

func (c *Cache) apply(changes Changes) {
	next := c.View().with(changes)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.publishLocked(next)
	if len(changes.Changes) > 0 {
		c.ring, c.size = append(c.ring, changes), c.size+len(changes.Changes)
	}
	for c.size > maxHistory {
		c.from, c.size = c.ring[0].Revision, c.size-len(c.ring[0].Changes)
		c.ring[0] = Changes{}
		c.ring = c.ring[1:]
	}
	for s := range c.subs {
		s.deliverLocked(changes)
	}
}

// Wait blocks until the view has everything up to revision. Its own revision stays lower where others have written to the backend
// since.
func (c *Cache) Wait(ctx context.Context, revision int64) error {
	for {
		c.mu.Lock()
		changed, reached := c.changed, c.reached
		c.mu.Unlock()
		if max(reached, c.View().Revision()) >= revision {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		case <-time.After(progressInterval):
			c.requestProgress(ctx)
		}
	}
}

// requestProgress asks the store, once for all who wait; none of them waits for that.
func (c *Cache) requestProgress(ctx context.Context) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.requesting {
		return
	}
	c.requesting = true
	go func() { // ends with ctx, or by the store's own bound
		if err := c.store.Progress(ctx); err != nil && ctx.Err() == nil {
			c.log.Debug("watch of the store", "err", err)
		}
		c.mu.Lock()
		c.requesting = false
		c.mu.Unlock()
	}()
}

// Changed returns a channel that is closed when the view moves on from what it is now.
func (c *Cache) Changed() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.changed
}

// Subscription delivers every change after the view that it came with. Its buffer is bounded: one that does not keep up
// is cut, and can be resumed after Revision for as long as the cache remembers the changes since.
type Subscription struct {
	cache    *Cache
	c        chan Changes
	interest Interest
	// Under cache.mu.
	seen    int64
	dropped bool
}

// Subscribe returns the newest view and a subscription to every change after it. One that is more than buffer batches
// behind is cut.
func (c *Cache) Subscribe(buffer int) (*View, *Subscription) {
	return c.SubscribeTo(Interest{}, buffer)
}

// Interest is which changes somebody wants: the zero value, all.
type Interest struct {
	// Families are those of the records; empty: all.
	Families []Family
	// Namespace leaves out the records of other namespaces, but not those that have none; empty: all.
	Namespace string
}

func (i *Interest) matches(k *Key) bool {
	return (len(i.Families) == 0 || slices.Contains(i.Families, k.Family)) && (i.Namespace == "" || k.Namespace == "" || k.Namespace == i.Namespace)
}

// SubscribeTo is Subscribe for someone who wants some changes only: batches without any are not delivered, and do not count
// against the buffer.
func (c *Cache) SubscribeTo(i Interest, buffer int) (*View, *Subscription) {
	c.mu.Lock()
	defer c.mu.Unlock()
	v := c.View()
	return v, c.subscribeLocked(i, v.revision, buffer)
}

func (c *Cache) subscribeLocked(i Interest, after int64, buffer int) *Subscription {
	s := &Subscription{cache: c, c: make(chan Changes, buffer), interest: i, seen: after}
	c.subs[s] = struct{}{}
	return s
}

// SubscribeAfter is SubscribeTo for someone who has seen everything up to a revision. ErrCompacted when the changes since
// then are no longer remembered: list again.
func (c *Cache) SubscribeAfter(i Interest, revision int64, buffer int) (*Subscription, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if revision < c.from {
		return nil, fmt.Errorf("changes after revision %d: %w: the oldest known is %d", revision, ErrCompacted, c.from)
	}
	first, _ := slices.BinarySearchFunc(c.ring, revision+1, func(b Changes, r int64) int { return cmp.Compare(b.Revision, r) })
	missed := c.ring[first:]
	s := c.subscribeLocked(i, revision, buffer+len(missed))
	for _, batch := range missed {
		s.deliverLocked(batch)
	}
	return s, nil
}

// filter are the changes that the subscriber wants.
func (s *Subscription) filter(all []Change) []Change {
	unwanted := func(c Change) bool { return !s.interest.matches(&c.Key) }
	first := slices.IndexFunc(all, unwanted)
	if first < 0 {
		return all
	}
	var some []Change // others have all of them, too
	for i := range all {
		if i < first || s.interest.matches(&all[i].Key) {
			some = append(some, all[i])
		}
	}
	return some
}

// deliverLocked runs with cache.mu held.
func (s *Subscription) deliverLocked(c Changes) {
	if c.Revision <= s.seen {
		return
	}
	i, _ := slices.BinarySearchFunc(c.Changes, s.seen+1, func(x Change, r int64) int { return cmp.Compare(x.Revision, r) })
	c.Changes = c.Changes[i:]
	if c.Changes = s.filter(c.Changes); len(c.Changes) == 0 {
		s.seen = c.Revision
		return
	}
	select {
	case s.c <- c:
		s.seen = c.Revision
	default:
		s.dropLocked()
	}
}

// dropLocked cuts the subscription, with cache.mu held.
func (s *Subscription) dropLocked() {
	s.dropped = true
	delete(s.cache.subs, s)
	close(s.c)
}

// C yields the changes until ctx ends or the subscription is cut; a cut one still yields what it had buffered.
func (s *Subscription) C(ctx context.Context) iter.Seq[Changes] {
	return func(yield func(Changes) bool) {
		for {
			select {
			case <-ctx.Done():
				return
			case c, ok := <-s.c:
				if !ok || !yield(c) {
					return
				}
			}
		}
	}
}

// Revision is that of the newest changes which were buffered for C: once C has ended, those to resume after.
func (s *Subscription) Revision() int64 {
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	return s.seen
}

// Err is ErrSlow once the subscription was cut.
func (s *Subscription) Err() error {
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	if s.dropped {
		return fmt.Errorf("%w: resume after revision %d", ErrSlow, s.seen)
	}
	return nil
}

// Close ends the subscription.
func (s *Subscription) Close() {
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	delete(s.cache.subs, s)
}
