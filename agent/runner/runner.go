package runner

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/agent/podconfig"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// Runner runs the pods of a node. Its methods are safe for concurrent use and may be called before
// Run.
type Runner struct {
	cfg  Config
	deps Deps
	host atomic.Pointer[string] // the node's address

	builder podconfig.Builder
	state   stateDir
	// After a failover, many pods arrive at once. In a common queue, each container would wait for
	// the sandboxes of all these pods. So sandboxes and containers have separate queues.
	sandboxStarts, containerStarts startSlots

	// These channels wake volumeLoop and the two goroutines of claimLoop.
	volumesChanged, localClaimsChanged, sharedClaimsChanged chan struct{}

	wg            sync.WaitGroup
	writeSlots    chan struct{}
	listNow       chan struct{} // makes listLoop list the runtime's pods immediately
	wake          chan struct{} // makes Run recompute its timer
	statusReady   chan struct{} // wakes the method Next
	reopen        chan struct{} // asks the agent to reconnect; see Reopen
	restartsReady chan struct{} // wakes NextRestarts
	// listedOnce is closed when the runtime has returned a complete list of its pods for the first
	// time.
	listedOnce chan struct{}

	mu   sync.Mutex
	ctx  context.Context // the context of Run; nil before Run
	pods map[container.PodRef]*podEntry
	// firstPod is nil while pods has entries. Otherwise it points to an open channel, which the
	// next entry closes. Only writes need mu.
	firstPod atomic.Pointer[chan struct{}]
	// session is the number of the newest connection to the coordinator that has delivered
	// assignments.
	session int64
	// listing counts the calls of Runtime.List, including one that is in progress.
	listing uint64
	// removed lists the pods that the Runner has forgotten since the latest call of Runtime.List
	// began. The result of that call may still contain them, and they must not be added again.
	removed []container.PodRef
	// complete is true once a call of Runtime.List has returned all pods.
	complete bool
	// releasedVolumes has the UIDs of the deleted PersistentVolumeClaims whose data the node must
	// delete.
	releasedVolumes []string
	// mayPrune is true if the Runner may delete the data of pods that are not assigned to this
	// node. It is false until the first assignments arrive, and while they have the flag
	// RetainData.
	mayPrune bool
	// pruning is true while the Runner is deleting the data of pods that are not assigned to this
	// node.
	pruning     bool
	diskFailed  bool
	statusQueue []*podEntry
	// disconnectedAt is when the last connection to the coordinator ended, or when the agent
	// started. It is zero while the agent is connected.
	disconnectedAt time.Time
	// releasedAt is when the Runner itself last allowed a pod to restart after a liveness failure,
	// because no coordinator was connected to give that permission. The key is the UID of the pod's
	// Deployment.
	releasedAt map[string]time.Time
	shutdown   pod.Shutdown
}

// podEntry is the Runner's state for one placement of a pod on this node. The pod's UID and the
// epoch identify the placement; a later placement has a higher epoch. A podEntry is guarded by
// Runner.mu.
//
// When a pod leaves the node, its entry goes through these states in order:
//
//	assigned   the pod runs, or has finished
//	leaving    stop or removed is set, or the pod is being deleted; the state machine stops the pod
//	stopped    stopped is set: the pod has no processes, and will never start any
//	saved      stopSaved is set: the state file records the stop
//	forgotten  the entry is no longer in Runner.pods; this happens only if the flag removed is set
//
// The Runner reports a pod as stopped to the coordinator only from the state "saved" on. A
// restarted agent therefore never starts a pod that the coordinator believes to be stopped.
type podEntry struct {
	ref container.PodRef
	// pod and machine are nil for an orphan: a pod that the runtime lists, but that has neither a
	// state file nor an assignment.
	pod        *spec.Pod
	machine    *pod.Machine
	class      spec.FailoverClass
	restarts   map[string]int32
	failover   bool
	stop       bool
	stopReason string
	// claims identifies the directories of the pod's PersistentVolumeClaims.
	claims []spec.AssignedVolume
	// flushing is true once flushLocked has started to flush the pod's cached writes to a shared
	// volume.
	// flushed is true once that flush has finished.
	flushing, flushed bool
	// restored is true if the pod was assigned again only because the cluster's store was restored
	// from a snapshot; see Assignment.Restored. It does not change once the pod has a state
	// machine.
	restored bool
	// removed means that the pod is no longer assigned to this node. The Runner forgets the pod
	// after it has stopped.
	removed bool
	// spared is true if the pod may keep running although it is not assigned. See
	// Assignments.SpareOthers.
	spared bool

	seen pod.Observed
	// minListing is the sequence number of the oldest Runtime.List call whose result is valid for
	// this pod. Older calls may not show the effect of the Runner's last action on the pod.
	minListing uint64
	// stale means that the pod's observed state (podEntry.seen) may be outdated. No actions are
	// planned for the pod until Runtime.List has refreshed that state.
	stale bool

	status spec.PodStatus
	// stopped means that the pod has stopped permanently.
	stopped bool
	// stopSaved means that the state file records the pod as stopped. Only then may the agent
	// report the stop to the coordinator.
	stopSaved bool
	// leaseExpired is true if the pod was killed because the node's lease expired.
	leaseExpired bool
	// expiredInSession is the number of the session (connection to the coordinator) during which
	// the node's lease expired. Only an assignment from a later session lets the pod start again.
	expiredInSession int64
	// slot is the pod's index in the fence page, or 0 if the pod has none. The fence page is shared
	// memory with the lease deadlines of the pods that must never run twice.
	slot int
	// decided is when the pod's state machine last ran.
	decided time.Time
	// recheck is when the pod's state machine must run again, or zero if no time is set.
	recheck  time.Time
	probes   map[spec.ProbeID]probeSettings
	removing bool
	// written maps each volume to the version of its content that was last written.
	written map[string]volumeVersion
	limiter limiterState
	storage limitCheck
	// portConflict describes the conflict that ReportPortConflicts last found for the pod's host
	// ports. It is empty if there was none.
	portConflict string
	// costs tracks the CPU time used by probes, for each container that has a CPU limit.
	costs         map[string]*pod.ProbeCost
	nextCostCheck time.Time
	// hooks has the cancel functions of running hooks, by instance ID.
	hooks map[string]context.CancelFunc
	// serviceLinks contains the environment variables for Services, as they were when a container
	// last started.
	serviceLinks []string
	// pulls maps each container to the function that cancels its latest image pull.
	pulls map[string]context.CancelFunc
	// images maps each container to the image from its latest pull.
	images map[string]*container.Image

	// dirty is true if the pod's state file is out of date. saving is true while a goroutine is
	// writing that file. After a failed write, the next write waits until the time saveAfter.
	dirty, saving bool
	saveAfter     time.Time
	// saved, if not nil, receives the result of the next write of the pod's state file.
	saved chan error

	// queued is true while the pod is in Runner.statusQueue.
	queued bool
	// unacked counts the pod's statuses that were sent to the coordinator but not acknowledged.
	unacked int
	// sentAt is when the pod's status was last sent.
	sentAt time.Time
}

// New returns a Runner with the pods saved in cfg.StateDir. It fails if that directory cannot be
// created or read.
func New(cfg Config, deps Deps) (*Runner, error) {
	r := &Runner{
		cfg: cfg, deps: deps, pods: map[container.PodRef]*podEntry{},
		state: stateDir(cfg.StateDir), writeSlots: make(chan struct{}, maxWriters),
		sandboxStarts: make(startSlots, maxStarts), containerStarts: make(startSlots, maxStarts),
		listNow: make(chan struct{}, 1), wake: make(chan struct{}, 1), statusReady: make(chan struct{}, 1), reopen: make(chan struct{}, 1),
		listedOnce: make(chan struct{}), restartsReady: make(chan struct{}, 1),
		volumesChanged: make(chan struct{}, 1), localClaimsChanged: make(chan struct{}, 1), sharedClaimsChanged: make(chan struct{}, 1),
		disconnectedAt: time.Now(), releasedAt: map[string]time.Time{},
	}
	r.host.Store(&cfg.HostIP)
	r.firstPod.Store(new(make(chan struct{})))
	r.builder = podconfig.Builder{Node: cfg.Node, RunsImages: deps.Runtime.Images() != nil, HostIP: r.hostIP}
	if err := r.load(); err != nil {
		return nil, err
	}
	return r, nil
}

func (r *Runner) addEntry(ref container.PodRef, p *spec.Pod, class spec.FailoverClass) *podEntry {
	pe := &podEntry{ref: ref, pod: p, class: class, written: map[string]volumeVersion{}}
	pe.probes = map[spec.ProbeID]probeSettings{}
	pe.costs = map[string]*pod.ProbeCost{}
	pe.hooks = map[string]context.CancelFunc{}
	pe.pulls = map[string]context.CancelFunc{}
	pe.images = map[string]*container.Image{}
	r.pods[ref] = pe
	if firstPod := r.firstPod.Swap(nil); firstPod != nil {
		close(*firstPod)
	}
	return pe
}

// FirstPod lets periodic work for pods pause on an empty node. It returns nil if the node has a pod
// in any state. Otherwise it returns a channel that is closed when a pod arrives, before that pod
// starts. It never blocks, even if the runner waits for a hanging disk.
func (r *Runner) FirstPod() <-chan struct{} {
	if firstPod := r.firstPod.Load(); firstPod != nil {
		return *firstPod
	}
	return nil
}

// sleepForPods waits until the node has a pod, and then sleeps for d. It returns false if ctx ends
// first.
func (r *Runner) sleepForPods(ctx context.Context, d time.Duration) bool {
	if firstPod := r.FirstPod(); firstPod != nil {
		wake.Wait(ctx, firstPod)
	}
	return wake.Sleep(ctx, d)
}

// Run manages the pods until ctx ends. It then waits for its goroutines and saves all state. The
// pods keep running.
func (r *Runner) Run(ctx context.Context) error {
	r.mu.Lock()
	r.ctx = ctx
	r.mu.Unlock()
	r.wg.Go(func() { r.listLoop(ctx) })
	r.wg.Go(func() { r.evictLoop(ctx) })
	r.wg.Go(func() { r.volumeLoop(ctx) })
	r.wg.Go(func() { r.reportLimitHits(ctx) })
	r.wg.Go(func() { r.claimLoop(ctx, false, r.localClaimsChanged) })
	// A call to a file server can hang, and the kernel can't cancel it. Run therefore does not wait
	// for this goroutine.
	go r.claimLoop(ctx, true, r.sharedClaimsChanged)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for ctx.Err() == nil {
		firstPod := r.FirstPod()
		if firstPod != nil {
			timer.Stop()
		}
		select {
		case <-ctx.Done():
		case <-firstPod:
		case <-r.wake:
		case <-r.deps.ProbeReports.added:
		case <-timer.C:
		}
		next := r.syncDue()
		timer.Reset(time.Until(next))
	}
	r.wg.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, pe := range r.pods {
		if pe.dirty && pe.pod != nil {
			rec := pe.record()
			r.writeDoneLocked(pe, &rec, r.state.write(&rec))
		}
	}
	return nil
}

// syncDue applies the queued probe reports and runs the state machines of the pods that need it. It
// returns the time at which it should be called again.
func (r *Runner) syncDue() (next time.Time) {
	byUID := r.deps.ProbeReports.take()
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	next = now.Add(retryInterval)
	r.releaseDeferredLocked(now)
	for _, pe := range r.pods {
		due := !pe.recheck.IsZero() && !now.Before(pe.recheck)
		if pe.machine != nil {
			for _, rep := range byUID[pe.ref.UID] {
				due = pe.machine.Probe(pod.ProbeReport{Container: rep.ID.Container, Kind: rep.ID.Kind, Instance: string(rep.Instance),
					Outcome: rep.Outcome, Output: rep.Output, Verdict: rep.Verdict}) || due
			}
		}
		if due {
			r.syncLocked(pe)
		}
		if r.cfg.ProbeCPUWarning > 0 && len(pe.probes) > 0 && !now.Before(pe.nextCostCheck) {
			r.eventLocked(pe, r.checkProbeCostLocked(pe, now)...)
		}
		if pe.dirty {
			r.saveLocked(pe)
		}
		if pe.unacked > 0 && now.Sub(pe.sentAt) >= resendAfter {
			pe.unacked = 0
			r.queueStatusLocked(pe)
		}
		if !pe.recheck.IsZero() && pe.recheck.Before(next) {
			next = pe.recheck
		}
	}
	return next
}

// listLoop lists the runtime's pods after changes, until ctx ends. Unless the node is known to be
// empty, it also lists them periodically.
func (r *Runner) listLoop(ctx context.Context) {
	failed := false
	for {
		r.mu.Lock()
		r.listing++
		n := r.listing
		r.removed = nil
		r.mu.Unlock()
		lctx, cancel := context.WithTimeout(ctx, listTimeout)
		l, err := r.deps.Runtime.List(lctx)
		cancel()
		switch {
		case ctx.Err() != nil:
			return
		case err != nil && !failed:
			r.deps.Log.Error("cannot list the runtime's pods", "err", err)
		case err == nil:
			if failed {
				r.deps.Log.Info("listing the runtime's pods works again")
			}
			r.applyListing(n, l)
		}
		failed = err != nil
		if !wake.Sleep(ctx, minListGap) {
			return
		}
		firstPod := r.FirstPod()
		isEmpty := firstPod != nil && !failed && l.Complete && len(l.Pods)+len(l.Retained) == 0
		var due <-chan time.Time
		if !isEmpty {
			due = time.After(listInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-due:
		case <-firstPod:
		case <-r.listNow:
		case <-r.deps.Runtime.Changes():
		}
	}
}

// applyListing updates the pods with the result of the nth call of Runtime.List, and runs the state
// machines of those that changed.
func (r *Runner) applyListing(n uint64, l container.List) {
	r.mu.Lock()
	defer r.mu.Unlock()
	listed := map[container.PodRef]*container.Pod{}
	for i := range l.Pods {
		p := &l.Pods[i]
		listed[p.PodRef] = p
		if r.pods[p.PodRef] == nil && len(r.pods) < maxEntries && !slices.Contains(r.removed, p.PodRef) {
			r.deps.Log.Warn("found an unknown pod: leaving it running until assignments arrive",
				"pod", p.Namespace+"/"+p.Name, "pod_uid", p.UID, "epoch", p.Epoch)
			r.addEntry(p.PodRef, nil, "")
		}
	}
	if l.Complete && !r.complete {
		r.complete = true
		close(r.listedOnce)
	}
	for _, pe := range r.pods {
		if n < pe.minListing {
			continue
		}
		p := listed[pe.ref]
		if p == nil && !l.Complete {
			continue // a partial list does not prove that the pod is gone
		}
		seen := r.observed(pe, p)
		changed := pe.stale || !sameObserved(&pe.seen, &seen)
		if p != nil && !pe.seen.Known && !pe.status.Phase.Final() && !r.deps.Addresses.Claim(pe.ref.UID, p.IP) {
			r.deps.Log.Error("two pods have the same address", "pod_uid", pe.ref.UID, "address", p.IP)
		}
		pe.seen = seen
		pe.stale = false
		if p != nil && p.FenceSlot != 0 && pe.slot == 0 {
			pe.slot = p.FenceSlot
			if r.deps.Lease != nil {
				r.deps.Lease.Adopt(pe.ref.UID, pe.ref.Epoch, pe.slot)
			}
		}
		// Sync an unchanged pod at most once per resyncInterval. This loop runs whenever any pod
		// changes, and there may be hundreds of pods.
		resyncDue := pe.recheck.IsZero() && time.Since(pe.decided) >= resyncInterval
		if changed || resyncDue {
			r.syncLocked(pe)
		}
	}
	r.pruneLocked(l.Retained)
}

// SetHostIP changes the node's address.
func (r *Runner) SetHostIP(ip string) {
	r.host.Store(&ip)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, pe := range r.pods { // the address is part of every pod's status
		pe.recheck = time.Now()
	}
	wake.Notify(r.listNow)
	wake.Notify(r.wake)
}

func (r *Runner) hostIP() string { return *r.host.Load() }

// observed converts p, the container runtime's view of a pod, into input for the pod's state
// machine. p is nil if the sandbox does not exist.
func (r *Runner) observed(pe *podEntry, p *container.Pod) pod.Observed {
	if p == nil {
		return pod.Observed{Known: true}
	}
	s := pod.Observed{Known: true, Exists: true, CreatedAt: p.CreatedAt, Dead: p.Dead, DeadReason: p.DeadReason, Fence: p.Fence, IP: p.IP}
	s.OwnNetwork = p.OwnNetwork
	if pe.pod != nil && (pe.pod.Spec.HostNetwork || r.cfg.HostAddress) { // the node's address may have changed since the sandbox was created
		s.IP = r.hostIP()
		s.OwnNetwork = false
	}
	for i := range p.Containers {
		s.Instances = append(s.Instances, instance(&p.Containers[i]))
	}
	return s
}

func instance(c *container.Container) pod.Instance {
	return pod.Instance{ID: string(c.ID), Name: c.Name, Attempt: c.Attempt, Running: c.Running, StartedAt: c.StartedAt,
		FinishedAt: c.FinishedAt, ExitCode: c.ExitCode, Signal: c.Signal, Reason: c.Reason, Message: c.Message}
}

func sameObserved(a, b *pod.Observed) bool {
	return a.Known == b.Known && a.Exists == b.Exists && a.CreatedAt.Equal(b.CreatedAt) && a.Dead == b.Dead &&
		a.DeadReason == b.DeadReason && a.Fence == b.Fence && a.IP == b.IP && slices.Equal(a.Instances, b.Instances)
}

// precedes reports whether this pod must stop before the given pod can start. If two entries have
// the same pod UID or name, the entry that was placed on the node earlier (the lower epoch) must
// stop first.
func (pe *podEntry) precedes(next *podEntry) bool {
	return pe.ref.Epoch < next.ref.Epoch && pe.sameUIDOrName(next)
}

// sameUIDOrName reports whether two entries belong to the same pod, or to pods with the same name.
// If an entry has no pod spec, its name is unknown, and only the UIDs are compared.
func (pe *podEntry) sameUIDOrName(other *podEntry) bool {
	if pe.ref.UID == other.ref.UID {
		return true
	}
	return pe.pod != nil && other.pod != nil && pe.pod.Key() == other.pod.Key()
}

// blocked reports whether the pod pe can't start yet, because an older pod on this node has not
// stopped. An older pod blocks pe if it has the same UID or name. It also blocks pe if it is no
// longer assigned and both use the same PersistentVolumeClaim.
func (r *Runner) blocked(pe *podEntry) bool {
	for _, o := range r.pods {
		if o.stopped {
			continue
		}
		unassigned := o.removed || o.spared
		holdsClaim := unassigned && o.ref.Epoch < pe.ref.Epoch && o.sharesClaim(pe)
		if o.precedes(pe) || holdsClaim {
			return true
		}
	}
	return false
}

// desiredLocked returns the desired state for the pod's state machine.
func (r *Runner) desiredLocked(pe *podEntry) pod.Desired {
	return pod.Desired{Pod: pe.pod, HostIP: r.hostIP(), Stop: pe.stop || pe.removed, Limiter: pe.limiter.desired(),
		RunImages: r.builder.RunsImages, Failover: pe.failover, Shutdown: r.shutdown}
}

// syncLocked runs the pod's state machine once and starts the actions of the resulting plan.
func (r *Runner) syncLocked(pe *podEntry) {
	if pe.machine == nil {
		r.syncOrphanLocked(pe)
		return
	}
	if r.ctx != nil && r.ctx.Err() != nil {
		return
	}
	now := time.Now()
	w := r.desiredLocked(pe)
	seen := pe.seen
	pe.decided = now
	w.Blocked = !seen.Exists && r.blocked(pe)
	seen.Known = seen.Known && !pe.stale && r.ctx != nil
	plan := pe.machine.Decide(now, w, seen)
	r.eventLocked(pe, plan.Events...)
	fenced := plan.Fenced && !pe.leaseExpired
	if fenced {
		pe.leaseExpired = true
		pe.expiredInSession = r.session
		r.deps.Log.Warn("pod stopped because its lease expired", "pod", pe.pod.Key().String(), "epoch", pe.ref.Epoch)
		wake.Notify(r.reopen)
	}
	r.addDetailsLocked(pe, plan.DetailRequests)
	if plan.StatusChanged || fenced || plan.Stopped != pe.stopped {
		pe.status = plan.Status
		pe.stopped = plan.Stopped
		r.saveLocked(pe)
		r.queueStatusLocked(pe)
	}
	r.flushLocked(pe)
	r.syncLimiterLocked(pe)
	r.applyProbesLocked(pe, &plan)
	pe.recheck = plan.Recheck
	if w.Blocked && pe.recheck.IsZero() {
		pe.recheck = now.Add(retryInterval)
	}
	if !pe.recheck.IsZero() {
		if soon := now.Add(minRecheck); pe.recheck.Before(soon) {
			pe.recheck = soon
		}
		wake.Notify(r.wake)
	}
	cancelStaleHooks(pe, &seen)
	if plan.CancelPulls {
		for _, cancel := range pe.pulls {
			cancel()
		}
	}
	for _, a := range plan.Actions {
		(&action{Action: a, r: r, entry: pe, want: w}).beginLocked()
	}
	if pe.stopped && pe.stopSaved && pe.removed {
		r.forgetLocked(pe)
	}
}

// syncOrphanLocked handles a pod that the runtime lists, but that has no state file. It removes the
// pod once the coordinator has confirmed that it is not assigned.
func (r *Runner) syncOrphanLocked(pe *podEntry) {
	switch {
	case pe.seen.Known && !pe.seen.Exists && !pe.removing:
		r.forgetLocked(pe)
	case pe.removed && pe.seen.Exists && !pe.removing && r.ctx != nil && r.ctx.Err() == nil:
		pe.removing = true
		r.deps.Log.Info("removing an unknown pod", "pod_uid", pe.ref.UID, "epoch", pe.ref.Epoch)
		r.wg.Go(func() {
			ctx, cancel := context.WithTimeout(r.ctx, callTimeout)
			defer cancel()
			err := r.deps.Runtime.StopPod(ctx, pe.ref)
			r.mu.Lock()
			defer r.mu.Unlock()
			pe.removing = false
			pe.minListing = r.listing + 1
			pe.stale = true
			if err != nil && r.ctx.Err() == nil {
				r.deps.Log.Warn("cannot remove the pod", "pod_uid", pe.ref.UID, "err", err)
			}
			wake.Notify(r.listNow)
		})
	}
}

func (r *Runner) eventLocked(pe *podEntry, events ...pod.Event) {
	for _, e := range events {
		ref := pe.pod.Reference("Pod")
		if e.Container != "" {
			list := "containers"
			if slices.ContainsFunc(pe.pod.Spec.InitContainers, func(c spec.Container) bool { return c.Name == e.Container }) {
				list = "initContainers"
			}
			ref.FieldPath = "spec." + list + "{" + e.Container + "}"
		}
		r.deps.Events.Record(ref, e.Type, e.Reason, e.Message)
	}
}

// active reports whether the pod has a spec and a sandbox, and has neither stopped nor finished.
func (pe *podEntry) active() bool {
	return pe.pod != nil && pe.seen.Exists && !pe.stopped && !pe.status.Phase.Final()
}

// forgetLocked removes a pod from r.pods and deletes its state file. The pod must have no processes
// left.
func (r *Runner) forgetLocked(pe *podEntry) {
	for id := range pe.probes {
		r.deps.Prober.Remove(id)
	}
	delete(r.pods, pe.ref)
	if len(r.pods) == 0 {
		r.firstPod.CompareAndSwap(nil, new(make(chan struct{})))
	}
	r.removed = append(r.removed, pe.ref)
	if !pe.stopped {
		r.releaseLocked(pe)
	}
	r.unlinkLocked(pe)
	wake.Notify(r.listNow)     // the next listing deletes the pod's volumes and logs
	for _, o := range r.pods { // wake newer pods that may be waiting for this one to stop
		if o.sameUIDOrName(pe) || o.sharesClaim(pe) {
			o.recheck = time.Now()
			wake.Notify(r.wake)
		}
	}
}

// releaseLocked frees a pod's IP address, and removes the pod from the node's lease. The pod must
// have no processes left.
func (r *Runner) releaseLocked(pe *podEntry) {
	r.releaseAddressLocked(pe)
	if pe.slot != 0 && r.deps.Lease != nil {
		r.deps.Lease.Release(pe.ref.UID, pe.ref.Epoch)
		pe.slot = 0
	}
}

// releaseAddressLocked frees the pod's address and host ports. It is idempotent.
func (r *Runner) releaseAddressLocked(pe *podEntry) {
	for _, o := range r.pods {
		if o != pe && o.ref.UID == pe.ref.UID && !o.stopped {
			// Another entry for the same pod has not stopped, and still uses the address.
			return
		}
	}
	r.deps.Addresses.Release(pe.ref.UID)
}
