// Package checks runs the coordinator's side of checks. It follows the checks and nodes in the
// store, gives each agent its targets, collects the votes, and stores the changes of verdicts.
// Package verdict makes all decisions, and package alert sends notifications.
//
// votes.go serves the agents' streams, outposts.go registers outposts, and trials.go runs single
// attempts on request. notices.go turns maintenance windows into pauses, and pings.go applies the
// pings of push checks. watch.go informs watchers, and metrics.go serves Prometheus through
// scrape.go. otlp.go exports the same metrics. clock.go follows the steps of the wall clock.
//
// Attempts and votes stay in memory. records.go stores the changes of verdicts, and frames.go
// stores the latencies. While no verdict changes, only the latencies are written. reports.go stores
// the monthly totals of removed targets, and the old outages.
package checks

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/musterhq/muster/coordinator/checks/series"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/backlog"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/uptime"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/feed"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

// syncPause is the shortest time between two reactions to changes of the store. If many nodes join
// together, the pause lets one reaction handle them all.
const syncPause = 50 * time.Millisecond

// sectionsPerLock limits the work of Status while votes wait, to about 1,000 targets or 2 ms. A
// check with eachNode can have a hundred times as many.
const sectionsPerLock = 32

// Deps are the components that Checks uses.
type Deps struct {
	Store store.Store
	Cache *store.Cache
	// Caller returns the identity of the agent that makes a gRPC call, from its certificate. It
	// fails if the certificate is revoked.
	Caller func(context.Context) (identity.Principal, error)
	// Register stores the description of an outpost, and adds the outpost's labels.
	Register func(ctx context.Context, node string, info *spec.NodeInfo) error
	// Changed is called with the checks in which a target was removed or may have a new verdict. It
	// may call the methods of Checks.
	Changed func(checks map[spec.ObjectName]bool)
	// Returning reports whether a node is about to reconnect. Such a node still renews its lease,
	// but must wait for its turn to open a new session. Returning may be nil.
	Returning func(node string) bool
	// ConfirmTerm returns nil if no other coordinator has taken over. It must not write. It may be
	// nil if there is no other coordinator.
	ConfirmTerm func(context.Context) error
	// Clock is the clock of the term, which the Alerter must share. If it is nil, Checks uses
	// [clock.Runtime].
	Clock *clock.Clock
	// LastRun is when the cluster last had a leader, in the steady time of Clock. The time since
	// then is recorded as a gap in the monitoring. If LastRun is zero, no such gap is recorded.
	LastRun time.Time
	// History configures the series of latencies. With the zero value, no series are kept and the
	// stored ones are deleted.
	History series.Config
	Log     *slog.Logger
}

// Checks is the state of all checks. It serves muster.agent.v1.VoterService, and is safe for
// concurrent use.
type Checks struct {
	agentv1.UnimplementedVoterServiceServer

	deps Deps
	// woken wakes Run, transitioned wakes reportChanges, and outpostChanged wakes judgeOutposts.
	woken, transitioned, outpostChanged chan struct{}
	// scraping is a semaphore for compressedMetrics, and turn one for inTurn.
	scraping, turn chan struct{}
	// invalid limits the rate of log lines about invalid reports.
	invalid telemetry.LineLimiter
	// live passes each new probe attempt to the callers of Tail.
	live feed.Feed[verdict.TargetID, check.Result]
	// backlog writes the changed records of targets to the store. It also writes the list of gaps
	// (times in which no coordinator ran).
	backlog *backlog.Writer[recordID]
	// unstoredSince is when the first commit of backlog began after the last one that succeeded, or
	// nil.
	unstoredSince atomic.Pointer[time.Time]
	// frames writes the latency history to the store. One frame has the latencies of all targets
	// for one interval. skipping is true while the store has no room for frames.
	frames   *backlog.Writer[int]
	skipping atomic.Bool

	mu       sync.Mutex
	table    *verdict.Table
	calendar calendar
	// reported has the checks of the table and of its archive, by namespace and name.
	reported ordered.Index[spec.ObjectName]
	// pruned is when the table's archive was last pruned, in steady time.
	pruned time.Time
	// clock has the offset at which the table's wall times are.
	clock clockRecord
	// gaps has the intervals in which no coordinator ran. lastRun is the last time at which a
	// coordinator ran, or zero if that is unknown.
	// Both are in steady time.
	gaps    []uptime.Gap
	lastRun time.Time
	// synced has, for each family (type of store record), the view that syncLocked last read. Each
	// view contains only its own family, so it does not keep other old records in memory.
	synced  map[store.Family]*store.View
	streams map[string]*stream
	// recordedURLs has the URLs that had a stored record when this coordinator became the leader,
	// by the UID of their check. syncCheck deletes an entry when it has passed the check to the
	// table.
	recordedURLs map[string][]string
	// staleNodes has the nodes whose stream has opened or closed since the last sync.
	staleNodes map[string]bool
	// outposts has the time at which the last stream of each outpost ended. If none has ended yet,
	// the value is the time at which this coordinator first saw the outpost in the store. The times
	// are in steady time.
	outposts map[string]time.Time
	// streamRates limits how often each outpost may open a new stream.
	streamRates map[string]*rate.Limiter
	// unreported has the changed checks that Deps.Changed has not been told about yet.
	unreported map[spec.ObjectName]bool
	watches    map[*Watch]bool
	trials     map[uint64]*trial
	lastTrial  uint64
}

// New returns Checks with the stored verdicts. The cache must be filled.
func New(deps Deps) *Checks {
	if deps.Returning == nil {
		deps.Returning = func(string) bool { return false }
	}
	if deps.ConfirmTerm == nil {
		deps.ConfirmTerm = func(context.Context) error { return nil }
	}
	if deps.Clock == nil {
		deps.Clock = clock.New(clock.Runtime(), 0)
	}
	c := &Checks{
		deps:           deps,
		woken:          make(chan struct{}, 1),
		transitioned:   make(chan struct{}, 1),
		outpostChanged: make(chan struct{}, 1),
		scraping:       make(chan struct{}, 1),
		turn:           make(chan struct{}, 1),
		synced:         map[store.Family]*store.View{},
		streams:        map[string]*stream{},
		staleNodes:     map[string]bool{},
		outposts:       map[string]time.Time{},
		streamRates:    map[string]*rate.Limiter{},
		unreported:     map[spec.ObjectName]bool{},
		watches:        map[*Watch]bool{},
		trials:         map[uint64]*trial{},
	}
	c.backlog = backlog.New(backlog.Owner[recordID]{
		Mutex: &c.mu, Record: c.recordLocked, Companion: c.archiveRemovedLocked, Urgent: recordID.isPush, Commit: c.commitRecords,
		Log: deps.Log.With("records", "verdicts of checks"),
	})
	c.recordedURLs = recordedURLs(deps.Cache.View())
	c.table = verdict.New()
	c.loadFrames()
	c.loadArchive()
	c.loadGroups()
	now := c.loadClock().Steady()
	c.loadGaps(now)
	c.lastRun = spec.Earlier(deps.LastRun.Round(0), now)
	return c
}

// Run keeps the assignments and verdicts current, and stores their changes. It returns when ctx
// ends.
func (c *Checks) Run(ctx context.Context) error {
	var workers sync.WaitGroup
	for _, work := range []func(context.Context){c.backlog.Run, c.frames.Run, c.judgeOutposts, c.reportChanges} {
		workers.Go(func() { work(ctx) })
	}
	tick := time.Tick(time.Second)
	tickDue := false
	for ctx.Err() == nil {
		changed := c.deps.Cache.Changed()
		if tickDue {
			c.tick()
			tickDue = false
		} else {
			c.Do(func(*verdict.Table, time.Time) {}) // Do passes the store's changes to the table
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-c.woken:
		case <-tick:
			tickDue = true
		}
		wake.Sleep(ctx, syncPause)
	}
	c.mu.Lock()
	for _, stream := range c.streams {
		stream.cancel(errStopping)
	}
	c.mu.Unlock()
	workers.Wait()
	return nil
}

// Do calls f with the table, which then includes all writes that the store's cache has seen. f must
// be quick and must not keep the table, because votes wait while it runs.
func (c *Checks) Do(f func(table *verdict.Table, now time.Time)) { c.doFor(nil, f) }

// doFor is like Do, but is meant for the messages of one agent's stream. Do first copies the
// store's changes to the table (syncLocked).
// That can visit all nodes and targets, which is too slow for every message. So doFor does it only
// if the table does not know the stream yet, or if a maintenance window has changed. Run copies all
// other changes.
func (c *Checks) doFor(stream *stream, f func(table *verdict.Table, now time.Time)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	reading := c.readClockLocked()
	c.noteGapLocked(reading.Steady())
	now := reading.Wall
	// A maintenance window may open between two ticks of Run. Sync in that case too, so that the
	// check is already paused when the next vote is applied.
	if stream == nil || c.staleNodes[stream.node] || c.calendar.due(now) {
		c.syncLocked(now)
	}
	f(c.table, now)
	c.publishLocked()
}

// inTurn runs work that evaluates up to a thousand targets: one message of a stream, or a part of
// a tick. The work must release the lock after each verdict.BatchSize targets.
//
// In a large outage, each stream has such work at all times. A list takes the lock hundreds of
// times, and must not wait for all streams every time. So only one of them competes for the lock.
// A tick takes turns too, so it never judges a node by a part of its message.
func (c *Checks) inTurn(work func()) {
	c.turn <- struct{}{}
	defer func() { <-c.turn }()
	work()
}

// tick applies the passage of time. Each of its turns has as many evaluations as the largest
// message. With fewer, busy streams would starve it.
func (c *Checks) tick() {
	const batchesPerTurn = wire.MaxVoteReports / verdict.BatchSize
	begun, more := false, true
	evaluateBatch := func(table *verdict.Table, now time.Time) {
		if !begun {
			begun = true
			table.Await(c.deps.Returning, now)
			table.BeginTick(now)
			c.pruneArchiveLocked()
		}
		more = table.ContinueTick(now)
	}
	for more {
		c.inTurn(func() {
			for i := 0; more && i < batchesPerTurn; i++ {
				c.Do(evaluateBatch)
			}
		})
	}
}

// Targets returns the current state of a check's targets, sorted by node and URL. It is empty if
// the check does not exist.
func (c *Checks) Targets(name spec.ObjectName) []*check.TargetStatus {
	ids := c.IDs(ordered.Range{Prefix: ordered.Key(name.Namespace, name.Name)})
	return ordered.Values(Read(c, ids, func(table *verdict.Table, id verdict.TargetID, now time.Time) (*check.TargetStatus, bool) {
		target := table.Target(id, now)
		return target, target != nil
	}))
}

// Status returns the status of a check; see verdict.Table.SummaryOf. It is zero if the check was
// deleted, even if a new one has its name.
func (c *Checks) Status(chk *check.Check) check.Status {
	var sum verdict.Summary
	var remaining []*verdict.Section
	addBatch := func(table *verdict.Table, now time.Time) {
		n := min(len(remaining), sectionsPerLock)
		for _, section := range remaining[:n] {
			sum.Add(table.SummaryOf(section, now))
		}
		remaining = remaining[n:]
	}
	// Do makes system calls to read the clock. So a small check, of which a list may have
	// thousands, calls it only once.
	c.Do(func(table *verdict.Table, now time.Time) {
		if current := table.Check(chk.Key()); current != nil && current.UID == chk.UID {
			remaining = table.Sections(chk.Key())
			addBatch(table, now)
		}
	})
	for len(remaining) > 0 {
		c.Do(addBatch)
	}
	return sum.Status()
}

// Serving returns the IPv4 addresses among a check's targets, and whether each may get traffic. See
// verdict.Table.Serving.
func (c *Checks) Serving(name spec.ObjectName) (serving map[netip.Addr]bool) {
	c.Do(func(table *verdict.Table, _ time.Time) { serving = table.Serving(name) })
	return serving
}

// syncLocked passes the changes of nodes, checks, Secrets and maintenance windows to the table.
func (c *Checks) syncLocked(now time.Time) {
	view := c.deps.Cache.View()
	last := c.synced[store.Checks]
	storeUnchanged := last != nil && last.Revision() == view.Revision()
	if storeUnchanged && len(c.staleNodes) == 0 && !c.calendar.due(now) {
		return
	}
	for name := range c.takeChanged(view, store.Nodes, store.NodeInfo, store.NodeStatus) {
		c.staleNodes[name.Name] = true
	}
	for name := range c.staleNodes {
		c.syncNode(view, name, now)
	}
	nodesChanged := len(c.staleNodes) > 0
	clear(c.staleNodes)
	checks := c.takeChanged(view, store.Checks)
	if secrets := c.takeChanged(view, store.Secrets); len(secrets) > 0 {
		for chk := range store.AllOf[*check.Check](view, store.Checks) {
			for _, name := range chk.Spec.Probe.Secrets() {
				if secrets[spec.ObjectName{Namespace: chk.Namespace, Name: name}] {
					checks[chk.Key()] = true
				}
			}
		}
	}
	if len(c.takeChanged(view, store.Notices)) > 0 || c.calendar.due(now) {
		notices := c.calendar.update(view, now)
		// The status of a notice is not stored, so tell its watchers that it has changed.
		for _, notice := range notices {
			c.deps.Cache.Touch(store.Notices, slices.Values([]spec.ObjectName{notice.Key()}))
		}
		for chk := range store.AllOf[*check.Check](view, store.Checks) {
			if slices.ContainsFunc(notices, func(n *check.Notice) bool { return n.Selects(chk) }) {
				checks[chk.Key()] = true
				// The check's status has the name of the notice that pauses the check. That name
				// can change while the check stays paused, and the table does not report such a
				// change. So report it here.
				c.unreported[chk.Key()] = true
				wake.Notify(c.transitioned)
			}
		}
	}
	for name := range checks {
		c.syncCheck(view, name, now)
		// A new leader first adopts the records of deleted checks, whose names may be in use again.
		if last != nil {
			c.describeLocked(name, now)
		}
	}
	// Reassign visits all nodes, so skip it if nothing has changed.
	if nodesChanged || len(checks) > 0 {
		c.table.Reassign(now)
		if c.table.UpdateGroups() {
			c.backlog.MarkLocked(recordID{key: groupsKey})
		}
	}
	if last == nil {
		c.finishRemovalsLocked(view, now)
	}
}

// takeChanged returns the names of the records that have changed since the last call for their
// family.
func (c *Checks) takeChanged(view *store.View, families ...store.Family) map[spec.ObjectName]bool {
	names := map[spec.ObjectName]bool{}
	for _, family := range families {
		if c.synced[family] == nil {
			c.synced[family] = &store.View{}
		}
		for key := range view.Since(c.synced[family], family) {
			names[key.ObjectName()] = true
		}
		c.synced[family] = view.Only(family)
	}
	return names
}

func (c *Checks) syncNode(view *store.View, name string, now time.Time) {
	node, _ := fleet.LookupNode(view, name)
	stream := c.streams[name]
	if stream != nil {
		// Deleting a node revokes its certificate. Its open stream must then end.
		if _, err := c.deps.Caller(stream.ctx); err != nil {
			stream.cancel(err)
		}
	}
	if !node.Outpost() {
		delete(c.outposts, name)
		delete(c.streamRates, name)
	} else {
		if c.outposts[name].IsZero() {
			c.outposts[name] = now.Add(-c.clock.Offset)
		}
		wake.Notify(c.outpostChanged)
	}
	if node.Info == nil {
		c.table.RemoveNode(name)
		return
	}
	update := voters.Node{
		Name: name, Labels: node.Meta().Labels, Handlers: node.Info.CheckHandlers, Version: node.Info.CheckVersion, Outpost: node.Outpost(),
		Trace: node.Info.CheckTrace, Ephemeral: node.Ephemeral(), Retiring: node.Retiring(),
	}
	healthy := node.Status == nil || node.Verdict().Renews()
	if !healthy {
		update.UnreadySince = c.wallLocked(c.clock.lostAt(name, node.Status.Since))
	}
	if stream != nil {
		update.Connected = c.wallLocked(stream.opened)
		// An outpost is ready as soon as its stream is open. Its stored status is ignored,
		// because that status is updated only later.
		update.Ready = healthy || node.Outpost()
	} else {
		update.Lost = node.Verdict() == spec.VerdictLost
	}
	// The services of a machine stop during its shutdown, while the agent still probes them.
	if node.Retiring() {
		update.Ready = false
		update.Lost = true
	}
	c.table.SetNode(update, now)
}

// secretValue returns one value of a Secret, and reports whether the Secret and its key exist.
func secretValue(view *store.View, namespace, name, key string) (value []byte, exists bool) {
	if secret, _, ok := store.Get[*spec.Secret](view, store.Key{Family: store.Secrets, Namespace: namespace, Name: name}); ok {
		value, exists = secret.Data[key]
	}
	return value, exists
}

// secretsDigest returns a text that changes with each Secret value that the check uses. A new label
// or annotation of a Secret does not change it, so the check keeps its votes.
func secretsDigest(view *store.View, chk *check.Check) string {
	digests := map[string]uint64{}
	for _, ref := range chk.Spec.Probe.SecretKeys() {
		if value, exists := secretValue(view, chk.Namespace, ref.Name, ref.Key); exists {
			digests[ref.String()] = wire.Digest(string(value))
		}
	}
	return fmt.Sprint(digests)
}

func (c *Checks) syncCheck(view *store.View, name spec.ObjectName, now time.Time) {
	chk, _, ok := store.Get[*check.Check](view, store.Checks.Key(name))
	if !ok {
		c.table.RemoveCheck(name, now)
		return
	}
	chk = c.calendar.pause(chk)
	secrets := secretsDigest(view, chk)
	if chk.Spec.Probe.Push != nil {
		secrets = TokenOf(view, chk)
	}
	known := c.table.Check(name) != nil
	stored := func(id verdict.TargetID) *check.TargetRecord {
		// The table already has the check, so an edit has just added this URL. Ignore any stored
		// record for the URL. Such a record is from an earlier use of the URL, and is about to be
		// deleted.
		if known {
			return nil
		}
		record, _, _ := store.Get[*check.TargetRecord](view, recordKey(id))
		return record
	}
	// The previous leader may have stopped after a user edited the URLs, but before it updated the
	// records. In that case, add the check with its old URLs first. The table then sees the edit,
	// and a replaced URL keeps its history.
	if urls := c.recordedURLs[chk.UID]; urls != nil && !slices.Equal(slices.Sorted(slices.Values(chk.Spec.Targets)), urls) {
		before := *chk
		before.Spec.Targets = urls
		c.table.SetCheck(&before, "", stored, now)
	}
	delete(c.recordedURLs, chk.UID)
	c.table.SetCheck(chk, secrets, stored, now)
}

// publishLocked passes the table's changes to the streams, the watches and the writer of records.
func (c *Checks) publishLocked() {
	changes := c.table.Take()
	for node, checks := range changes.Assignments {
		if stream := c.streams[node]; stream != nil {
			maps.Copy(stream.checks, checks)
			wake.Notify(stream.woken)
		}
	}
	for node, handles := range changes.Triggers {
		if stream := c.streams[node]; stream != nil {
			for _, handle := range handles {
				stream.triggers[handle] = true
			}
			wake.Notify(stream.woken)
		}
	}
	for _, request := range c.table.TakeTraceRequests() {
		// Limit the queue, because the agent may have stopped reading its stream.
		if stream := c.streams[request.Node]; stream != nil && len(stream.trials) < maxTrialAttempts {
			check := c.assignment(request.Check, []verdict.AssignedTarget{request.Target})
			check.Secrets = nil
			stream.trials = append(stream.trials, &agentv1.Trial{Check: check, Trace: true, TraceAddress: request.Address})
			wake.Notify(stream.woken)
		}
	}
	for id, recordChanged := range changes.Targets {
		if recordChanged {
			c.backlog.MarkLocked(recordID{target: id})
			c.unreported[id.Check] = true
			wake.Notify(c.transitioned)
		}
		for watch := range c.watches {
			watch.add(id)
		}
	}
}
