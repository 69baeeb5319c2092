package trouble

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// patience is how long a pod may take to become ready before a tentative trouble shows it.
	patience = 30 * time.Second
	// minService is how long a pod must be ready before a crash, for its first start to be over.
	minService = 2 * time.Second
	// relapseWindow is the time after its end in which a trouble continues if its cause returns. So
	// a crash loop is one trouble.
	relapseWindow = time.Minute
)

// Workload is the state of a workload.
type Workload struct {
	// Kind is a value of spec.OwnerRef.Kind.
	Kind string
	// Desired is the number of pods that should be ready. It is 0 for a Job or a CronJob.
	Desired int32
	// Template is the hash of the current template. It is empty for a Job or a CronJob.
	Template string
	// Pods has the pods that are not being deleted.
	Pods []Pod
	// Stopped is true if the workload is scaled to zero, or is being deleted.
	Stopped bool
	// Node returns the state of a node.
	Node func(name string) Node
	// Revision returns the number of a template in the rollout history, or 0.
	Revision func(template string) int64
	// Offset is the wall time minus the steady time.
	Offset time.Duration
}

// HasOutages reports whether a kind of workload has outages.
func HasOutages(kind string) bool { return kind == spec.KindDeployment || kind == spec.KindStatefulSet }

func (w *Workload) rolloutName(template string) string {
	if revision := w.Revision(template); revision > 0 {
		return fmt.Sprintf("the rollout of revision %d", revision)
	}
	return "a rollout"
}

// Tracker follows one workload during one term of a leader. To create one, set only Record.
type Tracker struct {
	// Record is the workload's past. Observe replaces the slices that it changes, so a copy is a
	// snapshot.
	Record Record

	// start is the time of the first call of Observe, and inherited the Record's ChangeTime then.
	start, inherited time.Time
	// pods is keyed by UID.
	pods map[string]*seenPod
	// hasLostPod is true if a ready pod has been lost since the workload was created or scaled to
	// zero.
	hasLostPod bool
	// ready is the number of ready pods, which last changed at readySince.
	ready      int32
	readySince time.Time
	templates  templates
}

// Observe brings the Record up to date, and reports whether it has changed. now is the steady time.
// Call it after each change of the workload, and at the time recheck unless that is zero.
func (t *Tracker) Observe(w *Workload, now time.Time) (changed bool, recheck time.Time) {
	// A record from a restored store may be ahead of the clock.
	now = spec.Later(now, t.Record.ChangeTime)
	r := t.compare(w, now)
	before := t.Record
	t.Record.Troubles = slices.Clone(before.Troubles)
	if last := t.Record.latest(); last != nil {
		last.Causes = slices.Clone(last.Causes)
	}
	if t.hasMissedEnd(r) {
		t.Record.abandonOutage()
	}
	firstReady, at := t.effectiveTimes(r)
	t.update(r, firstReady, at)
	changed = !reflect.DeepEqual(before, t.Record)
	if changed {
		t.Record.ChangeTime = at
	}
	return changed, r.recheck
}

// compare finds what has happened since the last call. It does not change the Record.
func (t *Tracker) compare(w *Workload, now time.Time) *round {
	r := &round{Workload: w, now: now, isFirst: t.start.IsZero()}
	if r.isFirst {
		t.start = now
		t.inherited = t.Record.ChangeTime
	}
	if w.Stopped {
		*t = Tracker{Record: t.Record, start: t.start, inherited: t.inherited}
		return r
	}
	t.templates.follow(w, t.pods, now)
	r.proven = t.templates.proven

	gone := t.pods
	wasSurplus := w.Desired > 0 && len(gone) > int(w.Desired)
	t.pods = make(map[string]*seenPod, len(w.Pods))
	for _, p := range w.Pods {
		t.pods[p.UID] = gone[p.UID]
		if gone[p.UID] == nil {
			t.pods[p.UID] = &seenPod{name: p.Name, template: p.TemplateHash()}
		}
		delete(gone, p.UID)
	}
	for _, uid := range slices.Sorted(maps.Keys(gone)) {
		r.observeDeletion(gone[uid], wasSurplus)
	}
	isRolledOut := true
	for i := range w.Pods {
		seen := t.pods[w.Pods[i].UID]
		r.observe(&w.Pods[i], seen)
		isRolledOut = isRolledOut && seen.template == w.Template
	}
	t.hasLostPod = t.hasLostPod || r.losesPod
	r.ready = min(r.ready, w.Desired)
	r.unwell = r.unwell || r.ready < w.Desired
	if r.ready != t.ready {
		t.ready, t.readySince = r.ready, cmp.Or(r.fenceTime, now)
	}
	t.templates.isRolledOut = isRolledOut && !r.unwell
	return r
}

// update applies the result of compare to the Record, at the times from effectiveTimes.
func (t *Tracker) update(r *round, firstReady, at time.Time) {
	record := &t.Record
	goesDown := HasOutages(r.Kind) && t.hasLostPod && r.ready+r.doubtful == 0 && !record.isDown()
	if goesDown && len(r.causes) == 0 && len(r.harmless) > 0 {
		r.causes = r.harmless[:1]
	}
	if len(r.causes) > 0 && !record.isTroubled() {
		t.begin(r)
	}
	last := record.latest()
	if last == nil {
		return
	}
	for i := range r.causes {
		if f := &r.causes[i]; !t.isInherited(r, f) {
			f.since = spec.Earlier(f.since, at)
			last.add(f, at)
		}
	}
	if record.isTroubled() || r.now.Sub(last.End) < relapseWindow {
		for i := range last.Causes {
			if c := &last.Causes[i]; c.Reason == Rollout && c.Variant == t.templates.undone {
				c.Undone = true
			}
		}
	}
	if !record.isTroubled() {
		return
	}

	if r.ready > last.Ready {
		last.endLow(firstReady)
	}
	if !r.fenceTime.IsZero() && !last.LowSince.IsZero() {
		last.countReady(r.ready, r.Desired, spec.Later(r.fenceTime, last.LowSince))
	} else if r.unwell {
		last.countReady(r.ready, r.Desired, at)
	}
	if goesDown {
		// If a node was first in doubt, the outage began when its pods stopped being ready.
		record.beginOutage(last.LowSince)
		last.Tentative = false
	}
	if record.isDown() {
		record.Down.Message = last.textSince(record.Down.Start)
		if r.ready > 0 || r.Stopped {
			record.endOutage(firstReady)
		}
	}
	if !r.unwell {
		record.endTrouble(at)
	}
}

// hasMissedEnd reports whether the inherited outage is over, and no pod can tell since when. A
// leader of version 0.1.0 keeps no record, and may have led for weeks.
func (t *Tracker) hasMissedEnd(r *round) bool {
	isOver := r.ready > 0 || r.Stopped
	if !r.isFirst || !t.Record.isDown() || !isOver {
		return false
	}
	since := t.inherited.Add(r.Offset)
	// A pod that was created soon after the last change is the replacement of a lost one.
	return !slices.ContainsFunc(r.Pods, func(p Pod) bool {
		p.Changes = slices.DeleteFunc(slices.Clone(p.Changes), func(c spec.VerdictChange) bool { return c.Time.Before(since) })
		return p.Status.Ready() && p.CreateTime.Before(since.Add(patience)) && !p.hasLostReadiness()
	})
}

// isInherited reports whether a new leader has found a cause that the previous one has recorded.
func (t *Tracker) isInherited(r *round, f *finding) bool {
	return r.isFirst && t.Record.latest().cause(f.Key) != nil
}

// begin starts a trouble for the causes in r, or continues the last one.
func (t *Tracker) begin(r *round) {
	first := &r.causes[0]
	start := slices.MinFunc(r.causes, func(a, b finding) int { return a.since.Compare(b.since) }).since
	if last := t.Record.latest(); last != nil && len(last.Causes) > 0 {
		origin := &last.Causes[0]
		// When a lost node returns, its pods seem ready until it reports that they were stopped.
		isAftermath := first.Reason == Failed && origin.Reason == NodeLost && first.Node == origin.Node
		isRelapse := first.Key == origin.Key && !first.tentative && !origin.Undone
		if r.now.Sub(last.End) < relapseWindow && (isRelapse || isAftermath) {
			if isRelapse {
				last.Count++
			} else {
				last.LowSince, last.LowBefore = last.End.Add(-last.LowBefore), 0
			}
			last.End = time.Time{}
			return
		}
		start = spec.Later(start, last.End)
	}
	next := Trouble{Start: start, Count: 1, Tentative: true, Ready: r.ready, Desired: r.Desired, LowSince: spec.Later(start, t.readySince)}
	t.Record.Troubles = append(t.Record.Troubles, next)
}

// effectiveTimes returns when the first of the newly ready pods became ready, and when the whole
// state in r began. Both are now, unless pods have recovered while no leader kept the record.
func (t *Tracker) effectiveTimes(r *round) (firstReady, at time.Time) {
	record := &t.Record
	recoveries := slices.DeleteFunc(slices.Clone(r.recoveries), func(ready time.Time) bool { return !ready.After(t.inherited) })
	isBehind := record.isTroubled() && record.ChangeTime.Before(t.start)
	if !isBehind || len(recoveries) == 0 {
		return r.now, r.now
	}
	effective := func(recovery time.Time) time.Time {
		if recovery.Before(t.start) {
			// Nodes report in any order, and the record never goes back.
			return spec.Later(recovery, record.ChangeTime)
		}
		return r.now
	}
	firstReady = effective(slices.MinFunc(recoveries, time.Time.Compare))
	if slices.ContainsFunc(r.causes, func(f finding) bool { return f.lasts && !t.isInherited(r, &f) }) {
		return firstReady, r.now
	}
	return firstReady, effective(slices.MaxFunc(recoveries, time.Time.Compare))
}
