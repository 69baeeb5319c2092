// Package restarts runs the restart limiters of all Deployments. A limiter defers liveness restarts
// if too many pods fail together. The rule itself is in package restartlimit. This package passes
// pods and agent reports to the limiters, and records events. The limiters issue permits, which say
// whether a pod may restart. Package agentapi sends the permits to the agents.
//
// All state is in memory. In each new session, an agent reports its permits and past restarts
// again. A restarted coordinator rebuilds its state from those reports.
package restarts

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/restarts/restartlimit"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// The reasons of events about a Deployment.
const (
	ReasonDeferred = "RestartsDeferred"
	ReasonReleased = "RestartsReleased"
)

// minPause is the minimum time between two runs of the restart limiters. A limiter visits all pods
// of its Deployment, so it is cheaper to handle several changes together.
const minPause = 20 * time.Millisecond

// Events records events. *event.Recorder implements it.
type Events interface {
	Record(ref spec.ObjectRef, kind, reason, message string)
}

// Config configures a Table. The callbacks must not block or call the table.
type Config struct {
	Cache  *store.Cache
	Events Events
	// Wake is called with the nodes whose restart permits have changed.
	Wake func(nodes []string)
	// Changed is called when the result of DeferralReason changes for any Deployment. It may be
	// nil.
	Changed func()
	// Now reads a monotonic clock.
	Now func() time.Duration
	Log *slog.Logger
}

// owner is one Deployment with its pods.
type owner struct {
	uid  string
	name spec.ObjectName
	pods map[spec.ObjectName]restartlimit.Pod
	// stale is true if the Deployment or its pods have changed since the limiter last ran.
	stale bool
	// limiter is nil until decideLocked creates it, and while the restart limit is disabled.
	limiter *restartlimit.Limiter
	// off is true while the restart limit is disabled.
	off      bool
	settings spec.RestartLimit
	last     restartlimit.Decision
	// permits contains the limiter's latest decision for each pod, which says whether the pod may
	// restart.
	permits map[restartlimit.Key]spec.RestartPermit
}

// Table contains the restart limiters of all Deployments. It is safe for concurrent use.
type Table struct {
	cfg  Config
	wake chan struct{}

	mu     sync.Mutex
	owners map[string]*owner // by the Deployment's uid
	byPod  map[spec.ObjectName]string
	byUID  map[string]spec.ObjectName
	// dirty contains the UIDs of the Deployments whose limiters must run again.
	dirty map[string]bool
	// startRevision is the store revision at which this coordinator first loaded the pods. If a pod
	// was bound later, no earlier coordinator can have allowed it to restart.
	startRevision int64
	// decided is true once the restart limiters have run for all Deployments that existed at
	// startRevision.
	decided bool
}

// New returns an empty table. Call Run to fill it.
func New(cfg Config) *Table {
	return &Table{
		cfg: cfg, wake: make(chan struct{}, 1), owners: map[string]*owner{}, byPod: map[spec.ObjectName]string{},
		byUID: map[string]spec.ObjectName{}, dirty: map[string]bool{},
	}
}

// Run keeps the limiters up to date until ctx is canceled.
func (t *Table) Run(ctx context.Context) error {
	var following sync.WaitGroup
	defer following.Wait()
	following.Go(func() { t.cfg.Cache.Follow(ctx, t.fill, func(c store.Changes) { t.apply(t.cfg.Cache.View(), c) }) })
	for ctx.Err() == nil {
		decided, wait := t.pass()
		if decided {
			wake.Sleep(ctx, minPause)
		}
		wake.WaitAtMost(ctx, t.wake, wait)
	}
	return nil
}

func (t *Table) fill(v *store.View) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.fillLocked(v)
	wake.Notify(t.wake)
}

func (t *Table) fillLocked(v *store.View) {
	if t.startRevision == 0 {
		t.startRevision = max(1, v.Revision())
	}
	for name := range t.byPod {
		t.syncPodLocked(v, name)
	}
	for rec := range v.All(store.Pods) {
		t.syncPodLocked(v, rec.Key.ObjectName())
	}
	for uid := range t.owners {
		t.staleLocked(uid)
	}
}

func (t *Table) staleLocked(uid string) {
	t.owners[uid].stale = true
	t.dirty[uid] = true
}

func (t *Table) apply(v *store.View, changes store.Changes) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range changes.Changes {
		name := c.Key.ObjectName()
		switch {
		case fleet.IsPodRecord(c.Key):
			t.syncPodLocked(v, name)
		case c.Key.Family == store.Deployments:
			for uid, o := range t.owners {
				if o.name == name {
					t.staleLocked(uid)
				}
			}
		}
	}
	if len(t.dirty) > 0 {
		wake.Notify(t.wake)
	}
}

// syncPodLocked reads the named pod from v, and then adds, updates or removes the pod in t.
func (t *Table) syncPodLocked(v *store.View, name spec.ObjectName) {
	p, ok := fleet.LookupPod(v, name)
	ok = ok && p.Owner != nil && p.Owner.Kind == "Deployment" && p.Binding != nil && !p.Deleting() && !p.Stopped()
	if ok && p.Current() != nil && p.Current().Status.Phase.Final() {
		ok = false
	}
	if was, known := t.byPod[name]; known && (!ok || was != p.Owner.UID) {
		o := t.owners[was]
		delete(t.byUID, o.pods[name].UID)
		delete(o.pods, name)
		delete(t.byPod, name)
		t.staleLocked(was)
	}
	if !ok {
		return
	}
	o := t.owners[p.Owner.UID]
	if o == nil {
		o = &owner{uid: p.Owner.UID, name: spec.ObjectName{Namespace: name.Namespace, Name: p.Owner.Name},
			pods: map[spec.ObjectName]restartlimit.Pod{}}
		t.owners[o.uid] = o
	}
	is := restartlimit.Pod{Key: restartlimit.Key{UID: p.UID, Epoch: p.Epoch}, Node: p.Node(), Fresh: p.Epoch > t.startRevision}
	if o.pods[name] == is {
		return
	}
	// An earlier pod with another UID may have had the same name. Remove the entry of that pod.
	delete(t.byUID, o.pods[name].UID)
	o.pods[name] = is
	t.byPod[name] = o.uid
	t.byUID[p.UID] = name
	t.staleLocked(o.uid)
}

// deployment returns the Deployment with the given name and UID, or nil.
func deployment(v *store.View, name spec.ObjectName, uid string) *spec.Deployment {
	d, _, ok := store.Get[*spec.Deployment](v, store.Deployments.Key(name))
	if !ok || d.UID != uid {
		return nil
	}
	return d
}

// decideLocked runs the restart limiters of the Deployments with the given UIDs. If their decisions
// change, it calls Config.Wake and Config.Changed as needed.
func (t *Table) decideLocked(v *store.View, owners []string) {
	now := t.cfg.Now()
	nodes := map[string]bool{}
	changed := false
	for _, uid := range owners {
		delete(t.dirty, uid)
		o := t.owners[uid]
		if o == nil {
			continue
		}
		o.stale = false
		var on bool
		d := deployment(v, o.name, o.uid)
		if d != nil {
			o.settings, on = d.RestartLimit()
		}
		was := o.last.Limiting
		wasWhy, wasKnown := t.deferralReasonLocked(uid)
		if !on {
			// If the limit was just disabled, notify the nodes of all pods, so that they run their
			// deferred restarts.
			if !o.off {
				for _, p := range o.pods {
					nodes[p.Node] = true
				}
			}
			o.limiter = nil
			o.off = true
			o.last = restartlimit.Decision{}
			o.permits = nil
		} else {
			o.off = false
			if o.limiter == nil {
				// Permit versions must be higher than those of any earlier limiter, so start at the
				// current time in nanoseconds.
				o.limiter = restartlimit.New(now, uint64(time.Now().UnixNano()))
			}
			o.limiter.Set(o.settings, int(d.Spec.Replicas), slices.Collect(maps.Values(o.pods)))
			o.last = o.limiter.Decide(now)
			t.updatePermitsLocked(o, nodes)
		}
		if o.last.Limiting != was {
			t.recordLocked(o, d)
		}
		if why, known := t.deferralReasonLocked(uid); why != wasWhy || known != wasKnown {
			changed = true
		}
		if len(o.pods) == 0 {
			delete(t.owners, uid)
		}
	}
	if len(nodes) > 0 {
		t.cfg.Wake(slices.Collect(maps.Keys(nodes)))
	}
	if changed && t.cfg.Changed != nil {
		t.cfg.Changed()
	}
}

// updatePermitsLocked recomputes which pods of a Deployment may restart. If a pod's RestartPermit
// has changed, the pod's node is added to the given set.
func (t *Table) updatePermitsLocked(o *owner, nodes map[string]bool) {
	permits := make(map[restartlimit.Key]spec.RestartPermit, len(o.pods))
	for _, p := range o.pods {
		permits[p.Key] = o.limiter.Permit(p.Key)
		if was, ok := o.permits[p.Key]; !ok || was != permits[p.Key] {
			nodes[p.Node] = true
		}
	}
	o.permits = permits
}

func (t *Table) recordLocked(o *owner, d *spec.Deployment) {
	ref := spec.ObjectRef{Kind: "Deployment", Namespace: o.name.Namespace, Name: o.name.Name, UID: o.uid}
	if !o.last.Limiting {
		t.cfg.Log.Info("restarts of a deployment are no longer deferred", "deployment", o.name.String())
		if d != nil {
			t.cfg.Events.Record(ref, spec.EventNormal, ReasonReleased, "Liveness restarts are no longer deferred")
		}
		return
	}
	t.cfg.Log.Warn("restarts of a deployment are deferred: too many of its pods are failing liveness", "deployment", o.name.String(),
		"failing", o.last.Failing, "pods", o.last.Pods, "deferred", o.last.Deferred)
	t.cfg.Events.Record(ref, spec.EventWarning, ReasonDeferred,
		deferralMessage(&o.settings)+fmt.Sprintf(": \"muster resume deployment/%s -n %s\" restarts them one at a time",
			o.name.Name, o.name.Namespace))
}

// deferralMessage explains why restarts are deferred. The message leaves out the current pod
// counts, because each change of a count would cause a status update.
func deferralMessage(g *spec.RestartLimit) string {
	return fmt.Sprintf("More than %d%% of the pods fail liveness within %v, so restarts are deferred for at most %v", g.Share,
		g.Window, g.ReleaseAfter)
}

// pass runs each limiter that has new input or has reached its recheck time. It returns whether any
// limiter ran, and the time until the next recheck.
func (t *Table) pass() (decided bool, wait time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.cfg.Now()
	for uid, o := range t.owners {
		if o.last.Recheck != 0 && o.last.Recheck <= now {
			t.dirty[uid] = true
		}
	}
	decided = len(t.dirty) > 0
	t.decideLocked(t.cfg.Cache.View(), slices.Sorted(maps.Keys(t.dirty)))
	if !t.decided && t.startRevision != 0 {
		t.decided = true
		if t.cfg.Changed != nil {
			t.cfg.Changed()
		}
	}
	wait = time.Hour
	for _, o := range t.owners {
		if o.last.Recheck != 0 {
			wait = min(wait, max(time.Millisecond, o.last.Recheck-now))
		}
	}
	return decided, wait
}

// Observe records the restart reports of a node's agent. It drops reports about pods on other
// nodes.
func (t *Table) Observe(node string, reports []spec.RestartReport) {
	t.mu.Lock()
	defer t.mu.Unlock()
	v := t.cfg.Cache.View()
	// A report may be about a new pod that is not in t.byUID yet. Load the current pods first, so
	// that the report is not dropped.
	unseen := func(w spec.RestartReport) bool {
		_, ok := t.byUID[w.UID]
		return !ok
	}
	if t.startRevision == 0 || slices.ContainsFunc(reports, unseen) {
		t.fillLocked(v)
	}
	now := t.cfg.Now()
	for i := range reports {
		name, ok := t.byUID[reports[i].UID]
		if !ok {
			continue
		}
		o := t.owners[t.byPod[name]]
		if o.stale {
			t.decideLocked(v, []string{o.uid})
		}
		if o.limiter != nil && o.pods[name].Node == node {
			o.limiter.Observe(now, &reports[i])
			t.dirty[o.uid] = true
		}
	}
	wake.Notify(t.wake)
}

// Permit returns the restart limiter's decision for a bound pod, or false if the pod's restarts are
// not limited. It reads the Deployment's restart limit from v, so it also works for pods that the
// [Table] does not contain yet.
func (t *Table) Permit(v *store.View, p *fleet.Pod) (spec.RestartPermit, bool) {
	if p.Owner == nil || p.Owner.Kind != "Deployment" {
		return spec.RestartPermit{}, false
	}
	d := deployment(v, spec.ObjectName{Namespace: p.Namespace, Name: p.Owner.Name}, p.Owner.UID)
	if d == nil {
		return spec.RestartPermit{}, false
	}
	settings, on := d.RestartLimit()
	if !on {
		return spec.RestartPermit{}, false
	}
	key := restartlimit.Key{UID: p.UID, Epoch: p.Epoch}
	t.mu.Lock()
	defer t.mu.Unlock()
	if o := t.owners[p.Owner.UID]; o != nil && o.limiter != nil {
		return o.limiter.Permit(key), true
	}
	return spec.RestartPermit{UID: p.UID, Epoch: p.Epoch, ReleaseAfter: settings.ReleaseAfter}, true
}

// DeferralReason explains why the restarts of a Deployment are deferred, or returns "" if they are
// not. After a coordinator restart, the second result is false until the agents have reported the
// state of their pods.
func (t *Table) DeferralReason(uid string) (why string, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.deferralReasonLocked(uid)
}

func (t *Table) deferralReasonLocked(uid string) (why string, known bool) {
	o := t.owners[uid]
	switch {
	case !t.decided:
		return "", false
	case o == nil || o.limiter == nil:
		return "", true
	case o.last.Limiting:
		return deferralMessage(&o.settings), true
	}
	return "", o.last.Unknown == 0
}

// Resume lets all deferred restarts of a Deployment proceed, one after another. It returns false if
// no restarts are deferred.
func (t *Table) Resume(uid string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	o := t.owners[uid]
	if o == nil || o.limiter == nil || !o.limiter.Resume() {
		return false
	}
	t.cfg.Log.Info("deferred restarts resumed by a user", "deployment", o.name.String())
	t.dirty[uid] = true
	wake.Notify(t.wake)
	return true
}

// Deferred counts the Deployments and the pods that have deferred restarts.
func (t *Table) Deferred() (deployments, pods int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, o := range t.owners {
		if o.last.Limiting {
			deployments++
			pods += o.last.Deferred
		}
	}
	return deployments, pods
}
