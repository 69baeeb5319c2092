// Package probes keeps the verdict and the recent attempts of every probe in the cluster. Package
// agentapi writes the agents' results to a Table, and the API lists and watches it.
//
// Attempts are only in memory. Each change of a verdict also goes to the pod's record in the store
// (changes.go). A new coordinator fills its Table from these records, so it can answer before any
// agent has connected.
package probes

import (
	"cmp"
	"iter"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unique"

	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// RingSize is the number of attempts kept per probe.
	RingSize = 8
	// maxText limits each text that is kept from an agent, in bytes. The rest is cut off.
	maxText = 2 << 10
)

// Key identifies a probe during one placement of its pod on a node.
type Key struct {
	spec.ProbeID
	// Epoch increases each time the pod is bound to a node. After a pod has moved, updates from its
	// previous node have an old epoch and are ignored.
	Epoch int64
}

// Row is the state of one probe, with the node that runs it.
type Row struct {
	spec.ProbeState
	Node  string
	Epoch int64
	// Stale means that the verdict may be out of date. See Table.SetStale.
	Stale bool
}

// Filter selects probes. Empty fields match everything.
type Filter struct {
	Namespace, Pod, Node string
	// Match is an optional extra condition. It runs under the table's lock, so it must not block or
	// call the table.
	Match func(*Row) bool
}

func (f *Filter) matches(e *entry) bool {
	switch {
	case f.Namespace != "" && f.Namespace != e.pod.name.Namespace,
		f.Pod != "" && f.Pod != e.pod.name.Name,
		f.Node != "" && f.Node != e.pod.node:
		return false
	}
	if f.Match == nil {
		return true
	}
	r := e.row()
	return f.Match(&r)
}

// ChangeType tells a subscriber whether a probe's [Row] was added, modified or deleted.
type ChangeType uint8

const (
	// Added means that the probe is new or has started to match the filter.
	Added ChangeType = iota
	// Modified means that the probe's state changed and still matches the filter.
	Modified
	// Deleted means that the probe was removed or no longer matches the filter.
	Deleted
)

// Change describes a probe that was added, modified or deleted.
type Change struct {
	Type ChangeType
	Row  Row
}

// pod contains the data that all probes of a pod share, which saves memory in large clusters.
type pod struct {
	uid   string
	name  spec.ObjectName
	node  string
	epoch int64
	stale bool
	// gone is true once the pod was removed from the table.
	gone bool
	// probes is sorted by container and kind. The slice is never reallocated, because Handle values
	// point to its elements.
	probes []entry
}

// entry is the state of one probe. With hundreds of thousands of probes, CPU cache misses are the
// main cost of recording a result. To reduce the misses, all fields needed for recording are at the
// start of this struct.
type entry struct {
	// epoch is a copy of pod.epoch, which increases when the pod moves. It is noEpoch after the pod
	// was removed.
	epoch int64
	// received is the time at which the latest attempt arrived, relative to Table.created.
	received time.Duration
	// n is the total number of attempts.
	n       int
	run     int32
	kind    spec.ProbeKind
	verdict spec.Result
	// texts contains the output, answer and container instance of each attempt in the ring buffer.
	// It is allocated on first use, because agents send these strings only when a verdict changes.
	texts   *[RingSize]text
	ring    [RingSize]sample
	pod     *pod
	details unique.Handle[details]
	since   time.Time
	cause   *spec.Attempt
}

// details contains the fields that are equal for many probes.
type details struct {
	container, handler, errored string
	period                      time.Duration
}

// noEpoch is the epoch of a removed probe. It makes every Handle of that probe invalid.
const noEpoch = -1

func (e *entry) id() spec.ProbeID {
	return spec.ProbeID{PodUID: e.pod.uid, Container: e.details.Value().container, Kind: e.kind}
}

// row returns the probe's state without its last attempt.
func (e *entry) row() Row {
	d := e.details.Value()
	return Row{
		ProbeState: spec.ProbeState{
			ID: e.id(), Pod: e.pod.name, Handler: d.handler, Period: d.period, Verdict: e.verdict, Since: e.since, RunLength: e.run,
			ErroredReason: d.errored, Cause: e.cause,
		},
		Node: e.pod.node, Epoch: e.pod.epoch, Stale: e.pod.stale,
	}
}

// sample is a compact form of an attempt, without strings. Durations are in µs. The fields cpu and
// lag store the real value plus 1, so that 0 can mean unknown.
type sample struct {
	start              int64 // ns since 1970
	duration, cpu, lag uint32
	outcome, result    uint8
	httpStatus         uint16
}

type text struct{ instance, output, answer string }

// clip limits s to maxText bytes.
func clip(s string) string {
	if len(s) <= maxText {
		return s
	}
	return strings.Clone(excerpt.Head(s, maxText))
}

func micros(d time.Duration) uint32 { return uint32(min(max(d/time.Microsecond, 0), math.MaxUint32)) }

func microsOrNone(d time.Duration) uint32 {
	if d < 0 {
		return 0
	}
	return micros(d + time.Microsecond)
}

func orNone(us uint32) time.Duration {
	if us == 0 {
		return -1
	}
	return time.Duration(us-1) * time.Microsecond
}

// put stores attempt number i in the ring buffer.
func (e *entry) put(i int, a *spec.Attempt) {
	i %= RingSize
	e.ring[i] = sample{
		start: a.Start.UnixNano(), duration: micros(a.Duration), cpu: microsOrNone(a.CPU), lag: microsOrNone(a.Lag), outcome: uint8(a.Outcome),
		result: uint8(a.Result), httpStatus: uint16(a.HTTPStatus),
	}
	t := text{clip(a.Instance), clip(a.Output), strings.Clone(excerpt.Head(a.Answer, spec.MaxAnswer))}
	if e.texts == nil && t != (text{}) {
		e.texts = &[RingSize]text{}
	}
	if e.texts != nil {
		e.texts[i] = t
	}
}

// at returns attempt number i, which must still be in the ring buffer.
func (e *entry) at(i int) spec.Attempt {
	i %= RingSize
	s := &e.ring[i]
	a := spec.Attempt{
		Start: time.Unix(0, s.start), Duration: time.Duration(s.duration) * time.Microsecond, CPU: orNone(s.cpu), Lag: orNone(s.lag),
		Outcome: spec.Outcome(s.outcome), Result: spec.Result(s.result), HTTPStatus: int32(s.httpStatus),
	}
	if e.texts != nil {
		a.Instance, a.Output = e.texts[i].instance, e.texts[i].output
		a.Answer = e.texts[i].answer
	}
	return a
}

// newest returns the latest attempt, or nil if there is none.
func (e *entry) newest() *sample {
	if e.n == 0 {
		return nil
	}
	return &e.ring[(e.n-1)%RingSize]
}

// rowWithLast returns the probe's state including its last attempt. A coordinator that has just
// started has no attempts. It then uses the stored attempt that caused the verdict.
func (e *entry) rowWithLast() Row {
	r := e.row()
	r.Last = e.cause
	if e.n > 0 {
		last := e.at(e.n - 1)
		r.Last = &last
	}
	return r
}

// Handle is a direct reference to one probe. It saves a table lookup for each result. A Handle
// becomes invalid when the pod is removed or gets a new epoch (is bound to a node again). The zero
// Handle does not refer to any probe.
type Handle struct {
	e     *entry
	epoch int64
}

// live returns the probe's state. It returns nil if the pod was removed, or was bound to a node
// again since the Handle was created.
func (h Handle) live() *entry {
	if h.e == nil || h.e.epoch != h.epoch {
		return nil
	}
	return h.e
}

// Table contains the state of all probes. It is safe for concurrent use, and slow subscribers never
// block it.
type Table struct {
	created time.Time

	mu   sync.Mutex
	pods map[string]*pod // by uid
	// reporting has the nodes whose verdicts are up to date. The verdicts of all other nodes are
	// stale.
	reporting map[string]bool
	// unstored has the changes that the store may not have yet, by pod UID. An entry stays even if
	// its pod is removed from the table.
	unstored map[string]*Unstored
	subs     map[*Subscription]struct{}
	// order has the pods by pod.sortKey.
	order ordered.Index[*pod]
	// verdicts counts the probes by verdict.
	verdicts [3]int
	// totalAttempts counts the attempts recorded by Observe.
	totalAttempts int64
}

// New returns an empty table.
func New() *Table {
	return &Table{
		created: time.Now(), pods: map[string]*pod{}, reporting: map[string]bool{}, unstored: map[string]*Unstored{},
		subs: map[*Subscription]struct{}{},
	}
}

// SetStale sets whether the probe verdicts from a node are stale (may be out of date), and notifies
// subscribers of a change. uids lists the node's pods. The verdicts of a node are stale until the
// first call of SetStale for that node.
func (t *Table) SetStale(node string, stale bool, uids []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.reporting, node)
	if !stale {
		t.reporting[node] = true
	}
	for _, uid := range uids {
		t.updateStaleLocked(t.pods[uid])
	}
}

// updateStaleLocked marks a pod as stale or not, depending on its node, and notifies subscribers of
// a change. p may be nil.
func (t *Table) updateStaleLocked(p *pod) {
	if p == nil {
		return
	}
	if stale := !t.reporting[p.node]; p.stale != stale {
		p.stale = stale
		for i := range p.probes {
			t.notify(&p.probes[i])
		}
	}
}

// find returns the state of a probe, or nil.
func (t *Table) find(id spec.ProbeID) *entry {
	if p := t.pods[id.PodUID]; p != nil {
		for i := range p.probes {
			if e := &p.probes[i]; e.id() == id {
				return e
			}
		}
	}
	return nil
}

// Declare sets the probes of a pod that is bound to the given node. The epoch increases each time
// the pod is bound, and calls with an older epoch are ignored. The probes keep their state if
// nothing has changed since the previous call. Otherwise their state is reset. Declare sorts the
// caller's slice in place.
func (t *Table) Declare(uid string, name spec.ObjectName, node string, epoch int64, probes []spec.ProbeState) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.pods[uid]
	if p != nil && epoch < p.epoch {
		return
	}
	slices.SortFunc(probes, func(a, b spec.ProbeState) int {
		return cmp.Or(cmp.Compare(a.ID.Container, b.ID.Container), cmp.Compare(a.ID.Kind, b.ID.Kind))
	})
	fresh := p == nil || p.name != name || !p.has(probes)
	if fresh {
		t.forget(p)
		if len(probes) == 0 {
			return
		}
		p = &pod{uid: uid, name: name, probes: make([]entry, len(probes))}
		t.pods[uid] = p
		t.order.Set(p.sortKey(), p)
	}
	if !fresh && p.epoch == epoch && p.node == node {
		// The last call of SetStale for this node may not have listed this pod, so update the pod
		// now.
		t.updateStaleLocked(p)
		return
	}
	p.epoch = epoch
	p.node = node
	p.stale = !t.reporting[node]
	for i := range probes {
		state := &probes[i]
		e := &p.probes[i]
		if !fresh {
			t.verdicts[e.verdict]--
		}
		t.verdicts[state.Verdict]++
		*e = entry{
			epoch: epoch, pod: p, kind: state.ID.Kind, verdict: state.Verdict, since: state.Since, run: state.RunLength, cause: state.Cause,
			details: unique.Make(details{state.ID.Container, state.Handler, state.ErroredReason, state.Period}),
		}
		t.notify(e)
	}
}

// has reports whether the pod has exactly these probes.
func (p *pod) has(probes []spec.ProbeState) bool {
	if len(p.probes) != len(probes) {
		return false
	}
	for i := range probes {
		state := &probes[i]
		e := &p.probes[i]
		d := e.details.Value()
		if d.container != state.ID.Container || e.kind != state.ID.Kind || d.handler != state.Handler || d.period != state.Period {
			return false
		}
	}
	return true
}

// forget removes a pod and its probes. p may be nil.
func (t *Table) forget(p *pod) {
	if p == nil {
		return
	}
	delete(t.pods, p.uid)
	p.gone = true
	for i := range p.probes {
		e := &p.probes[i]
		e.epoch = noEpoch
		t.verdicts[e.verdict]--
		t.notify(e)
	}
	t.order.Delete(p.sortKey())
}

// Forget removes a pod's probes. It does nothing if the pod has been bound to a node again since
// the given epoch, and so has a higher one.
func (t *Table) Forget(uid string, epoch int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.pods[uid]; p != nil && p.epoch <= epoch {
		t.forget(p)
	}
}

// Keep removes each pod for which stays(uid) returns false. A pod's epoch is the store revision at
// which it was bound to its node. Pods with a higher epoch than the given one are always kept.
func (t *Table) Keep(stays func(uid string) bool, epoch int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for uid, p := range t.pods {
		if p.epoch <= epoch && !stays(uid) {
			t.forget(p)
		}
	}
}

// Handle returns a direct reference to a probe. Updates through the reference are ignored once the
// pod's epoch differs from k.Epoch, for example after the pod has moved.
func (t *Table) Handle(k Key) Handle {
	t.mu.Lock()
	defer t.mu.Unlock()
	return Handle{t.find(k.ProbeID), k.Epoch}
}

// HandleOn is like Handle, but returns the zero Handle unless the probe's pod is bound to the node.
// Use it for an agent's Key.
func (t *Table) HandleOn(node string, k Key) Handle {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.find(k.ProbeID); e != nil && e.pod.node == node && e.epoch == k.Epoch {
		return Handle{e, k.Epoch}
	}
	return Handle{}
}

// Observe records probe attempts. The attempts of each probe must be in chronological order.
// Observe does not change verdicts. It copies each attempt, so the iterator may reuse the value.
func (t *Table) Observe(attempts iter.Seq2[Handle, *spec.Attempt]) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Since(t.created)
	for h, a := range attempts {
		e := h.live()
		if e == nil {
			continue
		}
		last := e.newest()
		if last != nil && a.Output == "" && last.start == a.Start.UnixNano() {
			continue // SetVerdict has already stored this attempt, including its output
		}
		if a.Result != spec.ResultUnknown {
			// e.run counts the consecutive attempts with the same result. Compare the result with
			// that of the previous attempt, or with the verdict if there is no previous attempt.
			continuesRun := a.Result == e.verdict
			if last != nil {
				continuesRun = last.result == uint8(a.Result)
			}
			if continuesRun {
				e.run++
			} else {
				e.run = 1
			}
		}
		e.put(e.n, a)
		e.n++
		e.received = now
		t.totalAttempts++
	}
}

// SetVerdict records the probe state that an agent reports, and notifies subscribers if the state
// has changed. If the verdict is new, or the attempt that caused it, SetVerdict also queues the
// change for the store (see [Unstored]).
func (t *Table) SetVerdict(h Handle, s *spec.ProbeState) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := h.live()
	if e == nil {
		return
	}
	// A restarted agent does not know when or why a verdict was reached. If the verdict is the
	// same, keep the table's time and cause.
	agentForgot := s.Reason == spec.ReasonAgentRestarted && s.Cause == nil
	if agentForgot && s.Verdict == e.verdict && !e.since.IsZero() {
		return
	}
	changed := e.verdict != s.Verdict || !e.since.Equal(s.Since) || !sameAttempt(e.cause, s.Cause)
	if changed {
		e.cause = s.Cause.AsCause()
		t.addUnstoredLocked(e, s)
	}
	d := e.details.Value()
	d.errored = clip(s.ErroredReason)
	changed = changed || d != e.details.Value()
	t.verdicts[e.verdict]--
	t.verdicts[s.Verdict]++
	e.verdict = s.Verdict
	e.since = s.Since
	e.details = unique.Make(d)
	if last := e.newest(); s.Last != nil && (last == nil || last.start <= s.Last.Start.UnixNano()) {
		if last == nil || last.start != s.Last.Start.UnixNano() {
			e.n++
			e.received = time.Since(t.created)
		}
		e.put(e.n-1, s.Last)
	}
	e.run = s.RunLength
	if changed {
		t.notify(e)
	}
}

// Digests returns a hash of each probe's state (see wire.VerdictDigest), or 0 for an invalid
// handle.
func (t *Table) Digests(probes []Handle) []uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	digests := make([]uint64, len(probes))
	for i, h := range probes {
		if e := h.live(); e != nil {
			digests[i] = wire.VerdictDigest(new(e.row().ProbeState))
		}
	}
	return digests
}

// NamedDigests returns the sorted hashes of all probes of the given pods (see
// wire.NamedVerdictDigest). It skips unknown pods.
func (t *Table) NamedDigests(uids []string) []uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	var digests []uint64
	for _, uid := range uids {
		p := t.pods[uid]
		if p == nil {
			continue
		}
		for i := range p.probes {
			row := p.probes[i].row()
			digests = append(digests, wire.NamedVerdictDigest(&row.ProbeState, row.Epoch))
		}
	}
	slices.Sort(digests)
	return digests
}

// SetRunLength sets the number of consecutive attempts with the same result. Call it instead of
// SetVerdict if the agent has confirmed that the probe's hash (see Digests) matches its own state.
// All other fields are then already up to date.
func (t *Table) SetRunLength(h Handle, n int32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := h.live(); e != nil {
		e.run = n
	}
}

// TotalAttempts returns the total number of attempts that Observe has recorded.
func (t *Table) TotalAttempts() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.totalAttempts
}

// Count returns the number of probes with the verdict r.
func (t *Table) Count(r spec.Result) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.verdicts[r]
}

func (p *pod) sortKey() string { return ordered.Key(p.name.Namespace, p.name.Name, p.uid) }

// sortKey begins with the sort key of the probe's pod, which has podKeyParts parts.
func (r *Row) sortKey() string {
	return ordered.Key(r.Pod.Namespace, r.Pod.Name, r.ID.PodUID, r.ID.Container, strconv.Itoa(int(r.ID.Kind)))
}

const podKeyParts = 3

// List returns all rows of Scan.
func (t *Table) List(f Filter) []Row { return ordered.Values(t.Scan(f, "")) }

// Scan returns the probes that match f and whose keys are greater than after. They are sorted by
// namespace, pod name, pod UID, container and probe kind.
func (t *Table) Scan(f Filter, after string) iter.Seq2[string, Row] {
	// The pod of that key may have further probes, so begin just before it.
	parts := strings.SplitN(after, ordered.Separator, podKeyParts+1)
	beforePod := strings.Join(parts[:min(len(parts), podKeyParts)], ordered.Separator)
	return func(yield func(string, Row) bool) {
		for _, row := range readMatching(t, f, beforePod, (*entry).rowWithLast) {
			if key := row.sortKey(); key > after && !yield(key, row) {
				return
			}
		}
	}
}

// readMatching calls read under the lock, for the matching probes of the pods after a key. The
// renewals of leases bring attempts and so need that lock. They wait for only one batch.
func readMatching[T any](t *Table, f Filter, after string, read func(*entry) T) iter.Seq2[string, T] {
	t.mu.Lock()
	pods := t.order.Scan(ordered.Range{Prefix: ordered.Prefix(f.Namespace, f.Pod), After: after})
	t.mu.Unlock()
	return ordered.Read(entries(pods), ordered.With(&t.mu), func(e *entry) (result T, ok bool) {
		if e.pod.gone || !f.matches(e) {
			return result, false
		}
		return read(e), true
	})
}

func entries(pods iter.Seq2[string, *pod]) iter.Seq2[string, *entry] {
	return func(yield func(string, *entry) bool) {
		for key, p := range pods {
			for i := range p.probes {
				if !yield(key, &p.probes[i]) {
					return
				}
			}
		}
	}
}

// Recent returns up to RingSize attempts of a probe, oldest first.
func (t *Table) Recent(id spec.ProbeID) []spec.Attempt {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.find(id)
	if e == nil {
		return nil
	}
	out := make([]spec.Attempt, 0, RingSize)
	for i := max(0, e.n-RingSize); i < e.n; i++ {
		out = append(out, e.at(i))
	}
	return out
}

// Subscription delivers changes of probe states to one watcher. It queues at most one change per
// probe, by merging repeated changes. A slow watcher therefore never has to be disconnected.
type Subscription struct {
	t      *Table
	c      chan struct{}
	filter Filter
	// delivered contains the rows that the watcher has received.
	delivered map[*entry]bool
	// changed contains the probes with changes that the subscriber has not received yet.
	changed map[*entry]bool
	// order is the queue of probes whose changes are waiting to be delivered.
	order []*entry
	// initial is the number of probes whose initial state is still waiting in the queue.
	initial int
	// skipped is the number of queued rows that no longer need to be delivered.
	skipped int
}

// Subscribe watches the probes that match the filter. The subscription first delivers the current
// state of each probe, in sorted order. The caller must close the subscription.
func (t *Table) Subscribe(f Filter) *Subscription {
	s := &Subscription{t: t, c: make(chan struct{}, 1), filter: f, delivered: map[*entry]bool{}, changed: map[*entry]bool{}}
	t.mu.Lock()
	t.subs[s] = struct{}{}
	t.mu.Unlock()

	queue := ordered.Values(readMatching(t, f, "", func(e *entry) *entry { return e }))
	queued := make(map[*entry]bool, len(queue))
	for _, e := range queue {
		queued[e] = true
	}

	// Other probes may have begun to match during the scan. They follow the initial ones.
	t.mu.Lock()
	defer t.mu.Unlock()
	s.initial = len(queue)
	for _, e := range s.order {
		if s.changed[e] && !queued[e] {
			queued[e] = true
			queue = append(queue, e)
		}
	}
	s.order, s.changed = queue, queued
	s.skipped = 0
	return s
}

// C returns a channel that is notified when Take has new changes.
func (s *Subscription) C() <-chan struct{} { return s.c }

// Take returns up to n pending changes without blocking.
func (s *Subscription) Take(n int) (changes []Change) {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	changes = slices.Grow(changes, min(n, len(s.order)))
	for len(s.order) > 0 && len(changes) < n {
		e := s.order[0]
		s.order = s.order[1:]
		s.initial = max(0, s.initial-1)
		if !s.changed[e] {
			s.skipped--
			continue
		}
		delete(s.changed, e)
		was := s.delivered[e]
		is := !e.pod.gone && s.filter.matches(e)
		switch {
		case was && is:
			changes = append(changes, Change{Modified, e.rowWithLast()})
		case is:
			s.delivered[e] = true
			changes = append(changes, Change{Added, e.rowWithLast()})
		case was:
			delete(s.delivered, e)
			changes = append(changes, Change{Deleted, e.rowWithLast()})
		}
	}
	// The queue is empty. Free its memory, because a map never shrinks, and the initial list may
	// have put every probe into it.
	if len(s.order) == 0 && len(changes) > 0 {
		s.order = nil
		s.changed = map[*entry]bool{}
	}
	return changes
}

// Synced reports whether Take has returned all rows that matched when the subscription started.
func (s *Subscription) Synced() bool {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	return s.initial == 0
}

// Close ends the subscription.
func (s *Subscription) Close() {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	delete(s.t.subs, s)
}

// drop takes a removed probe out of the watcher's queue, so that removed probes do not pile up
// while a watcher is stalled. Call it only for a probe that the watcher has never received.
func (s *Subscription) drop(e *entry) {
	if !s.changed[e] {
		return
	}
	delete(s.changed, e)
	s.skipped++
	if s.skipped <= len(s.order)/2 {
		return
	}
	kept := make([]*entry, 0, len(s.order)-s.skipped)
	first := s.initial
	for i, e := range s.order {
		if s.changed[e] {
			kept = append(kept, e)
		} else if i < first {
			s.initial--
		}
	}
	s.order, s.skipped = kept, 0
}

// notify tells the affected subscriptions that a probe has changed or was removed.
func (t *Table) notify(e *entry) {
	for s := range t.subs {
		if e.pod.gone && !s.delivered[e] {
			s.drop(e)
			continue
		}
		if !s.changed[e] {
			if !s.delivered[e] && !s.filter.matches(e) {
				continue
			}
			s.changed[e] = true
			s.order = append(s.order, e)
		}
		wake.Notify(s.c)
	}
}
