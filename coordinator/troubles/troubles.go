// Package troubles keeps the latest troubles and the outages of each workload. It passes each
// changed workload to package trouble, which decides, and stores the records that change.
package troubles

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/backlog"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/troubles/trouble"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// After each pass, the loop pauses for pauseFactor times as long as the pass took, between
	// minPause and maxPause. That leaves the CPU to a failover in a large cluster.
	minPause, maxPause, pauseFactor = 20 * time.Millisecond, 2 * time.Second, 9
	// A workload's record may be written writeBurst times without a pause, and then once in each
	// writeInterval. That limits the writes of a crash loop or a flapping probe.
	writeBurst, writeInterval = 20, 10 * time.Second
)

// Deps has what a Table needs. All fields are required.
type Deps struct {
	Store store.Store
	Cache *store.Cache
	Clock *clock.Clock
	Log   *slog.Logger
}

// Table has the records of all workloads, for one term. It is safe for concurrent use.
type Table struct {
	deps   Deps
	writer *backlog.Writer[string]
	// first is the store as the previous leader has left it. loaded is closed after its pass.
	first  *store.View
	loaded chan struct{}

	// Only Run uses these fields. All maps are keyed by the UID of a workload.
	index    fleet.Index
	rechecks map[string]time.Time
	// jobs has the UIDs of each CronJob's Jobs.
	jobs map[string][]string

	mu        sync.Mutex
	workloads map[string]*workload
}

type workload struct {
	kind   fleet.WorkloadKind
	object spec.Workload
	// template is the hash of the object's template, if its kind has rollouts.
	template string
	tracker  trouble.Tracker
	// entry is what readers get. It is nil after a change.
	entry *Entry
	// rested is the time from which the record may again be written writeBurst times.
	rested time.Time
}

// New returns a Table. Call it before the term writes to the store.
func New(deps Deps) *Table {
	t := &Table{
		deps: deps, first: deps.Cache.View(), loaded: make(chan struct{}),
		rechecks: map[string]time.Time{}, jobs: map[string][]string{}, workloads: map[string]*workload{},
	}
	t.writer = backlog.New(backlog.Owner[string]{Mutex: &t.mu, Record: t.writeLocked, Commit: deps.Store.Commit, Log: deps.Log})
	return t
}

// Run keeps the records up to date until ctx ends, and then returns nil.
func (t *Table) Run(ctx context.Context) error {
	var writing sync.WaitGroup
	defer writing.Wait()
	writing.Go(func() { t.writer.Run(ctx) })
	t.pass(&store.View{}, t.first)
	t.dropOrphans(t.first)
	t.first = nil
	close(t.loaded)
	for ctx.Err() == nil {
		changed := t.deps.Cache.Changed()
		start := time.Now()
		t.pass(t.index.View, t.deps.Cache.View())
		wake.Sleep(ctx, min(max(pauseFactor*time.Since(start), minPause), maxPause))
		if len(t.rechecks) == 0 {
			wake.Wait(ctx, changed)
		} else {
			wake.WaitAtMost(ctx, changed, time.Second)
		}
	}
	return nil
}

// dropOrphans deletes the records of workloads that an earlier leader has deleted.
func (t *Table) dropOrphans(v *store.View) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for record := range v.All(store.Config) {
		if uid, ok := record.Key.Troubles(); ok && t.workloads[uid] == nil {
			t.writer.MarkLocked(uid)
		}
	}
}

// pass observes the workloads that differ between two views, and those that are due.
func (t *Table) pass(earlier, v *store.View) {
	now := t.deps.Clock.Read()
	t.index.Update(v)
	t.mu.Lock()
	defer t.mu.Unlock()
	dirty := t.index.DirtyOwners
	for _, kind := range fleet.Workloads {
		for key := range v.Since(earlier, kind.Objects) {
			t.followLocked(earlier, v, kind, key)
		}
	}
	for key := range v.Since(earlier, store.DaemonSetState) {
		if set, _, ok := store.Get[*spec.DaemonSet](v, store.DaemonSets.Key(key.ObjectName())); ok {
			dirty[set.UID] = true
		}
	}
	for key := range v.Since(earlier, store.Probes) {
		if p := t.index.Pod(key.ObjectName()); p != nil && p.Owner != nil {
			dirty[p.Owner.UID] = true
		}
	}
	for uid, due := range t.rechecks {
		if !due.After(now.Steady()) {
			dirty[uid] = true
		}
	}
	for _, uid := range slices.Collect(maps.Keys(dirty)) {
		if w := t.workloads[uid]; w != nil && w.object.ObjectMeta().Owner != nil {
			dirty[w.object.ObjectMeta().Owner.UID] = true
		}
	}
	for uid := range dirty {
		t.observeLocked(uid, now)
	}
	clear(dirty)
	t.index.ClearDirtyNodes()
}

func (t *Table) observeLocked(uid string, now clock.Reading) {
	delete(t.rechecks, uid)
	w := t.workloads[uid]
	if w == nil {
		return
	}
	state := stateOf(&t.index, w, t.jobs[uid])
	state.Offset = now.Offset
	changed, recheck := w.tracker.Observe(state, now.Steady())
	if changed {
		w.entry = nil
		t.writer.MarkLocked(uid)
	}
	if !recheck.IsZero() {
		t.rechecks[uid] = recheck
	}
}

// followLocked applies the creation, change or deletion of the workload with the given key.
func (t *Table) followLocked(earlier, v *store.View, kind fleet.WorkloadKind, key store.Key) {
	old, _, existed := store.Get[spec.Workload](earlier, key)
	object, _, exists := store.Get[spec.Workload](v, key)
	if existed && (!exists || old.ObjectMeta().UID != object.ObjectMeta().UID) {
		t.forgetLocked(old.ObjectMeta())
	}
	if !exists {
		return
	}
	meta := object.ObjectMeta()
	w := t.workloads[meta.UID]
	if w == nil {
		w = &workload{kind: kind}
		if err := v.Lookup(store.TroublesKey(meta.UID)).DecodeJSON(&w.tracker.Record); err != nil {
			t.deps.Log.Warn("cannot read the troubles of a workload: beginning a new record", "err", err)
			w.tracker.Record = trouble.Record{}
			t.writer.MarkLocked(meta.UID)
		}
		t.workloads[meta.UID] = w
		if meta.Owner != nil {
			t.jobs[meta.Owner.UID] = append(t.jobs[meta.Owner.UID], meta.UID)
		}
	}
	w.object = object
	w.entry = nil
	if kind.History != "" {
		w.template = spec.TemplateHash(object.Template())
	}
	t.index.DirtyOwners[meta.UID] = true
}

func (t *Table) forgetLocked(meta *spec.Meta) {
	if w := t.workloads[meta.UID]; w != nil && !w.tracker.Record.ChangeTime.IsZero() {
		t.writer.MarkLocked(meta.UID)
	}
	delete(t.workloads, meta.UID)
	delete(t.jobs, meta.UID)
	if owner := meta.Owner; owner != nil && t.jobs[owner.UID] != nil {
		t.jobs[owner.UID] = slices.DeleteFunc(t.jobs[owner.UID], func(uid string) bool { return uid == meta.UID })
		t.index.DirtyOwners[owner.UID] = true
	}
}

// writeLocked implements backlog.Owner.Record.
func (t *Table) writeLocked(uid string) (write *store.Write, rest time.Duration) {
	write = &store.Write{Key: store.TroublesKey(uid)}
	w := t.workloads[uid]
	if w == nil || len(w.tracker.Record.Troubles) == 0 {
		return write, 0
	}
	write.Value = store.EncodeJSON(w.tracker.Record)
	debt := min(max(time.Until(w.rested), 0)+writeInterval, writeBurst*writeInterval)
	w.rested = time.Now().Add(debt)
	return write, debt - (writeBurst-1)*writeInterval
}

// Entry is a workload with its record. Neither may be modified.
type Entry struct {
	*spec.Meta
	// Kind is a value of spec.OwnerRef.Kind.
	Kind   string
	Record trouble.Record
}

// Workload returns a name such as "deployment/web".
func (e *Entry) Workload() string { return strings.ToLower(e.Kind) + "/" + e.Name }

// Changes is the result of Sync. A changed workload has its old entry in Removed, and its new one
// in Added.
type Changes struct {
	Removed, Added []*Entry
	// Now has the Offset that converts the records to wall time.
	Now clock.Reading
}

// Sync updates the caller's map of all workloads by UID. It fails only if ctx ends before Run has
// read the store.
func (t *Table) Sync(ctx context.Context, known map[string]*Entry) (Changes, error) {
	if !wake.Wait(ctx, t.loaded) {
		return Changes{}, ctx.Err()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	changes := Changes{Now: t.deps.Clock.Read()}
	for uid, entry := range known {
		if w := t.workloads[uid]; w == nil || w.entry != entry {
			delete(known, uid)
			changes.Removed = append(changes.Removed, entry)
		}
	}
	for uid, w := range t.workloads {
		if w.entry == nil {
			w.entry = &Entry{w.object.ObjectMeta(), w.kind.Name, w.tracker.Record}
		}
		if known[uid] == nil {
			known[uid] = w.entry
			changes.Added = append(changes.Added, w.entry)
		}
	}
	return changes, nil
}
