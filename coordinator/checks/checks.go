// Package checks runs the coordinator's side of checks. It follows the checks and nodes in the store, gives each agent its targets,
// collects the votes, and stores the changes of verdicts. Package verdict makes all decisions.
//
// votes.go serves the agents' streams, outposts.go registers outposts, records.go writes to the store, watch.go informs watchers, and
// metrics.go serves Prometheus. Package alert sends notifications. Attempts and votes stay in memory, so a steady cluster writes nothing.
package checks

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
)

// syncPause is the shortest time between two reactions to changes of the store. Many nodes that join together are handled at once.
const syncPause = 50 * time.Millisecond

// Deps are the components that Checks uses.
type Deps struct {
	Store store.Store
	Cache *store.Cache
	// Caller returns the node or outpost in the certificate of a gRPC call. It fails if the certificate is revoked.
	Caller func(context.Context) (identity.Principal, error)
	// Register stores the description of an outpost.
	Register func(ctx context.Context, node string, info *spec.NodeInfo) error
	// Changed is called with the checks in which a target was removed or has a new verdict. It may call the methods of Checks.
	Changed func(checks map[spec.ObjectName]bool)
	// LastRun is when the cluster last had a leader. If it is zero, the time before this term is not recorded as a gap.
	LastRun time.Time
	Log     *slog.Logger
}

// Checks is the state of all checks. It serves muster.agent.v1.VoterService, and is safe for concurrent use.
type Checks struct {
	agentv1.UnimplementedVoterServiceServer

	deps Deps
	// woken is notified for Run, and transitioned for reportChanges.
	woken, transitioned chan struct{}
	// scraping is a semaphore for ServeHTTP.
	scraping chan struct{}
	// writing keeps the batches of records in order.
	writing sync.Mutex

	mu    sync.Mutex
	table *verdict.Table
	// gaps has the intervals in which no coordinator ran. lastRun is the last time at which one did, or zero.
	gaps         []verdict.Gap
	gapsUnstored bool
	lastRun      time.Time
	// synced has a view of each family at the last sync. The views contain nothing else, so they keep little memory alive.
	synced  map[store.Family]*store.View
	streams map[string]*stream
	// staleNodes has the nodes whose stream has opened or closed since the last sync.
	staleNodes map[string]bool
	// outposts has the last time at which each outpost had a stream, or else when this coordinator first saw it.
	outposts map[string]time.Time
	unstored map[verdict.TargetID]bool
	// unreported has the checks for Deps.Changed.
	unreported map[spec.ObjectName]bool
	watches    map[*Watch]bool
	tails      map[*tail]bool
	trials     map[uint64]trial
	lastTrial  uint64
}

// New returns Checks with the stored verdicts. The cache must be filled.
func New(deps Deps) *Checks {
	c := &Checks{
		deps: deps, woken: make(chan struct{}, 1), synced: map[store.Family]*store.View{}, streams: map[string]*stream{},
		staleNodes: map[string]bool{}, unstored: map[verdict.TargetID]bool{}, watches: map[*Watch]bool{}, tails: map[*tail]bool{},
		trials: map[uint64]trial{}, outposts: map[string]time.Time{}, scraping: make(chan struct{}, 1),
		unreported: map[spec.ObjectName]bool{}, transitioned: make(chan struct{}, 1), lastRun: deps.LastRun.Round(0),
	}
	c.loadGaps()
	c.table = verdict.New(c.gaps)
	return c
}

// Run keeps the assignments and verdicts current, and stores their changes. It returns when ctx ends.
func (c *Checks) Run(ctx context.Context) error {
	var workers sync.WaitGroup
	for _, work := range []func(context.Context){c.writeRecords, c.judgeOutposts, c.reportChanges} {
		workers.Go(func() { work(ctx) })
	}
	tick := time.Tick(time.Second)
	for due := false; ctx.Err() == nil; wake.Sleep(ctx, syncPause) {
		changed := c.deps.Cache.Changed()
		c.Do(func(t *verdict.Table, now time.Time) {
			if due {
				t.Tick(now)
			}
		})
		due = false
		select {
		case <-ctx.Done():
		case <-changed:
		case <-c.woken:
		case <-tick:
			due = true
		}
	}
	c.mu.Lock()
	for _, s := range c.streams {
		s.cancel(errStopping)
	}
	c.mu.Unlock()
	workers.Wait()
	return nil
}

// Do calls f with the table, which then includes all writes that the store's cache has seen. f must be quick and must not keep
// the table, because votes wait while it runs.
func (c *Checks) Do(f func(t *verdict.Table, now time.Time)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.noteGapLocked(now)
	c.syncLocked(now)
	f(c.table, now)
	c.publishLocked()
}

// Targets returns the current state of a check's targets, sorted by URL. It is empty if the check does not exist.
func (c *Checks) Targets(name spec.ObjectName) (targets []*spec.CheckTarget) {
	c.Do(func(t *verdict.Table, now time.Time) { targets = t.Targets(name, now) })
	return targets
}

// Target returns the current state of a target and its check, or nil if it does not exist.
func (c *Checks) Target(id verdict.TargetID) (target *spec.CheckTarget, check *spec.Check) {
	c.Do(func(t *verdict.Table, now time.Time) { target, check = t.Target(id, now), t.Check(id.Check) })
	return target, check
}

// Serving is like verdict.Table.Serving.
func (c *Checks) Serving(name spec.ObjectName) (serving map[netip.Addr]bool) {
	c.Do(func(t *verdict.Table, _ time.Time) { serving = t.Serving(name) })
	return serving
}

// syncLocked passes the changes of nodes, checks and Secrets to the table.
func (c *Checks) syncLocked(now time.Time) {
	v := c.deps.Cache.View()
	changed := func(families ...store.Family) map[spec.ObjectName]bool {
		names := map[spec.ObjectName]bool{}
		for _, f := range families {
			if c.synced[f] == nil {
				c.synced[f] = &store.View{}
			}
			for key := range v.Since(c.synced[f], f) {
				names[key.ObjectName()] = true
			}
			c.synced[f] = v.Only(f)
		}
		return names
	}
	if c.synced[store.Checks] != nil && c.synced[store.Checks].Revision() == v.Revision() && len(c.staleNodes) == 0 {
		return
	}
	for name := range changed(store.Nodes, store.NodeInfo, store.NodeStatus) {
		c.staleNodes[name.Name] = true
	}
	for name := range c.staleNodes {
		c.syncNode(v, name, now)
	}
	clear(c.staleNodes)
	checks := changed(store.Checks)
	if secrets := changed(store.Secrets); len(secrets) > 0 {
		for rec := range v.All(store.Checks) {
			for _, name := range rec.Value.(*spec.Check).Spec.Probe.Secrets() {
				if secrets[spec.ObjectName{Namespace: rec.Key.Namespace, Name: name}] {
					checks[rec.Key.ObjectName()] = true
				}
			}
		}
	}
	for name := range checks {
		c.syncCheck(v, name, now)
	}
	c.table.Reassign(now)
}

func (c *Checks) syncNode(v *store.View, name string, now time.Time) {
	n, _ := fleet.LookupNode(v, name)
	s, connected := c.streams[name], time.Time{}
	if s != nil {
		connected = s.opened
		if _, err := c.deps.Caller(s.ctx); err != nil { // deleting a node revokes its certificate
			s.cancel(err)
		}
	}
	if !n.Outpost() {
		delete(c.outposts, name)
	} else if c.outposts[name].IsZero() {
		c.outposts[name] = now
	}
	if n.Info == nil {
		c.table.RemoveNode(name)
		return
	}
	var since time.Time
	if n.Status != nil && n.Verdict() != spec.VerdictReady {
		since = n.Status.Since
	}
	c.table.SetNode(verdict.Node{
		Name: name, Labels: n.Meta().Labels, Handlers: n.Info.CheckHandlers, Outpost: n.Outpost(), Connected: connected,
		Ready: s != nil && (n.Outpost() || n.Status == nil || n.Verdict() == spec.VerdictReady),
		Lost:  s == nil && n.Verdict() == spec.VerdictLost, UnreadySince: since,
	}, now)
}

func (c *Checks) syncCheck(v *store.View, name spec.ObjectName, now time.Time) {
	check, _, ok := store.Get[*spec.Check](v, store.Key{Family: store.Checks, Namespace: name.Namespace, Name: name.Name})
	if !ok {
		c.table.RemoveCheck(name)
		return
	}
	var secrets []int64
	for _, secret := range check.Spec.Probe.Secrets() {
		_, revision, _ := store.Get[*spec.Secret](v, store.Key{Family: store.Secrets, Namespace: name.Namespace, Name: secret})
		secrets = append(secrets, revision)
	}
	c.table.SetCheck(check, fmt.Sprint(secrets), func(url string) *spec.TargetRecord {
		record, _, _ := store.Get[*spec.TargetRecord](v, recordKey(verdict.TargetID{Check: name, URL: url}))
		return record
	}, now)
}

// publishLocked passes the table's changes to the streams, the watches and the writer of records.
func (c *Checks) publishLocked() {
	changes := c.table.Take()
	for node, checks := range changes.Assignments {
		if s := c.streams[node]; s != nil {
			maps.Copy(s.checks, checks)
			wake.Notify(s.woken)
		}
	}
	for node, handles := range changes.Triggers {
		if s := c.streams[node]; s != nil {
			for _, handle := range handles {
				s.triggers[handle] = true
			}
			wake.Notify(s.woken)
		}
	}
	for id, record := range changes.Targets {
		if record {
			c.unstored[id], c.unreported[id.Check] = true, true
			wake.Notify(c.transitioned)
		}
		for w := range c.watches {
			w.add(id)
		}
	}
}
