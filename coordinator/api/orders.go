package api

import (
	"iter"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// idleTimeout is how long an order stays in memory after its last use. It is longer than the pause
// of a typical client that polls.
const idleTimeout = 2 * time.Minute

// orders has the sorted indexes that only lists need. Each reader first adds what has changed, so
// they cost writers nothing.
type orders struct {
	// byName has the records of each kind.
	byName map[*kind.Kind]*storeOrder[*store.Record]
	// revisions has the history of each kind of workload.
	revisions         map[store.Family]*storeOrder[*store.Record]
	events, failovers *storeOrder[*store.Record]
	pods              *storeOrder[*fleet.Pod]
	nodes             *storeOrder[*fleet.Node]
	troubles          onDemand[troubleOrder]
	outages           onDemand[outageOrder]
}

func newOrders(cache *store.Cache) *orders {
	o := &orders{
		byName:    map[*kind.Kind]*storeOrder[*store.Record]{},
		revisions: map[store.Family]*storeOrder[*store.Record]{},
		events:    recordOrder(cache, store.Events, eventSortKey),
		failovers: recordOrder(cache, store.Failovers, failoverSortKey),
		pods:      &storeOrder[*fleet.Pod]{cache: cache, families: fleet.PodFamilies, lookup: listedPod, key: podSortKey},
		nodes:     &storeOrder[*fleet.Node]{cache: cache, families: fleet.NodeFamilies, lookup: listedNode, key: nodeSortKey},
	}
	o.outages.release = (*outageOrder).reset
	for _, k := range kind.All() {
		o.byName[k] = recordOrder(cache, store.Family(k.Family), nameSortKey)
	}
	for _, k := range fleet.Workloads {
		o.revisions[k.History] = recordOrder(cache, k.History, revisionSortKey)
	}
	return o
}

func nameSortKey(r *store.Record) string { return ordered.Key(r.Key.Namespace, r.Key.Name) }

// onDemand guards a state that returns to its zero value when it has been unused for idleTimeout.
type onDemand[S any] struct {
	// release is called before the state is dropped. It may be nil.
	release func(*S)

	mu    sync.Mutex
	state S
	idle  *time.Timer
}

// use calls f with the state, while it holds a lock that only readers take.
func (d *onDemand[S]) use(f func(*S)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f(&d.state)
	if d.idle == nil {
		d.idle = time.AfterFunc(idleTimeout, d.drop)
	}
	d.idle.Reset(idleTimeout)
}

func (d *onDemand[S]) drop() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.release != nil {
		d.release(&d.state)
	}
	var zero S
	d.state = zero
}

// storeOrder sorts objects that consist of the records with one name in some families of the store.
type storeOrder[T any] struct {
	cache    *store.Cache
	families []store.Family
	// lookup returns an object, and reports whether it exists.
	lookup func(*store.View, spec.ObjectName) (T, bool)
	// key must differ for all objects.
	key    func(T) string
	sorted onDemand[sortedView[T]]
}

// sortedView has the objects of one view.
type sortedView[T any] struct {
	view    store.View
	objects ordered.Index[T]
}

// recordOrder returns an order of the records of one family.
func recordOrder(cache *store.Cache, family store.Family, key func(*store.Record) string) *storeOrder[*store.Record] {
	lookup := func(v *store.View, name spec.ObjectName) (*store.Record, bool) {
		record := v.Lookup(family.Key(name))
		return record, record != nil
	}
	return &storeOrder[*store.Record]{cache: cache, families: []store.Family{family}, lookup: lookup, key: key}
}

// scan returns the matching objects of a range in the current view, and that view. The objects must
// not be modified.
func (o *storeOrder[T]) scan(r ordered.Range, match func(T) bool) (objects iter.Seq2[string, T], v *store.View) {
	o.sorted.use(func(sorted *sortedView[T]) {
		v = o.cache.View()
		o.update(sorted, v)
		objects = sorted.objects.Scan(r)
	})
	return ordered.Where(objects, match), v
}

func (o *storeOrder[T]) update(sorted *sortedView[T], v *store.View) {
	changed := map[spec.ObjectName]bool{}
	for _, family := range o.families {
		for key := range v.Since(&sorted.view, family) {
			changed[key.ObjectName()] = true
		}
	}
	for name := range changed {
		if old, existed := o.lookup(&sorted.view, name); existed {
			sorted.objects.Delete(o.key(old))
		}
		if object, exists := o.lookup(v, name); exists {
			sorted.objects.Set(o.key(object), object)
		}
	}
	sorted.view = *v.Only(o.families...)
}
