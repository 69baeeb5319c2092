package leader

import (
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/leader/departure"
	"github.com/musterhq/muster/coordinator/network/podnet"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// announcePausePerNode limits how often the leader announces new dead endpoints, because each agent
// then calls it. With 5,000 nodes, the pause is 1 s.
const announcePausePerNode = 200 * time.Microsecond

// departures is the loop's copy of the stored departures.
type departures struct {
	// view is the state of the store that records reflects.
	view    *store.View
	records map[store.Key]storedDeparture
	// announced is the newest revision that the agents were told of.
	announced        int64
	nextAnnouncement time.Duration
}

type storedDeparture struct {
	*departure.Record
	// expires is the monotonic time at which a record is deleted, unless it is Serving. A new
	// leader starts this wait again.
	expires time.Duration
}

// Departures returns the records on which agents must act. It is empty until this leader has
// checked them.
func (l *Leader) Departures() departure.Log {
	if log := l.departureLog.Load(); log != nil {
		return *log
	}
	return nil
}

// departureTxn returns the write that records a pod's departure, or no write unless its node has
// failed. Merge it into the transaction that ends the pod's instance, so that a takeover can't lose
// it.
func (t *loop) departureTxn(p *fleet.Pod) store.Txn {
	if p.Current() == nil {
		return store.Txn{}
	}
	n, exists := fleet.LookupNode(t.index.View, p.Node())
	evacuated := t.plan.Evacuate[p.Node()] != ""
	lost := evacuated || !exists
	interrupted := lost && !finished(p)
	// A pod that stops in a partition closes its sockets, but its clients don't learn that, even if
	// the partition has ended by now.
	leftPartition := p.Stop != nil && p.Stop.Reason == stopPartitioned
	cutOff := n.Verdict() == spec.VerdictPartitioned && !p.ServesDespitePartition(n.Status)
	partitioned := leftPartition || cutOff
	if !interrupted && !partitioned {
		return store.Txn{}
	}
	fenced := evacuated && p.Binding.Class == spec.Fenced
	signals := t.signalsOf(p.Node())
	state := departure.Serving.Next(departure.Facts{Gone: fenced || p.Stopped() || signals.ServesNothing()})
	return recordDeparture(t.index.View, p, state, signals.MachineSilent())
}

// recordDeparture returns the write that stores a new departure, or no write if the pod has no
// address.
func recordDeparture(v *store.View, p *fleet.Pod, state departure.State, machineSilent bool) store.Txn {
	var services []*spec.Service
	for rec := range v.ByNamespace(store.Services, p.Namespace) {
		s := rec.Value.(*spec.Service)
		if s.Spec.SelectsPods() && (spec.Selector{Labels: s.Spec.Selector}).Matches(p.Labels) {
			services = append(services, s)
		}
	}
	status := p.LastStatus()
	r := departure.Record{State: state, Pod: p.Key(), Node: p.Node(), Addresses: departure.Addresses(p.Spec, &status, services, machineSilent)}
	if len(r.Addresses) == 0 {
		return store.Txn{}
	}
	if !p.OwnerRules().PerNode {
		r.Owner = p.Binding.Owner
	}
	return store.Txn{Then: []store.Write{{Key: store.DepartureKey(p.UID, p.Epoch), Value: store.EncodeJSON(r)}}}
}

// signalsOf returns the current signals of a node. They are empty if the node renews its lease. A
// deleted node counts as empty.
func (t *loop) signalsOf(node string) *failover.Signals {
	i, exists := slices.BinarySearchFunc(t.signals, node, func(s failover.Signals, name string) int { return strings.Compare(s.Node, name) })
	switch {
	case !exists:
		return &failover.Signals{Guard: failover.GuardNothingLeft}
	case t.plan.Poll[node] == 0:
		return &failover.Signals{}
	}
	return &t.signals[i]
}

// reconcileDepartures advances the departures, and publishes them to the agents. It returns the
// time at which it must run again.
// Call it before pods are bound: an address must stop being dead before a new pod can get it.
func (t *loop) reconcileDepartures(now time.Duration, v *store.View) time.Duration {
	t.readDepartures(now, v)
	recheck := now + resyncInterval
	if len(t.departures.records) == 0 {
		return recheck
	}
	reusable := sync.OnceValue(t.reusableAddresses) // it visits all nodes, which is unnecessary once the lost ones are back
	var current []*departure.Record
	var txns []store.Txn
	for key, r := range t.departures.records {
		facts := departure.Facts{Frozen: t.plan.Frozen != ""}
		if r.State != departure.Reusable {
			facts.Reusable = slices.ContainsFunc(r.Addresses, reusable())
		}
		if r.State == departure.Serving {
			facts.Gone = t.signalsOf(r.Node).ServesNothing()
			facts.Replaced = t.replaced(r.Record)
			recheck = now + time.Second // the results of polls don't wake the loop
		}
		next := *r.Record
		next.State = r.State.Next(facts)
		switch {
		case next.State != r.State:
			txns = append(txns, store.Swap(key, r.Revision, store.EncodeJSON(next)))
		case r.State != departure.Serving && now >= r.expires:
			txns = append(txns, store.Swap(key, r.Revision, nil))
		default:
			current = append(current, r.Record)
		}
	}
	recheck = min(recheck, t.publishDepartures(now, departure.NewLog(current)))
	for _, w := range t.commitAll(txns) {
		t.writeFailed(w.err, "update the record of a pod that has left its node")
	}
	return recheck
}

// readDepartures brings t.departures up to date with v.
func (t *loop) readDepartures(now time.Duration, v *store.View) {
	d := &t.departures
	for key := range v.Since(d.view, store.Config) {
		delete(d.records, key)
		blob, revision, exists := store.Get[*spec.Blob](v, key)
		if !exists || !key.IsDeparture() {
			continue
		}
		r := &departure.Record{Revision: revision}
		if err := json.Unmarshal(blob.Data, r); err != nil {
			t.deps.Log.Warn("a damaged record is ignored", "key", key.String(), "err", err)
			r = &departure.Record{Revision: revision} // it has no state, so it only expires
		}
		d.records[key] = storedDeparture{r, now + departure.Retention}
	}
	d.view = v.Only(store.Config)
}

// publishDepartures replaces the result of Departures, and announces new records. It returns the
// time at which it must run again.
func (t *loop) publishDepartures(now time.Duration, log departure.Log) time.Duration {
	t.departureLog.Store(&log)
	d := &t.departures
	if log.Revision() > d.announced && t.deps.DeparturesChanged != nil {
		if now < d.nextAnnouncement {
			return d.nextAnnouncement
		}
		d.announced = log.Revision()
		d.nextAnnouncement = now + time.Duration(len(t.index.Nodes))*announcePausePerNode
		t.deps.DeparturesChanged()
	}
	return now + resyncInterval
}

// reusableAddresses returns a function that reports whether a current pod has an address, or
// whether a new pod can get it. It does not use the names of nodes, because another node can
// inherit the address or the pod CIDR of a lost one.
func (t *loop) reusableAddresses() func(netip.AddrPort) bool {
	readyNodes := map[netip.Addr]bool{}
	readyCIDRs := map[netip.Prefix]bool{}
	used := map[netip.AddrPort]bool{}
	for _, n := range t.index.Nodes {
		verdict := n.Verdict()
		if status, ok := t.plan.Status[n.Name]; ok {
			verdict = status.Verdict
		}
		if verdict == spec.VerdictReady && n.Info != nil {
			address, _ := netip.ParseAddr(n.Info.Address)
			readyNodes[address] = true
			if n.Network != nil {
				readyCIDRs[n.Network.PodCIDR] = true
			}
			continue
		}
		for _, p := range t.index.ByNode[n.Name] {
			if p.Current() == nil || p.Stopped() || finished(p) {
				continue
			}
			for _, address := range departure.Addresses(p.Spec, &p.Current().Status, nil, false) {
				used[address] = true
			}
		}
	}
	return func(a netip.AddrPort) bool {
		return used[a] || readyNodes[a.Addr()] || readyCIDRs[netip.PrefixFrom(a.Addr(), podnet.Bits).Masked()]
	}
}

// replaced reports whether the replacement of a departed pod is ready. That is the pod with the
// same name. If the pod was deleted, any pod of its workload may be the replacement, so all of them
// must be ready.
func (t *loop) replaced(r *departure.Record) bool {
	if p := t.index.Pod(r.Pod); p != nil && !p.Deleting() && !finished(p) {
		return p.State(t.index.View) == fleet.Ready
	}
	replaced := false
	for _, p := range t.index.ByOwner[r.Owner] {
		if p.Deleting() || finished(p) {
			continue
		}
		if p.State(t.index.View) != fleet.Ready {
			return false
		}
		replaced = true
	}
	return replaced
}
