// Package facts collects what the rules about the cluster need to know. It also stores the progress
// of these rules (rules.Wait) for the next leader.
//
// An evaluation reads only the store's cache and the results of background work, so neither the
// store nor an agent can block it.
// objects.go finds the nodes and workloads with problems, network.go the nodes with blocked paths,
// and drains.go the planned work.
// daemons.go finds the nodes that lack the pod of a DaemonSet, and rollouts.go the rollouts that
// may be stuck. shortages.go finds missing replicas. terms.go keeps the history of the leadership,
// and restore.go reports a restore.
package facts

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// saveInterval is the time between two writes of the rules' timers (rules.Wait), which track
	// how long each problem has lasted. After a change of the leader, the timers lose at most this
	// much time. quickSaveInterval replaces it while terms are frequent, because each of them would
	// lose that time again.
	saveInterval, quickSaveInterval = 10 * time.Second, 2 * time.Second
	// whyTimeout limits how long an alert waits for Deps.Why to explain a pod's state. keepTime is
	// how long the Collector remembers such an explanation. It is also how long the Collector
	// remembers a failed Job, which may have been deleted since.
	whyTimeout, keepTime = 7 * time.Second, 15 * time.Second
	// whyWorkers limits the concurrent calls of Deps.Why. maxQuestions limits the calls that wait
	// in the queue. maxCause limits the length of a result in bytes.
	whyWorkers, maxQuestions, maxCause = 8, 1000, 1000
	// pausePerPod is the pause between two collections, for each unhealthy pod. It limits the CPU
	// time in a large outage: with 100,000 unhealthy pods, the facts are collected every 10 s.
	pausePerPod = 100 * time.Microsecond
)

// waitsKey is the key under which the result of rules.Cluster.Waits is stored, as JSON.
var waitsKey = store.Key{Family: store.Config, Name: "alertwaits"}

// Deps are the sources of the facts.
type Deps struct {
	// Off is true if the alerts about the cluster are turned off. Firing alerts then end, and no
	// new ones begin.
	Off bool
	// PlannedStart is when a user started the whole cluster, or zero. The cluster was off on
	// purpose before that time, so a monitoring gap that began earlier gets no alert. The time is
	// in the steady time of Clock.
	PlannedStart time.Time
	// Self has the addresses of this coordinator. With them, the next leader can tell whether this
	// one ran on a drained machine.
	Self rules.Coordinator
	// Clock is the clock of the term. If it is nil, the Collector uses [clock.Runtime].
	Clock *clock.Clock
	Store store.Store
	Cache *store.Cache
	// Control and Why are called in the background, and may take some seconds. Why returns the
	// cause of a pod's state.
	Control func(context.Context) rules.Control
	Why     func(context.Context, spec.ObjectName) string
	// ReportGaps calls its argument for each monitoring gap (a time without a leader) that is not
	// reported yet. Set it to the method checks.Checks.ReportGaps.
	ReportGaps func(func(uptime.Gap) (done bool))
	Log        *slog.Logger
}

// Collector runs the rules about the cluster while this coordinator is the leader.
type Collector struct {
	deps      Deps
	questions chan spec.ObjectName
	unsaved   chan []rules.Wait
	// terms includes the current term, and never changes. ending passes the calls of EndInOrder to
	// keepTerms.
	terms  rules.Terms
	ending chan chan struct{}
	// restoreReported wakes markRestoreReported.
	restoreReported chan struct{}

	// Only Rule uses these fields.
	rules            *rules.Cluster
	objects          objects
	restored         restore.State
	firedGaps        map[rules.Key]bool
	collected, saved time.Time

	mu      sync.Mutex
	control rules.Control
	causes  map[spec.ObjectName]cause
	// failures has the Jobs that have just failed, with their status, and the time at which the
	// failure was seen. They are kept here, because a Job may be deleted before the next
	// evaluation.
	failures map[*spec.Job]time.Time
}

type cause struct {
	text  string
	asked time.Time
}

// New returns a Collector. It loads the rules' timers (rules.Wait) that the previous leader has
// stored. The cache must be ready.
func New(deps Deps) *Collector {
	if deps.Clock == nil {
		deps.Clock = clock.New(clock.Runtime(), 0)
	}
	var waits []rules.Wait
	if err := json.Unmarshal(storedJSON(deps.Cache, waitsKey), &waits); err != nil {
		deps.Log.Warn("cannot read the stored waits of alerts: they begin again", "err", err)
	}
	// If a user has just started the cluster, drop the stored timers of the rules. With the old
	// timers, the problems during several planned restarts would add up, and look like one problem
	// that keeps coming back.
	if deps.Clock.Read().Steady().Sub(deps.PlannedStart) < time.Minute {
		waits = nil
	}
	restored, _, _, _ := restore.Load(deps.Cache.View()) // no term begins with an unreadable record
	return &Collector{
		deps: deps, questions: make(chan spec.ObjectName, maxQuestions), unsaved: make(chan []rules.Wait, 1),
		terms: beginTerm(deps), ending: make(chan chan struct{}), restored: restored, restoreReported: make(chan struct{}, 1),
		rules: rules.NewCluster(waits), firedGaps: map[rules.Key]bool{}, saved: time.Now(),
		objects: objects{view: &store.View{}, suspects: map[spec.ObjectName]bool{}},
		causes:  map[spec.ObjectName]cause{}, failures: map[*spec.Job]time.Time{},
	}
}

func storedJSON(cache *store.Cache, key store.Key) []byte {
	if blob, _, ok := store.Get[*spec.Blob](cache.View(), key); ok {
		return blob.Data
	}
	return []byte("null")
}

// Run does the background work until ctx ends.
func (c *Collector) Run(ctx context.Context) error {
	var workers sync.WaitGroup
	defer workers.Wait()
	workers.Go(func() { c.keepTerms(ctx) })
	workers.Go(func() { c.markRestoreReported(ctx) })
	if c.deps.Off {
		return nil
	}
	workers.Go(func() { c.followJobs(ctx) })
	workers.Go(func() { serve(ctx, c.unsaved, c.save) })
	for range whyWorkers {
		workers.Go(func() { serve(ctx, c.questions, c.explain) })
	}
	for ctx.Err() == nil {
		control := c.deps.Control(ctx)
		c.mu.Lock()
		c.control = control
		c.mu.Unlock()
		wake.Sleep(ctx, 2*time.Second)
	}
	return nil
}

func serve[T any](ctx context.Context, queue <-chan T, handle func(context.Context, T)) {
	for {
		select {
		case <-ctx.Done():
			return
		case item := <-queue:
			handle(ctx, item)
		}
	}
}

// offer adds an item to a queue without blocking. It drops the item if the queue is full.
func offer[T any](queue chan<- T, item T) {
	select {
	case queue <- item:
	default:
	}
}

func (c *Collector) save(ctx context.Context, waits []rules.Wait) {
	// The error is ignored, because the next call writes again. If the store fails for longer, the
	// alert StoreAlmostFull reports that.
	_ = c.storeJSON(ctx, waitsKey, waits)
}

// storeJSON writes a value, unless the store already has it.
func (c *Collector) storeJSON(ctx context.Context, key store.Key, value any) error {
	data, err := json.Marshal(value)
	if err != nil || bytes.Equal(data, storedJSON(c.deps.Cache, key)) {
		return err
	}
	_, err = c.deps.Store.Commit(ctx, store.Txn{Then: []store.Write{{Key: key, Value: &spec.Blob{Data: data}}}})
	return err
}

func (c *Collector) explain(ctx context.Context, pod spec.ObjectName) {
	text := excerpt.Truncate(excerpt.OneLine(c.deps.Why(ctx, pod)), maxCause)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.causes[pod] = cause{text, c.causes[pod].asked}
}

// whyLocked implements rules.ClusterFacts.Why.
func (c *Collector) whyLocked(pod rules.Pod) string {
	known, asked := c.causes[pod.Name]
	if !asked {
		c.causes[pod.Name] = cause{asked: time.Now()}
		offer(c.questions, pod.Name)
	} else if known.text == "" && time.Since(known.asked) >= whyTimeout {
		return `the cause was not found in time: run "muster why"`
	}
	return known.text
}

// followJobs watches the store and adds each failed Job to c.failures. Reading the cache once per
// evaluation would miss some, because a TTL or a history limit of 0 deletes a Job right after its
// failure.
func (c *Collector) followJobs(ctx context.Context) {
	jobs := map[spec.ObjectName]*store.Record{}
	c.deps.Cache.Follow(ctx, func(view *store.View) {
		clear(jobs)
		for record := range view.All(store.Jobs) {
			jobs[record.Key.ObjectName()] = record
		}
	}, func(batch store.Changes) {
		for _, change := range batch.Changes {
			switch name, family := change.Key.ObjectName(), change.Key.Family; {
			case family == store.Jobs && change.Record == nil:
				delete(jobs, name)
			case family == store.Jobs:
				jobs[name] = change.Record
			case family == store.JobState:
				if job := failedJob(jobs[name], change.Record); job != nil {
					c.mu.Lock()
					c.failures[job] = time.Now()
					c.mu.Unlock()
				}
			}
		}
	})
}

// Rule runs the rules about the cluster, and reports monitoring gaps. Add it to alert.Deps.Rules.
func (c *Collector) Rule(e *rules.Evaluation) {
	unwanted := c.deps.Off || len(e.Route(nil)) == 0
	c.deps.ReportGaps(func(gap uptime.Gap) bool {
		done := unwanted || gap.From.Before(c.deps.PlannedStart)
		if key := rules.GapKey(gap); !done && !c.firedGaps[key] {
			c.firedGaps[key] = true
			rules.ReportGap(e, gap)
		}
		return done
	})
	c.reportRestore(e)
	drains := drainsAt(c.deps.Cache.View(), e.Now)
	retiring := retiringNodes(c.deps.Cache.View())
	e.LeaderFlaps = c.terms.ChangesTooOften(e.SteadyNow())
	if c.deps.Off {
		turnedOff := func(rules.Key, *rules.Alert) string { return rules.TurnedOff }
		c.rules.Evaluate(e, rules.ClusterFacts{Drains: drains, Retiring: retiring, Resolution: turnedOff})
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	o := &c.objects
	if time.Since(c.collected) >= time.Duration(len(o.suspects))*pausePerPod {
		c.collected = time.Now()
		o.collect(c.deps.Cache.View(), e.Now, c.rules.Alerts(e), maps.Keys(c.failures))
		maps.DeleteFunc(c.failures, func(_ *spec.Job, seen time.Time) bool { return time.Since(seen) > keepTime })
	}
	facts := rules.ClusterFacts{
		Control: c.control, Nodes: o.nodes, Workloads: o.workloads, Blocked: o.blocked, Resolution: o.resolution, Why: c.whyLocked,
		Drains: drains, Retiring: retiring, Terms: c.terms,
	}
	if !slices.ContainsFunc(facts.SplitNodes, o.getsAlerts) {
		facts.SplitGroups = ""
	}
	facts.Problems = slices.DeleteFunc(slices.Clone(facts.Problems), func(p problems.Problem) bool {
		return len(p.Nodes) > 0 && !slices.ContainsFunc(p.Nodes, o.getsAlerts)
	})
	if o.simulatedLoss && len(o.nodes) == 0 {
		facts.Frozen = ""
	}
	c.rules.Evaluate(e, facts)
	maps.DeleteFunc(c.causes, func(_ spec.ObjectName, known cause) bool { return time.Since(known.asked) > keepTime })
	interval := saveInterval
	if c.terms.Frequent(e.SteadyNow()) {
		interval = quickSaveInterval
	}
	if len(e.Changed) > 0 || time.Since(c.saved) >= interval {
		c.saved = time.Now()
		offer(c.unsaved, c.rules.Waits())
	}
}

// Delivered marks a monitoring gap (a time without a leader) or a restore as reported when a
// receiver has accepted its alert. Until then, each new leader reports it again. Pass it as
// alert.Deps.Delivered.
func (c *Collector) Delivered(alerts map[rules.Key]*rules.Alert) {
	c.deps.ReportGaps(func(gap uptime.Gap) bool { return alerts[rules.GapKey(gap)] != nil })
	if alerts[rules.RestoreKey] != nil {
		wake.Notify(c.restoreReported)
	}
}
