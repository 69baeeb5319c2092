package runner

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
)

// signal is one of the kubelet's eviction signals: a resource of the disk, such as bytes or inodes,
// that must not run out.
type signal struct {
	name, resource string
	// percent is the threshold, as a percentage of the capacity. If less than this is free, pods
	// are evicted.
	percent int64
	// negligible is an amount of the resource that is too small to matter. The method culprit never
	// chooses a pod for eviction if the pod uses this amount or less.
	negligible int64
	space      func(datadir.Space) (free, capacity int64)
	used       func(container.DiskUsage) int64
	text       func(int64) string
}

// signals has the kubelet's default thresholds for hard eviction.
var signals = [...]signal{
	{
		"nodefs.available", "ephemeral-storage", 10, 16 << 20,
		func(s datadir.Space) (int64, int64) { return s.FreeBytes, s.Bytes }, func(u container.DiskUsage) int64 { return u.Bytes },
		func(n int64) string { return fmt.Sprint(n>>20, "Mi") },
	},
	{
		"nodefs.inodesFree", "inodes", 5, 256,
		func(s datadir.Space) (int64, int64) { return int64(s.FreeInodes), int64(s.Inodes) },
		func(u container.DiskUsage) int64 { return u.Inodes }, func(n int64) string { return fmt.Sprint(n) },
	},
}

// threshold returns two amounts of the signal's resource (bytes or inodes): how much must be free
// to avoid evictions, and how much is free.
func (s signal) threshold(space datadir.Space) (threshold, free int64) {
	free, capacity := s.space(space)
	return capacity / 100 * s.percent, free
}

// AllocatableStorage returns the bytes of a file system that pods can use before the eviction
// begins.
func AllocatableStorage(space datadir.Space) int64 {
	return space.Bytes / 100 * (100 - signals[0].percent)
}

// shortage is the state of the eviction logic while the disk has too few free bytes or inodes. It
// is the zero value at all other times.
//
// The first measurement of the pods' disk usage only fills the field used, and evicts no pod. Each
// later measurement is compared with the previous one, and may evict one pod. When enough is free
// again, the shortage is reset to the zero value.
type shortage struct {
	// next is the time at which the pods' disk usage is measured again. The measurement happens
	// earlier if the free bytes or inodes drop below half of shortage.free.
	next time.Time
	// used maps each pod to its disk usage at the last measurement. claimed maps each pod to the
	// disk usage of its PersistentVolumeClaims.
	// Both maps are nil before the first measurement. The field measured is the time of the last
	// measurement.
	used, claimed map[container.PodRef]int64
	measured      time.Time
	// free is the highest number of free bytes or inodes that was seen since the last measurement.
	free int64
}

// relieve frees disk space or inodes, depending on the signal s. If less than the threshold is
// free, it first deletes unused images. If that is not enough, it evicts at most one pod. It never
// evicts after the first measurement of a shortage, because it needs two measurements to see which
// pod is growing.
func (r *Runner) relieve(ctx context.Context, s signal, space datadir.Space, last *shortage) {
	threshold, free := s.threshold(space)
	if free >= threshold {
		*last = shortage{}
		return
	}
	// Wait for the next measurement, unless the free amount shrinks quickly. After an eviction,
	// this pause also gives the file system time to free the pod's blocks.
	if time.Now().Before(last.next) && free >= last.free/2 {
		last.free = max(last.free, free)
		return
	}
	if r.deps.CollectImages != nil && r.deps.CollectImages() {
		// Deleting unused images was postponed. It may still free enough space, so do not evict a
		// pod yet.
		return
	}
	threshold, free = s.threshold(r.deps.Space())
	if free >= threshold {
		return
	}
	begun := time.Now()
	used := map[container.PodRef]int64{}
	claimed := map[container.PodRef]int64{}
	var pods, claims []candidate
	for _, u := range r.storageUsers() {
		used[u.ref] = s.used(r.diskUsage(ctx, u.ref))
		pods = append(pods, candidate{u.ref, u.class == spec.Stay, used[u.ref], used[u.ref] - last.used[u.ref]})
		if len(u.claims) == 0 {
			continue
		}
		claimed[u.ref] = s.used(r.claimUsage(ctx, u.claims))
		if was, ok := last.claimed[u.ref]; ok {
			claims = append(claims, candidate{ref: u.ref, used: claimed[u.ref], growth: claimed[u.ref] - was})
		}
	}
	threshold, free = s.threshold(r.deps.Space())
	if free >= threshold { // a pod may have freed the space before it was measured
		*last = shortage{}
		return
	}
	before := *last
	*last = shortage{used: used, claimed: claimed, measured: time.Now(), free: free}
	if before.used == nil {
		return
	}
	last.next = nextMeasurement(begun, storageInterval)
	// If a growing PersistentVolumeClaim is filling the disk, evict the pod that uses it. The
	// eviction frees little space, because the claim's data is kept, but it stops the growth.
	if culprit, ok := s.culprit(claims, free, before.free-free); ok {
		r.evict(ctx, culprit.ref, fmt.Sprintf("The node was low on resource: %s. Available: %s. The pod's volume claims were using %s, "+
			"and growing. Their data stays.", s.resource, s.text(free), s.text(culprit.used)))
	} else if victim, ok := s.victim(pods, threshold, free, before.free-free, last.measured.Sub(before.measured)); ok {
		r.evict(ctx, victim.ref, fmt.Sprintf("The node was low on resource: %s. Threshold: %s<%d%%, available: %s. The pod was using %s. "+
			"Its volumes and logs are deleted.", s.resource, s.name, s.percent, s.text(free), s.text(victim.used)))
	} else if r.deps.Failed != nil {
		r.deps.Failed() // if the disk is full, the node reports DiskPressure
	}
}

// lossHorizon is how long the space that an eviction frees must last if something other than the
// pods is filling the disk. If the disk would run short again sooner, the eviction is not
// worthwhile.
const lossHorizon = time.Minute

// candidate is a pod's usage of one resource, and its growth since the last measurement.
type candidate struct {
	ref          container.PodRef
	stay         bool
	used, growth int64
}

// victim chooses the pod to evict. It reports false if no eviction would help. elapsed is the time
// between the last two measurements, and the parameter lost is the number of free bytes or inodes
// that the disk has lost in that time.
//
// Evictions help only if the pods together use enough of the disk. Their usage must be enough to
// end the shortage, and at least half of the threshold. If something other than the pods causes
// most of the loss, their usage must also cover the loss that is expected during lossHorizon.
//
// Pods of the failover class Stay move only on request, so victim first considers only the other
// pods. If these use enough, it returns the largest of them. Otherwise it adds the usage of the
// Stay pods. If the total is then enough, it returns the largest Stay pod.
//
// If even all pods together do not use enough, something else has filled the disk. victim then
// returns a pod only if that pod is about to fill the rest of the disk; see the method culprit.
func (s signal) victim(pods []candidate, threshold, free, lost int64, elapsed time.Duration) (candidate, bool) {
	slices.SortFunc(pods, func(a, b candidate) int { return cmp.Compare(b.used, a.used) })
	var total, growth int64
	for _, stay := range []bool{false, true} {
		var group []candidate
		for _, p := range pods {
			if p.stay == stay {
				group = append(group, p)
				total += p.used
				growth += p.growth
			}
		}
		need := max(threshold-free, threshold/2)
		if lost > 2*growth {
			need += int64(float64(max(lost, 0)) * lossHorizon.Seconds() / max(elapsed, spaceInterval).Seconds())
		}
		if total >= need && len(group) > 0 {
			return group[0], true
		}
	}
	return s.culprit(pods, free, lost)
}

// culprit returns a pod that is about to fill the rest of the disk. The parameter lost is how much
// the free bytes or inodes have shrunk since the last measurement. The pod must have caused at
// least half of that loss, and must already use more than is still free.
func (s signal) culprit(pods []candidate, free, lost int64) (candidate, bool) {
	for _, p := range pods {
		if lost > 0 && p.growth >= lost/2 && p.growth > 0 && p.used > max(free, s.negligible) {
			return p, true
		}
	}
	return candidate{}, false
}
