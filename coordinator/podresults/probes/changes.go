package probes

import (
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// maxPodChanges limits the number of verdict changes in a pod's stored record. The latest change of
// each probe is kept even above this limit. Even for the pod with the most probes, the record then
// has fewer than 1,000 changes and stays below store.MaxValueBytes.
const maxPodChanges = 800

// Unstored contains the changes of a pod's probe verdicts that may not be in the store yet. An
// Unstored value is never modified.
type Unstored struct {
	UID string
	Pod spec.ObjectName
	// Since is when the oldest change arrived.
	Since   time.Time
	changes []spec.VerdictChange
}

// Write returns a store write that adds the changes to the pod's record in v. Applying the same
// changes twice does no harm.
func (u *Unstored) Write(v *store.View) store.Write {
	record := &spec.ProbeRecord{UID: u.UID, Changes: merge(stored(v, u.Pod, u.UID), u.changes...)}
	return store.Write{Key: store.ProbesKey(u.Pod), Value: record}
}

func (t *Table) addUnstoredLocked(e *entry, s *spec.ProbeState) {
	if s.Since.IsZero() {
		return // the container has not started yet
	}
	u := Unstored{UID: e.pod.uid, Pod: e.pod.name, Since: time.Now()}
	if old := t.unstored[u.UID]; old != nil {
		u = *old
	}
	u.changes = merge(u.changes, spec.VerdictChange{
		Time: s.Since, Container: e.id().Container, Kind: e.kind, Verdict: s.Verdict, Reason: s.Reason, Cause: e.cause,
		Node: e.pod.node, Epoch: e.epoch,
	})
	t.unstored[u.UID] = &u
}

// Unstored returns the unstored changes of a pod, or nil if there are none.
func (t *Table) Unstored(uid string) *Unstored {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.unstored[uid]
}

// AllUnstored returns the unstored changes of all pods, in no particular order.
func (t *Table) AllUnstored() []*Unstored {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.unstored))
}

// Release forgets the changes in u. It does nothing if more changes of the pod have arrived since u
// was returned. Call it when the store's cache has the changes, or when the pod is deleted. u may
// be nil.
func (t *Table) Release(u *Unstored) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if u != nil && t.unstored[u.UID] == u {
		delete(t.unstored, u.UID)
	}
}

// ShareCauses saves memory. A probe's cause is the attempt that led to its verdict. If the stored
// record r contains the same attempt, the table drops its own copy and points to the copy in r.
func (t *Table) ShareCauses(r *spec.ProbeRecord) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range r.Changes {
		if e := t.find(spec.ProbeID{PodUID: r.UID, Container: c.Container, Kind: c.Kind}); e != nil && sameAttempt(e.cause, c.Cause) {
			e.cause = c.Cause
		}
	}
}

// Changes returns the stored and unstored changes of a pod's verdicts, oldest first. The caller
// must not modify them.
func (t *Table) Changes(cache *store.Cache, p *spec.Pod) []spec.VerdictChange {
	// Read the unstored changes before the cache. In the other order, a change could be stored and
	// released between the two reads, and be missing from both.
	u := t.Unstored(p.UID)
	changes := stored(cache.View(), p.Key(), p.UID)
	if u == nil {
		return changes
	}
	return merge(changes, u.changes...)
}

// stored returns the changes in a pod's record. It ignores the record of an earlier pod with the
// same name.
func stored(v *store.View, pod spec.ObjectName, uid string) []spec.VerdictChange {
	if r, _, ok := store.Get[*spec.ProbeRecord](v, store.ProbesKey(pod)); ok && r.UID == uid {
		return r.Changes
	}
	return nil
}

// merge returns a new list with the old and the added changes. If an added change is already in the
// list, it replaces the old entry, because its field Cause may have changed.
//
// The list stays in the order of arrival, because the clock of a node may be wrong or jump back.
func merge(old []spec.VerdictChange, added ...spec.VerdictChange) []spec.VerdictChange {
	all := slices.Clone(old)
	for i, c := range added {
		// A write may be repeated. If the list has a later change of the probe, it has dropped this
		// one.
		supersedes := func(later spec.VerdictChange) bool {
			return later.Container == c.Container && later.Kind == c.Kind && indexOf(old, &later) >= 0
		}
		if known := indexOf(all, &c); known >= 0 {
			all[known] = c
		} else if !slices.ContainsFunc(added[i+1:], supersedes) {
			all = append(all, c)
		}
	}
	return trim(all)
}

func indexOf(all []spec.VerdictChange, c *spec.VerdictChange) int {
	return slices.IndexFunc(all, func(k spec.VerdictChange) bool {
		return k.Time.Equal(c.Time) && k.Container == c.Container && k.Kind == c.Kind && k.Verdict == c.Verdict && k.Epoch == c.Epoch
	})
}

// trim returns the last spec.MaxVerdictChanges changes of each probe. Each restart of the agent
// adds two changes, so the start and the end of a container's last unreadiness take precedence.
func trim(all []spec.VerdictChange) []spec.VerdictChange {
	var kept []spec.VerdictChange
	used := map[spec.ProbeID]int{}
	reserved := map[int]bool{}
	for i, c := range slices.Backward(all) {
		id := spec.ProbeID{Container: c.Container, Kind: c.Kind}
		isLatest := used[id] == 0
		if isLatest && c.Kind == spec.Readiness {
			begin, end := spec.LastUnreadiness(all, c.Container)
			for _, index := range []int{begin, end} {
				if index >= 0 {
					reserved[index] = true
					used[id]++
				}
			}
		}
		fitsProbe := reserved[i] || used[id] < spec.MaxVerdictChanges
		fits := fitsProbe && len(kept) < maxPodChanges
		if isLatest || fits {
			kept = append(kept, c)
		}
		if !reserved[i] {
			used[id]++
		}
	}
	slices.Reverse(kept)
	return kept
}

// sameAttempt reports whether a and b are the same attempt of a probe, or both nil.
func sameAttempt(a, b *spec.Attempt) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.Start.Equal(b.Start)
}

// Declared returns the state of each probe in a pod's spec. It takes each verdict from the probe's
// last change in the given epoch. An epoch identifies one placement of the pod on a node. A probe
// without a change in that epoch has the verdict unknown.
func Declared(p *spec.Pod, epoch int64, changes []spec.VerdictChange) []spec.ProbeState {
	var out []spec.ProbeState
	for _, c := range p.Spec.AllContainers() {
		for _, kind := range spec.ProbeKinds {
			probe := c.Probe(kind)
			if probe == nil {
				continue
			}
			s := spec.ProbeState{
				ID: spec.ProbeID{PodUID: p.UID, Container: c.Name, Kind: kind}, Pod: p.Key(), Handler: probe.HandlerName(), Period: probe.Period,
			}
			for i := range changes {
				if change := &changes[i]; change.Epoch == epoch && change.Container == c.Name && change.Kind == kind {
					s.Verdict, s.Since, s.Cause = change.Verdict, change.Time, change.Cause
				}
			}
			out = append(out, s)
		}
	}
	return out
}
