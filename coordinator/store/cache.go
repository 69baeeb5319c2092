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
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// The records of each family are kept in a copy-on-write hash table. The table consists of
	// pages, and each page consists of buckets. A change copies only one page and one bucket.
	pages, buckets = 256, 64
	// maxHistory is the number of changes kept for resuming subscriptions. Only their keys are
	// kept, which takes about 5 MiB.
	maxHistory = 1 << 15
	// maxUnreadBytes limits the total size of the changes that a subscriber has not read. The limit
	// also applies to a subscriber that gets only keys, because that subscriber may keep the old
	// objects in memory until it reads their changes. changeBytes is added to Change.Size for each
	// change, to allow for a long key.
	maxUnreadBytes, changeBytes = 64 << 20, 512
	// The delay before restarting a failed watch doubles from minBackoff to maxBackoff.
	minBackoff, maxBackoff = 100 * time.Millisecond, 2 * time.Second
	// progressInterval is how long Wait blocks before it requests a progress notification from the
	// store.
	progressInterval = 100 * time.Millisecond
)

// ErrSlow means that a subscription was dropped because its buffer was full. To resume, pass
// Subscription.Revision to SubscribeAfter.
var ErrSlow = errors.New("subscriber too slow")

var hashSeed = maphash.MakeSeed()

// View is an immutable snapshot of the whole store at one revision. It can be read without locks.
// Consecutive views share their unchanged data. One change costs about 6 µs and 4 KiB, whether the
// store has 10,000 records or 150,000.
type View struct {
	revision int64
	// generation is the view's sequence number, used for copy-on-write. Each part of the hash
	// tables stores the generation of the view that created it. While a view is being built, it may
	// modify only the parts that it created. It must copy older parts first, because other views
	// share them.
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

// slot is one entry of a bucket. It includes the key's hash, so that a lookup can skip other
// records without reading them.
type slot struct {
	hash   uint64
	record *Record
}

func (s *slot) is(hash uint64, k *Key) bool { return s.hash == hash && s.record.Key == *k }

var emptyView = &View{families: map[Family]*family{}}

// hash returns the hash of a key's namespace and name, without k.Family. So a pod and its binding
// have the same position in their hash tables. This improves CPU cache locality when a loop over
// all pods looks up their bindings.
func hash(k *Key) uint64 { return maphash.Comparable(hashSeed, [2]string{k.Namespace, k.Name}) }

// locate returns the position of a hash in the hash table. A larger hash never gets an earlier
// position. The method family.fill relies on this order.
func locate(hash uint64) (page, bucket int) {
	const each = 1 << 64 / (pages * buckets) // hashes per bucket
	return int(hash / each / buckets), int(hash / each % buckets)
}

// newView builds a view from a full list of records.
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

// fill inserts records into an empty family. It allocates each record separately, so that a
// replaced record can be garbage collected.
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
			bucket[at] = slot{s.hash, new(*s.record)}
		}
		if f.pages[i] == nil {
			f.pages[i] = &page{}
		}
		f.pages[i].buckets[b] = bucket
		slots = slots[n:]
	}
}

// Revision returns the store revision of the view.
func (v *View) Revision() int64 { return v.revision }

// Lookup returns the record with key k, or nil.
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

// Len returns the number of records in a family, such as Pods.
func (v *View) Len(f Family) int {
	if fam := v.families[f]; fam != nil {
		return fam.size
	}
	return 0
}

// All yields the records of a family in unspecified order.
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

// Only returns a view that contains just the keys of these families. Use it to save memory when you
// keep an old view for a later call of [View.Since].
func (v *View) Only(families ...Family) *View {
	only := &View{revision: v.revision, families: map[Family]*family{}}
	for _, f := range families {
		only.families[f] = v.families[f]
	}
	return only
}

// SameExcept reports whether all writes since an earlier view went to the given family.
func (v *View) SameExcept(earlier *View, except Family) bool {
	for f, records := range v.families {
		if f != except && records != earlier.families[f] {
			return false
		}
	}
	return len(v.families) == len(earlier.families)
}

// SameIn reports whether no write since an earlier view went to the given family.
func (v *View) SameIn(earlier *View, f Family) bool { return v.families[f] == earlier.families[f] }

// Since yields the keys of [Family] f that were added, changed or deleted since an earlier view.
// The order is unspecified.
// Comparing consecutive views takes about a microsecond, because the data that they share is
// skipped.
func (v *View) Since(earlier *View, f Family) iter.Seq[Key] {
	return func(yield func(Key) bool) {
		var none family
		was, is := earlier.families[f], v.families[f]
		if was == is {
			return
		}
		was = cmp.Or(was, &none)
		is = cmp.Or(is, &none)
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

// diffBuckets yields the keys that differ between two buckets. It stops and returns false if the
// callback returns false.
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

// ByNamespace yields the records of a family in one namespace, in unspecified order. It scans the
// whole family.
func (v *View) ByNamespace(f Family, namespace string) iter.Seq[*Record] {
	return func(yield func(*Record) bool) {
		for r := range v.All(f) {
			if r.Key.Namespace == namespace && !yield(r) {
				return
			}
		}
	}
}

// AllOf yields the values of type T in a family, in unspecified order.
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

// NodeInfo returns what a node's agent has registered, and reports whether that record exists.
func (v *View) NodeInfo(node string) (*spec.NodeInfo, bool) {
	info, _, ok := Get[*spec.NodeInfo](v, Key{Family: NodeInfo, Name: node})
	return info, ok
}

// NodeStatus returns the leader's verdict on a node, and reports whether that record exists.
func (v *View) NodeStatus(node string) (*spec.NodeStatus, bool) {
	status, _, ok := Get[*spec.NodeStatus](v, Key{Family: NodeStatus, Name: node})
	return status, ok
}

// with returns a new view with the changes applied.
func (v *View) with(c Changes) *View {
	next := &View{revision: max(v.revision, c.Revision), generation: v.generation + 1, families: maps.Clone(v.families)}
	for i := range c.Changes {
		next.put(c.Changes[i].Key, c.Changes[i].Record)
	}
	return next
}

// put replaces a record, or removes it if r is nil. The view must not be published yet.
func (v *View) put(k Key, r *Record) {
	f := v.families[k.Family]
	if f == nil {
		f = &family{generation: v.generation}
		v.families[k.Family] = f
	} else if f.generation != v.generation {
		f = new(*f)
		f.generation = v.generation
		v.families[k.Family] = f
	}
	h := hash(&k)
	i, b := locate(h)
	p := f.pages[i]
	if p == nil {
		p = &page{generation: v.generation}
		f.pages[i] = p
	} else if p.generation != v.generation {
		p = new(*p)
		p.generation = v.generation
		f.pages[i] = p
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

// Cache is an in-memory copy of the whole store, updated by a single watch. It is safe for
// concurrent use.
type Cache struct {
	store Store
	log   *slog.Logger
	view  atomic.Pointer[View] // replaced by Run only, under mu
	ready chan struct{}

	mu         sync.Mutex
	changed    chan struct{}           // closed and replaced with each new view
	reached    int64                   // the store has confirmed that c.view is up to date until this revision
	requesting bool                    // true while a call of store.Progress is running
	waiters    map[chan struct{}]int64 // the calls of Wait, with their revisions
	subs       map[*Subscription]struct{}
	ring       []Changes // the latest batches of changes without their records, oldest first
	size       int       // number of changes in ring
	from       int64     // c.ring contains every change after this revision
}

// NewCache returns an empty cache of the store s. Call Run to fill it.
func NewCache(s Store, log *slog.Logger) *Cache {
	c := &Cache{store: s, log: log, changed: make(chan struct{}), subs: map[*Subscription]struct{}{}, ready: make(chan struct{})}
	c.waiters = map[chan struct{}]int64{}
	c.view.Store(emptyView)
	return c
}

// Ready is closed once the cache has been filled for the first time.
func (c *Cache) Ready() <-chan struct{} { return c.ready }

// View returns the latest view. It never blocks.
func (c *Cache) View() *View { return c.view.Load() }

// Run keeps the cache up to date until ctx is canceled. It resumes a failed watch, and reloads the
// whole store after a compaction. Until the watch works again, readers see the last view. Run must
// be called only once. It fails if the store is closed, damaged or too new.
func (c *Cache) Run(ctx context.Context) error {
	list := true
	pause := minBackoff
	broken := false
	for {
		var err error
		begun := time.Now()
		before := c.View().Revision()
		if list {
			err = c.list(ctx)
			list = err != nil
		}
		if err == nil {
			if broken {
				c.log.Debug("store watch restarted", "revision", c.View().Revision())
			}
			err = c.watch(ctx)
		}
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, ErrClosed), errors.Is(err, ErrDamaged), errors.Is(err, ErrTooNew):
			return err
		case errors.Is(err, ErrCompacted):
			list = true
		}
		if c.View().Revision() > before || time.Since(begun) > maxBackoff {
			pause, broken = minBackoff, false // the watch had recovered, so this is a new failure
		}
		if !broken {
			broken = true
			c.log.Warn("store watch failed", "revision", c.View().Revision(), "err", err)
		}
		if !wake.Sleep(ctx, pause) {
			return nil
		}
		pause = min(2*pause, maxBackoff)
	}
}

// watch applies changes until the watch fails.
func (c *Cache) watch(ctx context.Context) error {
	w := c.store.Watch(ctx, c.View().Revision())
	for changes := range w.C() {
		if len(changes.Changes) > 0 {
			c.apply(changes)
			continue
		}
		c.mu.Lock()
		c.reached = max(c.reached, changes.Revision) // a progress notification: only the revision has changed
		c.publishLocked(c.View())
		c.mu.Unlock()
	}
	return w.Err()
}

// list reloads the whole store. Subscribers receive the difference as ordinary changes.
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

// fill sets the initial content of the cache. It closes all existing subscriptions. They receive
// only changes, so they would miss the initial records if they stayed open.
func (c *Cache) fill(v *View) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.publishLocked(v)
	c.from = v.revision // subscriptions can resume only from this revision on
	for s := range c.subs {
		s.dropLocked()
	}
	close(c.ready)
}

// deletions returns a deletion for each record that is in the old view but not in recs.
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

// publishLocked makes v the current view and wakes the callers that wait for it.
func (c *Cache) publishLocked(v *View) {
	c.view.Store(v)
	close(c.changed)
	c.changed = make(chan struct{})
	for woken, revision := range c.waiters {
		if c.includesLocked(revision) {
			close(woken)
			delete(c.waiters, woken)
		}
	}
}

// includesLocked reports whether the view has all changes up to a revision.
func (c *Cache) includesLocked(revision int64) bool {
	return max(c.reached, c.View().Revision()) >= revision
}

func (c *Cache) apply(changes Changes) {
	next := c.View().with(changes)
	keys := Changes{Revision: changes.Revision, Changes: slices.Clone(changes.Changes)}
	for i := range keys.Changes {
		keys.Changes[i].Record = nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.publishLocked(next)
	keys.Time = time.Now()
	if len(changes.Changes) > 0 {
		c.ring = append(c.ring, keys)
		c.size += len(changes.Changes)
	}
	for c.size > maxHistory {
		c.from = c.ring[0].Revision
		c.size -= len(c.ring[0].Changes)
		c.ring[0] = Changes{}
		c.ring = c.ring[1:]
	}
	for s := range c.subs {
		if s.records {
			s.deliverLocked(changes)
		} else {
			s.deliverLocked(keys)
		}
	}
}

// Wait blocks until the view includes all changes up to the given revision. View.Revision may still
// be lower afterwards, because writes by other applications on the same etcd do not create a new
// view.
func (c *Cache) Wait(ctx context.Context, revision int64) error {
	c.mu.Lock()
	if c.includesLocked(revision) {
		c.mu.Unlock()
		return nil
	}
	woken := make(chan struct{})
	c.waiters[woken] = revision
	c.mu.Unlock()
	tick := time.NewTicker(progressInterval)
	defer tick.Stop()
	for {
		before := c.View().Revision()
		select {
		case <-woken:
			return nil
		case <-ctx.Done():
			c.mu.Lock()
			delete(c.waiters, woken)
			c.mu.Unlock()
			return ctx.Err()
		case <-tick.C:
			// The request costs a write on an old etcd, so skip it while changes still arrive.
			if c.View().Revision() == before {
				c.requestProgress(ctx)
			}
		}
	}
}

// requestProgress requests a progress notification in the background, unless a request is already
// in flight.
func (c *Cache) requestProgress(ctx context.Context) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.requesting {
		return
	}
	c.requesting = true
	go func() { // exits when the request completes, times out or is canceled
		if err := c.store.Progress(ctx); err != nil && ctx.Err() == nil {
			c.log.Debug("watch progress request failed", "err", err)
		}
		c.mu.Lock()
		c.requesting = false
		c.mu.Unlock()
	}()
}

// Changed returns a channel that is closed when the current view is replaced.
func (c *Cache) Changed() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.changed
}

// WaitUntil blocks until the condition holds for the current view, and returns true. It returns
// false if ctx ends first. It tests the condition after each change, so the test must be quick.
func (c *Cache) WaitUntil(ctx context.Context, holds func(*View) bool) bool {
	for ctx.Err() == nil {
		changed := c.Changed()
		if holds(c.View()) {
			return true
		}
		wake.Wait(ctx, changed)
	}
	return false
}

// Subscription delivers changes in order. It is dropped if its buffer overflows or its unread
// changes exceed 64 MiB. It can then be resumed with SubscribeAfter.
type Subscription struct {
	cache    *Cache
	c        chan Changes
	interest Interest
	records  bool         // the changes include their records
	unread   atomic.Int64 // the size of the changes in c, in bytes
	limit    int64        // the largest allowed value of unread
	seen     int64        // guarded by cache.mu
	dropped  context.Context
	drop     context.CancelFunc
}

// Subscribe returns the current view and a subscription to all later changes, with their records.
// The parameter buffer is the number of batches of changes that the subscription can queue.
func (c *Cache) Subscribe(buffer int) (*View, *Subscription) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.subscribeLocked(Interest{}, c.View().revision, buffer)
	s.records = true
	return c.View(), s
}

// followBuffer is the maximum number of batches of changes that Follow queues. If more arrive,
// Follow starts again from the current view.
const followBuffer = 4096

// Follow keeps the caller's state in sync with the cache until ctx is canceled. It first calls
// reset(view) with the current view.
// It then calls apply(changes) for each batch of changes. If the caller falls too far behind,
// Follow calls reset(view) again.
func (c *Cache) Follow(ctx context.Context, reset func(*View), apply func(Changes)) {
	for ctx.Err() == nil {
		view, sub := c.Subscribe(followBuffer)
		reset(view)
		for changes := range sub.C(ctx) {
			apply(changes)
		}
		sub.Close()
	}
}

// Interest selects the changes for a subscription. The zero value selects all.
type Interest struct {
	// Families selects records by family. Empty means all families.
	Families []Family
	// Namespace, if set, excludes the records of other namespaces. Records without a namespace
	// always match.
	Namespace string
}

func (i *Interest) matches(k *Key) bool {
	familyMatches := len(i.Families) == 0 || slices.Contains(i.Families, k.Family)
	namespaceMatches := i.Namespace == "" || k.Namespace == "" || k.Namespace == i.Namespace
	return familyMatches && namespaceMatches
}

// SubscribeTo is like Subscribe, but delivers only matching changes. Other changes do not use
// buffer space. The changes have no records: look up their keys in the current view.
func (c *Cache) SubscribeTo(i Interest, buffer int) (*View, *Subscription) {
	c.mu.Lock()
	defer c.mu.Unlock()
	v := c.View()
	return v, c.subscribeLocked(i, v.revision, buffer)
}

func (c *Cache) subscribeLocked(i Interest, after int64, buffer int) *Subscription {
	s := &Subscription{cache: c, c: make(chan Changes, buffer), interest: i, seen: after, limit: maxUnreadBytes}
	s.dropped, s.drop = context.WithCancel(context.Background())
	c.subs[s] = struct{}{}
	return s
}

// SubscribeAfter is like SubscribeTo, but starts after the given revision. It returns ErrCompacted
// if the cache no longer has all changes since that revision.
func (c *Cache) SubscribeAfter(i Interest, revision int64, buffer int) (*Subscription, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if revision < c.from {
		return nil, fmt.Errorf("changes after revision %d: %w: the oldest known is %d", revision, ErrCompacted, c.from)
	}
	first, _ := slices.BinarySearchFunc(c.ring, revision+1, func(b Changes, r int64) int { return cmp.Compare(b.Revision, r) })
	missed := c.ring[first:]
	s := c.subscribeLocked(i, revision, buffer+len(missed))
	s.limit = math.MaxInt64
	for _, batch := range missed {
		s.deliverLocked(batch)
	}
	// The missed changes don't count against the limit, because maxHistory already limits them.
	s.limit = maxUnreadBytes + s.unread.Load()
	return s, nil
}

// filter returns the changes that match the subscription's interest.
func (s *Subscription) filter(all []Change) []Change {
	unwanted := func(c Change) bool { return !s.interest.matches(&c.Key) }
	first := slices.IndexFunc(all, unwanted)
	if first < 0 {
		return all
	}
	// Filter into a new slice, because all subscribers share the input slice.
	var some []Change
	for i := range all {
		if i < first || s.interest.matches(&all[i].Key) {
			some = append(some, all[i])
		}
	}
	return some
}

// deliverLocked queues the changes that match the subscription and have not been queued before. It
// drops the subscription if the buffer is full.
func (s *Subscription) deliverLocked(c Changes) {
	if c.Revision <= s.seen {
		return
	}
	i, _ := slices.BinarySearchFunc(c.Changes, s.seen+1, func(x Change, r int64) int { return cmp.Compare(x.Revision, r) })
	c.Changes = c.Changes[i:]
	c.Changes = s.filter(c.Changes)
	if len(c.Changes) == 0 {
		s.seen = c.Revision
		return
	}
	s.sendLocked(c)
}

// Touch tells subscribers that objects have changed, although the store has not. It is for objects
// whose status is kept only in memory.
// Only subscriptions that name the family in their Interest get these changes.
func (c *Cache) Touch(family Family, names iter.Seq[spec.ObjectName]) {
	now := time.Now()
	var touched []Change
	for name := range names {
		touched = append(touched, Change{Key: Key{Family: family, Namespace: name.Namespace, Name: name.Name}})
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for s := range c.subs {
		if some := s.filter(touched); len(some) > 0 && len(s.interest.Families) > 0 {
			s.sendLocked(Changes{Revision: s.seen, Changes: some, Time: now})
		}
	}
}

func (s *Subscription) sendLocked(c Changes) {
	// A single batch is accepted even if it is larger than the limit.
	if size := c.size(); s.unread.Add(size) > max(s.limit, size) {
		s.dropLocked()
		return
	}
	select {
	case s.c <- c:
		s.seen = c.Revision
	default:
		s.dropLocked()
	}
}

func (c Changes) size() (bytes int64) {
	for i := range c.Changes {
		bytes += changeBytes + int64(c.Changes[i].Size)
	}
	return bytes
}

// OnDrop calls f in a new goroutine when the cache drops the subscription. A subscriber that is
// blocked elsewhere can use f to learn of the drop and free its memory.
func (s *Subscription) OnDrop(f func()) { context.AfterFunc(s.dropped, f) }

func (s *Subscription) dropLocked() {
	s.drop()
	delete(s.cache.subs, s)
	close(s.c)
}

// C yields changes until ctx is canceled or the cache drops the subscription, for example because
// the reader is too slow. Changes that were buffered before the drop are still delivered.
func (s *Subscription) C(ctx context.Context) iter.Seq[Changes] {
	return func(yield func(Changes) bool) {
		for {
			select {
			case <-ctx.Done():
				return
			case c, ok := <-s.c:
				s.unread.Add(-c.size())
				if !ok || !yield(c) {
					return
				}
			}
		}
	}
}

// Revision returns the latest revision that was queued for the subscriber. To resume a dropped
// subscription, pass this revision to SubscribeAfter.
func (s *Subscription) Revision() int64 {
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	return s.seen
}

// Err returns ErrSlow if the subscription was dropped.
func (s *Subscription) Err() error {
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	if s.dropped.Err() != nil {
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
