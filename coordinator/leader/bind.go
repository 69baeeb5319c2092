package leader

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/placement"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// bind chooses nodes for the given pods and writes their bindings. If many nodes were lost, it
// limits the rate of moves. It returns the time at which it should be called again.
func (t *loop) bind(now time.Duration, v *store.View, candidates []candidate) time.Duration {
	recheck := now + resyncInterval
	if len(candidates) == 0 {
		return recheck
	}
	budget := len(candidates)
	paced := t.plan.MovesPerSecond > 0
	if paced {
		budget = t.pacer.Budget(now, t.plan.MovesPerSecond)
		recheck = now + 100*time.Millisecond
		t.sortByUrgency(v, candidates)
	}
	var names []spec.ObjectName
	var request []placement.Pod
	t.mu.Lock()
	for _, c := range candidates {
		names = append(names, c.pod.Key())
		p := requestWith(c.pod.Pod, c.claims)
		p.ExcludeNode = c.from
		p.Moving = c.from != "" || t.leaving[p.Name] != nil
		a, ok := t.avoid[p.Name]
		a.until = cmp.Or(a.until, now+avoidFor)
		if ok && a.uid == c.pod.UID && now < a.until {
			t.avoid[p.Name] = a
			p.ExcludeNode = a.node
			recheck = min(recheck, a.until)
		} else {
			delete(t.avoid, p.Name)
		}
		request = append(request, p)
	}
	t.mu.Unlock()
	// Treat the moving pods as if they had already left their old nodes. Otherwise, they would
	// still affect affinity and topology spread there.
	nodes := t.nodeCache.nodes(&t.index, names)
	for i := range nodes {
		n := &nodes[i]
		if st, ok := t.plan.Status[n.Name]; ok {
			n.Ready = st.Verdict == spec.VerdictReady
		}
		n.Unreliable = t.plan.Flapping[n.Name] || t.sealers[n.Name].Unreliable(t.cfg.Now())
	}
	var chosen []choice
	var txns []store.Txn
	round := placement.NewRound(nodes, request)
	claimed := map[string]bool{}
	for i, c := range candidates {
		overBudget := c.from != "" && budget == 0
		// For some claims, the first pod that is bound decides where other pods can use the claim
		// (see claims.Set.Exclusive). Bind only one pod with such a claim in this call. The other
		// pods wait until that binding is stored.
		claimTaken := slices.ContainsFunc(c.claims.Exclusive(), func(uid string) bool { return claimed[uid] })
		if overBudget || claimTaken {
			continue
		}
		r := placeNearData(v, round, c.pod, &request[i])
		if r.Node == "" {
			t.deps.Events.Record(podRef(c.pod.Pod), spec.EventWarning, "FailedScheduling", r.Why+c.claims.Remedy)
			continue
		}
		if c.from != "" {
			budget--
			if paced {
				t.pacer.Moved(now)
			}
		}
		one := choice{candidate: c, to: r.Node, info: &spec.NodeInfo{}, move: t.newMove(now, c, r.Node)}
		if info, revision, ok := store.Get[*spec.NodeInfo](v, store.Key{Family: store.NodeInfo, Name: r.Node}); ok {
			one.info, one.infoRevision = info, revision
		}
		for _, uid := range c.claims.Exclusive() {
			claimed[uid] = true
		}
		one.extraTxn = mergeTxns(one.extraTxn, t.departureTxn(c.pod))
		chosen = append(chosen, one)
		txns = append(txns, mergeTxns(one.txn(), one.claimsTxn(v)))
	}
	var moved []*failover.Move
	for i, w := range t.commitAll(txns) {
		if m := t.finishBind(chosen[i], w.revision, w.err); m != nil {
			moved = append(moved, m)
		}
	}
	t.writeMoves(moved)
	return recheck
}

// placeNearData chooses a node for a pod. A pod of a StatefulSet may have left data in the host
// paths of an earlier node. It returns to that node if it fits there, even if its preferences point
// to another node.
func placeNearData(v *store.View, round *placement.Round, p *fleet.Pod, request *placement.Pod) placement.Result {
	if set, ok := fleet.Owner(v, p.Pod).(*spec.StatefulSet); ok && request.VolumeNode == "" {
		stored, _ := fleet.WorkloadKindOf(spec.KindStatefulSet).WithStatus(v, set)
		tied := *request
		tied.VolumeNode = stored.(*spec.StatefulSet).Status.DataNodes[p.Name]
		if r := round.Place(&tied); r.Node != "" {
			return r
		}
	}
	return round.Place(request)
}

// sortByUrgency moves the urgent pods to the front. A pod is urgent if it has no owner, or if its
// owner has no ready pod.
func (t *loop) sortByUrgency(v *store.View, candidates []candidate) {
	ready := map[string]bool{}
	for _, p := range t.index.Pods {
		if p.Owner != nil {
			if st := fleet.PodStatus(v, p); st.Ready() {
				ready[p.Owner.UID] = true
			}
		}
	}
	urgent := func(c candidate) int {
		if c.pod.Owner == nil || !ready[c.pod.Owner.UID] {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(candidates, func(a, b candidate) int { return cmp.Compare(urgent(a), urgent(b)) })
}

// choice is a pod together with the node that was chosen for it. The move field is nil unless the
// pod is moving from another node.
type choice struct {
	candidate
	to string
	// info is the chosen node's NodeInfo record.
	info         *spec.NodeInfo
	infoRevision int64
	move         *failover.Move
}

// txn returns the transaction that writes the new binding. The transaction fails if the pod, its
// current binding or the new node's NodeInfo has changed. It also includes c.extraTxn (see
// mayLeave).
func (c *choice) txn() store.Txn {
	p := c.pod
	name := c.pod.Key()
	b := &spec.Binding{UID: p.UID, Node: c.to, Cause: spec.CauseScheduled, DataDirID: c.info.DataDirID}
	c.claims.FillBinding(b, p.Pod, c.info)
	if p.OwnerRules().Interchangeable {
		b.Owner = p.Owner.UID
	}
	if c.move != nil {
		b.Cause = c.move.ID
	}
	return mergeTxns(store.Txn{
		If: []store.Cond{
			{Key: store.PodKey(name), Revision: p.PodRevision},
			{Key: store.BindingKey(name), Revision: p.Epoch},
			{Key: store.Key{Family: store.NodeInfo, Name: c.to}, Revision: c.infoRevision},
		},
		Then: []store.Write{{Key: store.BindingKey(name), Value: b}, {Key: store.StopKey(name)}},
	}, c.extraTxn)
}

// finishBind handles the result of writing a binding. If the binding moves the pod from another
// node, it returns that Move.
func (t *loop) finishBind(c choice, epoch int64, err error) *failover.Move {
	p := c.pod
	name := c.pod.Key()
	to := c.to
	move := c.move
	if t.writeFailed(err, "bind pod "+name.String()) {
		return nil
	}
	delete(t.leaving, name)
	t.mayStartEmpty.Delete(p.UID)
	t.mu.Lock()
	delete(t.avoid, name)
	delete(t.riskAccepted, p.Epoch)
	t.mu.Unlock()
	kind := spec.EventNormal
	left := ""
	// A pod with a reported status has run before, so it is moving even if the variable move is
	// nil. That variable is nil if the previous leader began the move.
	if move != nil || p.Reported != nil {
		left = dataLeftBehind(p.Spec)
		if left != "" {
			kind = spec.EventWarning
		}
	}
	if move == nil {
		t.deps.Log.Info("pod bound", "pod", name.String(), "node", to, "epoch", epoch)
		t.deps.Events.Record(podRef(p.Pod), kind, "Scheduled", fmt.Sprintf("Successfully assigned %s to %s%s", name, to, left))
		return nil
	}
	move.Epoch, move.Bound = epoch, t.cfg.Now()
	t.moves[epoch] = move
	t.deps.Log.Info("pod moved", "pod", name.String(), "from", move.From, "to", to, "epoch", epoch, "cause", move.Cause)
	t.deps.Events.Record(podRef(p.Pod), kind, "Moved", fmt.Sprintf("Moved from %s to %s: %s%s", move.From, to, move.Cause, left))
	return move
}

// dataLeftBehind returns the end of an event's message, which names the volumes whose data does not
// move with a pod. It returns "" if there are none.
func dataLeftBehind(s *spec.PodSpec) (text string) {
	for _, v := range s.Volumes {
		if v.EmptyDir != nil {
			text += fmt.Sprintf("; the emptyDir %q starts empty", v.Name)
		}
	}
	for _, path := range s.WritableHostPaths() {
		text += "; the hostPath " + path + " is not copied"
	}
	return text
}

// newMove returns a record that tracks the move of a pod to the given node. It returns nil if this
// is the pod's first binding.
func (t *loop) newMove(now time.Duration, c candidate, to string) *failover.Move {
	if m := t.leaving[c.pod.Key()]; m != nil && m.UID == c.pod.UID { // the UID differs if the name was reused
		m.ID = moveID(c.pod, m.From)
		m.To = to
		return m
	}
	if c.from == "" {
		return nil
	}
	t.mu.Lock()
	heard, suspected, judged, ok := t.tracker.Timing(c.from)
	t.mu.Unlock()
	m := &failover.Move{
		ID: moveID(c.pod, c.from), Cause: c.cause, Class: c.pod.Binding.Class, Pod: c.pod.Key(), UID: c.pod.UID,
		From: c.from, To: to, Wall: time.Now(), Fenced: now,
	}
	if ok {
		// If this leader has never seen the node, use the time at which the previous leader was
		// last heard from. The node was lost by then at the latest.
		heard = cmp.Or(heard, t.cfg.LastLeader)
		m.LastSeen = heard
		m.Suspected = suspected
		m.Judged = judged
		m.Wall = time.Now().Add(cmp.Or(heard, suspected) - now)
	}
	if c.pod.Binding.Class == spec.Fast {
		// A pod of the class "fast" moves without waiting until its old instance is dead, so this
		// phase takes no time.
		m.Fenced = m.Judged
	}
	return m
}

func moveID(p *fleet.Pod, from string) string { return fmt.Sprintf("%s-%s-%d", p.Name, from, p.Epoch) }

// trackMoves uses the latest pod statuses to update the moves that are in progress. It records
// metrics and traces for moves that have finished.
func (t *loop) trackMoves(now time.Duration) {
	var changed []*failover.Move
	for epoch, m := range t.moves {
		p := t.index.Pod(m.Pod)
		if p == nil || p.Epoch != epoch {
			if now-m.Bound > time.Second {
				t.deps.Traces.Moved(m, now, OutcomeSuperseded)
				delete(t.moves, epoch)
			}
			continue
		}
		t.mu.Lock()
		at, delivered := t.delivered[epoch]
		t.mu.Unlock()
		fresh := delivered && m.Delivered == 0
		if fresh {
			m.Delivered = at
		}
		if m.Observe(now, p.Current()) || fresh {
			changed = append(changed, m)
		}
		if m.Ready != 0 {
			t.deps.Metrics.Failover(m.Record())
			t.deps.Traces.Moved(m, now, OutcomeReady)
			delete(t.moves, epoch)
		}
	}
	t.mu.Lock()
	maps.DeleteFunc(t.delivered, func(epoch int64, _ time.Duration) bool { return t.moves[epoch] == nil })
	t.mu.Unlock()
	t.writeMoves(changed)
}

// writeMoves stores a failover record for each move. If there are more than maxFailoverRecords, it
// deletes the oldest records.
func (t *loop) writeMoves(moves []*failover.Move) {
	if len(moves) == 0 {
		return
	}
	v := t.deps.Cache.View()
	mine := map[string]bool{}
	txns := make([]store.Txn, len(moves))
	excess := v.Len(store.Failovers) - maxFailoverRecords
	for i, m := range moves {
		key := store.Key{Family: store.Failovers, Name: m.ID}
		txns[i].Then = []store.Write{{Key: key, Value: m.Record()}}
		mine[m.ID] = true
		if _, _, known := store.Get[*spec.Failover](v, key); !known {
			excess++
		}
	}
	if excess > 0 {
		old := slices.SortedFunc(v.All(store.Failovers), func(a, b *store.Record) int { return cmp.Compare(a.Created, b.Created) })
		old = slices.DeleteFunc(old, func(r *store.Record) bool { return mine[r.Key.Name] })
		for i := range min(excess, len(old), len(moves)) {
			txns[i].Then = append(txns[i].Then, store.Write{Key: old[i].Key})
		}
	}
	for i, w := range t.commitAll(txns) {
		t.writeFailed(w.err, "record of failover "+moves[i].ID)
	}
}
