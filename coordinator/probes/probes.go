// Package probes keeps what this coordinator believes of every probe: the verdict, how long the run is, and the last
// few attempts. Agents say it (coordinator/dispatch folds it in), the API reads it. Nothing of it is stored: an agent
// says all of it again in each session, so a coordinator that was away knows it within a round trip.
package probes

import (
	"cmp"
	"iter"
	"math"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

const (
	// RingSize is how many attempts of a probe are kept.
	RingSize = 8
	// minGarbage are as many pods that are gone as are never worth putting the others in order for.
	minGarbage = 1000
)

// Key names one probe of the pods of the cluster.
type Key struct {
	spec.ProbeID
	// Epoch is that of the binding, so that a node that has lost the pod can no longer speak of it.
	Epoch int64
}

// Row is one probe with the node that speaks of it.
type Row struct {
	spec.ProbeState
	Node  string
	Epoch int64
}

// Filter says which rows somebody wants. An empty name stands for all.
type Filter struct {
	Namespace, Pod, Node string
	// Match decides about the rows that are left; nil takes all. It is called while the table is locked: it must not wait, nor call it.
	Match func(*Row) bool
}

func (f *Filter) matches(e *entry) bool {
	if f.Namespace != "" && f.Namespace != e.pod.name.Namespace || f.Pod != "" && f.Pod != e.pod.name.Name || f.Node != "" && f.Node != e.pod.node {
		return false
	}
	if f.Match == nil {
		return true
	}
	r := e.row()
	return f.Match(&r)
}

// ChangeType is what has become of a row, for somebody who wants some rows.
type ChangeType uint8

const (
	// Added is a row that is wanted and was not, or was not there.
	Added ChangeType = iota
	// Modified is one that was wanted already.
	Modified
	// Deleted is one that is gone, or wanted no more.
	Deleted
)

// Change is a row that has changed.
type Change struct {
	Type ChangeType
	Row  Row
}

// pod is what the probes of one pod have in common: there are hundreds of thousands of them.
type pod struct {
	uid   string
	name  spec.ObjectName
	node  string
	epoch int64
	// gone is whether the table has it no more.
	gone bool
	// probes are in order, as many as at first, and stay where they are: handles refer to them.
	probes []entry
}

// entry is one probe: what its row says besides its pod, and its last attempts. What each result touches comes first, and needs no look
// at the pod: among hundreds of thousands, fetching it from memory is most of what a result costs.
type entry struct {
	// epoch is the pod's; noEpoch once it is gone.
	epoch int64
	// received is when the newest attempt came, since the table was made; n is how many have.
	received time.Duration
	n        int
	run      int32
	kind     spec.ProbeKind
	verdict  spec.Result
	// texts are what attempts of the ring came with besides; nil for nothing, as attempts have texts only when a verdict changes.
	texts              *[RingSize]text
	ring               [RingSize]sample
	pod                *pod
	container, handler string
	period             time.Duration
	since              time.Time
	errored            string
}

// noEpoch is that of no handle.
const noEpoch = -1

func (e *entry) id() spec.ProbeID {
	return spec.ProbeID{PodUID: e.pod.uid, Container: e.container, Kind: e.kind}
}

// row is the probe without its last attempt.
func (e *entry) row() Row {
	return Row{
		ProbeState: spec.ProbeState{
			ID: e.id(), Pod: e.pod.name, Handler: e.handler, Period: e.period, Verdict: e.verdict, Since: e.since, RunLength: e.run, ErroredReason: e.errored,
		},
		Node: e.pod.node, Epoch: e.pod.epoch,
	}
}

// sample is an attempt without its texts. Times are in µs; those that may be unknown are one more, and 0 when they are.
type sample struct {
	start              int64 // ns since 1970
	duration, cpu, lag uint32
	outcome, result    uint8
}

type text struct{ instance, output string }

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

// put keeps an attempt as the i-th since the first.
func (e *entry) put(i int, a *spec.Attempt) {
	i %= RingSize
	e.ring[i] = sample{
		start: a.Start.UnixNano(), duration: micros(a.Duration), cpu: microsOrNone(a.CPU), lag: microsOrNone(a.Lag), outcome: uint8(a.Outcome), result: uint8(a.Result),
	}
	t := text{a.Instance, a.Output}
	if e.texts == nil && t != (text{}) {
		e.texts = &[RingSize]text{}
	}
	if e.texts != nil {
		e.texts[i] = t
	}
}

// at is the i-th attempt since the first, one of the last.
func (e *entry) at(i int) spec.Attempt {
	i %= RingSize
	s := &e.ring[i]
	a := spec.Attempt{
		Start: time.Unix(0, s.start), Duration: time.Duration(s.duration) * time.Microsecond, CPU: orNone(s.cpu), Lag: orNone(s.lag),
		Outcome: spec.Outcome(s.outcome), Result: spec.Result(s.result),
	}
	if e.texts != nil {
		a.Instance, a.Output = e.texts[i].instance, e.texts[i].output
	}
	return a
}

// newest is the newest sample; nil before the first.
func (e *entry) newest() *sample {
	if e.n == 0 {
		return nil
	}
	return &e.ring[(e.n-1)%RingSize]
}

// rowWithLast is the row with its last attempt.
func (e *entry) rowWithLast() Row {
	r := e.row()
	if e.n > 0 {
		last := e.at(e.n - 1)
		r.Last = &last
	}
	return r
}

// Handle stands for one probe under one epoch, for whoever speaks of it again and again. The zero Handle stands for none.
type Handle struct {
	e     *entry
	epoch int64
}

// live is the entry, nil when the handle's epoch is over.
func (h Handle) live() *entry {
	if h.e == nil || h.e.epoch != h.epoch {
		return nil
	}
	return h.e
}

// Table is the belief about all probes. All methods may be called from any goroutine and never block on a reader.
type Table struct {
	created time.Time

	mu   sync.Mutex
	pods map[string]*pod // by uid
	subs map[*Subscription]struct{}
	// order has the pods in order, but for fresh, those that came since; left is how many of both are gone.
	order, unsorted []*pod
	garbage         int
	// verdicts counts the probes by what is believed of them.
	verdicts [3]int
	// taken is how many attempts were folded in.
	taken int64
}

// New returns an empty table.
func New() *Table {
	return &Table{created: time.Now(), pods: map[string]*pod{}, subs: map[*Subscription]struct{}{}}
}

// find is a probe; nil when there is none.
func (t *Table) find(id spec.ProbeID) *entry {
	if p := t.pods[id.PodUID]; p != nil {
		for i := range p.probes {
			if e := &p.probes[i]; e.container == id.Container && e.kind == id.Kind {
				return e
			}
		}
	}
	return nil
}

// Declare says which probes a pod has on a node, bound there under epoch. What is believed of them stays while it is said again
// under the same epoch; otherwise all begin anew, and those that are no longer named are forgotten. What is said of an earlier epoch
// comes too late. It puts probes in order.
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
		t.pods[uid], t.unsorted = p, append(t.unsorted, p)
	}
	if !fresh && p.epoch == epoch && p.node == node {
		return
	}
	p.epoch, p.node = epoch, node
	for i := range probes {
		state, e := &probes[i], &p.probes[i]
		if !fresh {
			t.verdicts[e.verdict]--
		}
		t.verdicts[state.Verdict]++
		*e = entry{
			epoch: epoch, pod: p, container: state.ID.Container, kind: state.ID.Kind, handler: state.Handler, period: state.Period,
			verdict: state.Verdict, since: state.Since, run: state.RunLength, errored: state.ErroredReason,
		}
		t.notify(e)
	}
}

// has tells whether these are the pod's probes.
func (p *pod) has(probes []spec.ProbeState) bool {
	if len(p.probes) != len(probes) {
		return false
	}
	for i := range probes {
		state, e := &probes[i], &p.probes[i]
		if e.container != state.ID.Container || e.kind != state.ID.Kind || e.handler != state.Handler || e.period != state.Period {
			return false
		}
	}
	return true
}

// forget takes a pod's probes away; nil for none.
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
	if t.garbage++; t.garbage > len(t.pods)+minGarbage {
		t.orderLocked()
	}
}

// Forget drops a pod's probes unless they are spoken of under a later epoch.
func (t *Table) Forget(uid string, epoch int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.pods[uid]; p != nil && p.epoch <= epoch {
		t.forget(p)
	}
}

// Keep forgets all pods, by uid, that do not stay, but those of later epochs.
func (t *Table) Keep(stays func(uid string) bool, epoch int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for uid, p := range t.pods {
		if p.epoch <= epoch && !stays(uid) {
			t.forget(p)
		}
	}
}

// Handle is that of a probe that was declared under k.Epoch; what is said by the handle of any other is dropped.
func (t *Table) Handle(k Key) Handle {
	t.mu.Lock()
	defer t.mu.Unlock()
	return Handle{t.find(k.ProbeID), k.Epoch}
}

// Observe folds attempts in, each probe's in order. It changes no verdict: those come with Believe. What it is given may be used
// again for the next attempt.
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
			continue // the same attempt came with a change of verdict, and with its output
		}
		if a.Result != spec.ResultUnknown {
			if last != nil && last.result == uint8(a.Result) {
				e.run++
			} else {
				e.run = 1
			}
		}
		e.put(e.n, a)
		e.n++
		e.received = now
		t.taken++
	}
}

// SetVerdict sets what is believed of a probe, as its agent says.
func (t *Table) SetVerdict(h Handle, s *spec.ProbeState) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := h.live()
	if e == nil {
		return
	}
	changed := e.verdict != s.Verdict || e.errored != s.ErroredReason || !e.since.Equal(s.Since)
	t.verdicts[e.verdict]--
	t.verdicts[s.Verdict]++
	e.verdict, e.since, e.errored = s.Verdict, s.Since, s.ErroredReason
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

// Taken returns how many attempts Observe has folded in since the table was made.
func (t *Table) Taken() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.taken
}

// Count returns how many probes there are of which that is believed.
func (t *Table) Count(r spec.Result) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.verdicts[r]
}

// List returns the rows that match, by namespace, pod, container and kind; pods of one name by uid.
func (t *Table) List(f Filter) []Row { return t.Page(f, nil, -1) }

// Page returns the first rows that match after those that come no later than after says, nil: from the first on; n at most, negative:
// all.
func (t *Table) Page(f Filter, noLater func(*Row) bool, n int) []Row {
	t.mu.Lock()
	defer t.mu.Unlock()
	pods := t.orderLocked()
	if noLater != nil {
		// The pod whose first row is the last that comes no later may have others that come after.
		first := sort.Search(len(pods), func(i int) bool {
			row := pods[i].probes[0].row()
			return !noLater(&row)
		})
		pods = pods[max(0, first-1):]
	}
	var rows []Row
	for e := range entries(pods) {
		if len(rows) == n {
			break
		}
		if !f.matches(e) {
			continue
		}
		if row := e.rowWithLast(); noLater == nil || !noLater(&row) {
			rows = append(rows, row)
		}
	}
	return rows
}

// orderLocked has all pods in order.
func (t *Table) orderLocked() []*pod {
	if len(t.unsorted)+t.garbage == 0 {
		return t.order
	}
	isGone := func(p *pod) bool { return p.gone }
	fresh := slices.DeleteFunc(t.unsorted, isGone)
	slices.SortFunc(fresh, compare)
	all := make([]*pod, 0, len(t.pods))
	for _, p := range t.order {
		if p.gone {
			continue
		}
		for len(fresh) > 0 && compare(fresh[0], p) < 0 {
			all, fresh = append(all, fresh[0]), fresh[1:]
		}
		all = append(all, p)
	}
	t.order, t.unsorted, t.garbage = append(all, fresh...), nil, 0
	return t.order
}

func compare(a, b *pod) int {
	return cmp.Or(cmp.Compare(a.name.Namespace, b.name.Namespace), cmp.Compare(a.name.Name, b.name.Name), cmp.Compare(a.uid, b.uid))
}

func entries(pods []*pod) iter.Seq[*entry] {
	return func(yield func(*entry) bool) {
		for _, p := range pods {
			for i := range p.probes {
				if !yield(&p.probes[i]) {
					return
				}
			}
		}
	}
}

// Recent returns up to Ring attempts of a probe, oldest first.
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

// Subscription tells one watcher what has changed, until it is closed. One that is behind is told of each row once, as it is
// then: what it may be behind is bounded by the rows, and none is cut.
type Subscription struct {
	t      *Table
	c      chan struct{}
	filter Filter
	// delivered has the rows that the watcher has; changed those it may have to be told of, in order that of their first change.
	delivered, changed map[*entry]bool
	order              []*entry
	// initial is how many of order were there when it began, idle how many of it need not be told of any more.
	initial, skipped int
}

// Subscribe begins a subscription, to which all that match count as changed, in order.
func (t *Table) Subscribe(f Filter) *Subscription {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := &Subscription{t: t, c: make(chan struct{}, 1), filter: f, delivered: map[*entry]bool{}, changed: map[*entry]bool{}}
	t.subs[s] = struct{}{}
	for e := range entries(t.orderLocked()) {
		if f.matches(e) {
			s.changed[e] = true
			s.order = append(s.order, e)
		}
	}
	s.initial = len(s.order)
	return s
}

// C is signalled when there is something to take.
func (s *Subscription) C() <-chan struct{} { return s.c }

// Take returns at most n changes, none when there are no more.
func (s *Subscription) Take(n int) (changes []Change) {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	for len(s.order) > 0 && len(changes) < n {
		e := s.order[0]
		s.order, s.initial = s.order[1:], max(0, s.initial-1)
		if !s.changed[e] {
			s.skipped--
			continue
		}
		delete(s.changed, e)
		was, is := s.delivered[e], !e.pod.gone && s.filter.matches(e)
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
	return changes
}

// Synced tells whether all that was there when the subscription began has been taken.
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

// drop leaves out a row that the watcher will never have: one that reads nothing is not to hold on to all that came and went.
func (s *Subscription) drop(e *entry) {
	if !s.changed[e] {
		return
	}
	delete(s.changed, e)
	if s.skipped++; s.skipped <= len(s.order)/2 {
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

// notify notes for the watchers who may want it that a row has changed, or is gone.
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
		select {
		case s.c <- struct{}{}:
		default:
		}
	}
}

// Declared returns the probes that a pod's spec declares, with what its last status says of them, which may be nil: a container that is
// ready has met its readiness probe, and one that has started the others. How they stand is known again when its agent speaks.
func Declared(p *spec.Pod, reported *spec.ReportedStatus, now time.Time) []spec.ProbeState {
	all := p.Spec.AllContainers()
	out := make([]spec.ProbeState, 0, len(all)*len(spec.ProbeKinds))
	for _, c := range all {
		var status *spec.ContainerStatus
		if reported != nil {
			status = reported.Status.Container(c.Name)
		}
		for _, kind := range spec.ProbeKinds {
			probe := c.Probe(kind)
			if probe == nil {
				continue
			}
			s := spec.ProbeState{
				ID: spec.ProbeID{PodUID: p.UID, Container: c.Name, Kind: kind}, Pod: p.Key(), Handler: probe.HandlerName(), Period: probe.Period, Since: now,
			}
			if status != nil && status.State.Running != nil && (status.Ready || status.Started && kind != spec.Readiness) {
				s.Verdict, s.Since = spec.ResultSuccess, status.State.Running.StartedAt
			}
			out = append(out, s)
		}
	}
	return out
}
