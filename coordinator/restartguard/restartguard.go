package restartguard

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// revokeTimeout is how long an agent may take to give an allowance back before another is asked for one too.
const revokeTimeout = time.Second

// Key names one binding of a pod.
type Key struct {
	UID   string
	Epoch int64
}

// Pod is one pod of the owner that is bound and wanted.
type Pod struct {
	Key
	Node string
	// Fresh means that it was bound since this coordinator's start: nobody else can have allowed it anything.
	Fresh bool
}

// Decision is how the owner stands.
type Decision struct {
	// Limiting: more than Most of Pods have failed, and that is not over.
	Limiting bool
	// Since is when the holding began.
	Since time.Duration
	// Pods, Most, Failing and Held are numbers of pods.
	Pods, Max, Failing, Deferred int
	// Unknown is how many pods no agent has spoken of since this coordinator's start, in the time that is given to them.
	Unknown int
	// Recheck is when time alone may change the decision; 0 when it does not.
	Recheck time.Duration
}

// pod is what is known of one binding.
type pod struct {
	Pod
	known bool
	// allowed is what its agent is told; version rises with each change; maybe: its agent may believe that it is allowed.
	allowed, maybeAllowed bool
	version               uint64
	// revokedAt is when the allowance was last taken back.
	revokedAt     time.Duration
	deferred      bool
	deferredSince time.Duration
	// restarted is set once liveness has restarted it, and at is when last.
	restarted   bool
	restartedAt time.Duration
	live        bool
}

// Limiter is the restart guard of one owner. It is not safe for concurrent use. Times are durations on one clock that only
// goes forward.
type Limiter struct {
	settings spec.RestartLimit
	replicas int
	start    time.Duration
	version  uint64
	pods     map[Key]*pod

	limiting bool
	since    time.Duration
	resumed  bool
	// calm is since when no more than most fail; calming tells whether that is so.
	belowLimit      bool
	belowLimitSince time.Duration
	// release is the one that is being let go, since releasedAt.
	release    *Key
	releasedAt time.Duration
}

// New returns the guard of an owner of which nothing is known yet. version is to be higher than any that another
// coordinator has given before.
func New(now time.Duration, version uint64) *Limiter {
	return &Limiter{start: now, version: version, pods: map[Key]*pod{}}
}

// Set says what the owner wants and which pods it has. Pods that are not named are forgotten.
func (g *Limiter) Set(settings spec.RestartLimit, replicas int, pods []Pod) {
	g.settings, g.replicas = settings, replicas
	present := make(map[Key]bool, len(pods))
	for _, p := range pods {
		present[p.Key] = true
		if g.pods[p.Key] == nil {
			g.pods[p.Key] = &pod{Pod: p, known: p.Fresh}
		}
	}
	for k := range g.pods {
		if !present[k] {
			delete(g.pods, k)
		}
	}
}

// Observe takes what an agent says of a pod. Words of pods that the owner has not are dropped, and stale ones do no harm.
func (g *Limiter) Observe(now time.Duration, w *spec.RestartReport) {
	p := g.pods[Key{w.UID, w.Epoch}]
	if p == nil {
		return
	}
	switch {
	case w.Allowed:
		p.maybeAllowed = true // also by the word of an earlier coordinator
	case w.Version == p.version && !p.allowed:
		p.maybeAllowed = false
	}
	p.known = true
	if w.Deferred && !p.deferred {
		p.deferredSince = now
	}
	p.deferred = w.Deferred
	if w.Restarted { // a restart is never taken back
		p.live = w.Live
		if at := now - max(0, w.Ago); !p.restarted || at > p.restartedAt {
			p.restarted, p.restartedAt = true, at
		}
	}
}

// Resume lets held restarts go on one at a time, whatever fails. False when none are held.
func (g *Limiter) Resume() bool {
	if !g.limiting {
		return false
	}
	g.resumed = true
	return true
}

// Permit is what the agent of a pod is to be told.
func (g *Limiter) Permit(k Key) spec.RestartPermit {
	s := spec.RestartPermit{UID: k.UID, Epoch: k.Epoch, Limiting: g.limiting, ReleaseAfter: g.settings.ReleaseAfter}
	if p := g.pods[k]; p != nil {
		s.Allowed, s.Version = p.allowed, p.version
	}
	return s
}

// size is how many pods the owner counts as having: those that are there, but no fewer than a guard needs and no more
// than are wanted.
func (g *Limiter) size() int {
	return min(max(len(g.pods), int(g.settings.Min)), g.replicas)
}

// restarting tells whether a restart of the pod still counts.
func (g *Limiter) restarting(now time.Duration, p *pod) bool {
	return p.restarted && (!p.live || now < p.restartedAt+g.settings.Window)
}

func (g *Limiter) failing(now time.Duration, p *pod) bool { return p.deferred || g.restarting(now, p) }

func (g *Limiter) counted(now time.Duration, p *pod) bool {
	return p.allowed || p.maybeAllowed || g.restarting(now, p) || g.unknown(now, p)
}

func (g *Limiter) unknown(now time.Duration, p *pod) bool {
	return !p.known && now < g.start+g.settings.ReleaseAfter
}

// count counts pods.
func (g *Limiter) count(which func(*pod) bool) (n int) {
	for _, p := range g.pods {
		if which(p) {
			n++
		}
	}
	return n
}

// ordered returns the pods that are chosen, in an order.
func (g *Limiter) ordered(which func(*pod) bool, order func(a, b *pod) int) (out []*pod) {
	for _, p := range g.pods {
		if which(p) {
			out = append(out, p)
		}
	}
	slices.SortFunc(out, func(a, b *pod) int {
		return cmp.Or(order(a, b), cmp.Compare(a.UID, b.UID), cmp.Compare(a.Epoch, b.Epoch))
	})
	return out
}

func (g *Limiter) set(now time.Duration, p *pod, allowed bool) {
	if p.allowed == allowed {
		return
	}
	g.version++
	p.allowed, p.version = allowed, g.version
	if allowed {
		p.maybeAllowed = true
	} else {
		p.revokedAt = now
	}
}

func byName(*pod, *pod) int { return 0 } // which is what ordered does at last

func longestDeferred(a, b *pod) int { return cmp.Compare(a.deferredSince, b.deferredSince) }

// Decide changes the allowances as far as that is due, and says how the owner stands. Deciding again at the same time
// changes nothing.
func (g *Limiter) Decide(now time.Duration) Decision {
	d := Decision{Pods: g.size(), Recheck: 0}
	d.Max = d.Pods * g.settings.Share / 100
	d.Failing = g.count(func(p *pod) bool { return g.failing(now, p) })
	d.Deferred = g.count(func(p *pod) bool { return p.deferred })
	d.Unknown = g.count(func(p *pod) bool { return g.unknown(now, p) })
	switch {
	case !g.limiting && d.Failing > d.Max && d.Deferred > 0:
		g.limiting, g.since, g.resumed, g.belowLimit, g.release = true, now, false, false, nil
	case g.limiting && d.Failing <= d.Max && d.Deferred == 0:
		g.limiting, g.release = false, nil
	}
	if g.limiting {
		g.limit(now, &d)
	} else {
		g.allow(now, &d)
	}
	d.Limiting, d.Since = g.limiting, g.since
	for _, p := range g.pods {
		if p.restarted {
			d.recheck(now, p.restartedAt+g.settings.Window)
		}
		if !p.known {
			d.recheck(now, g.start+g.settings.ReleaseAfter)
		}
	}
	return d
}

func (d *Decision) recheck(now, at time.Duration) {
	if at > now && (d.Recheck == 0 || at < d.Recheck) {
		d.Recheck = at
	}
}

// limit takes every allowance back but that of the pod which is let go, and lets the next one go when it is time.
func (g *Limiter) limit(now time.Duration, d *Decision) {
	if g.release != nil && g.releaseDone(now, d) {
		g.release = nil
	}
	for _, p := range g.ordered(func(p *pod) bool { return g.release == nil || p.Key != *g.release }, byName) {
		g.set(now, p, false)
	}
	overdue := g.since + g.settings.ReleaseAfter
	forced := g.resumed || now >= overdue
	d.recheck(now, overdue)
	// What has made them fail may just be over: those that recover by themselves need no restart.
	if below := d.Failing <= d.Max; below != g.belowLimit {
		g.belowLimit, g.belowLimitSince = below, now
	}
	if g.belowLimit {
		d.recheck(now, g.belowLimitSince+g.settings.Window)
	}
	if g.release != nil || !forced && (!g.belowLimit || now < g.belowLimitSince+g.settings.Window) {
		return
	}
	waiting := g.ordered(func(p *pod) bool { return p.deferred }, longestDeferred)
	if len(waiting) == 0 {
		return
	}
	next := waiting[0]
	if !forced && g.count(func(p *pod) bool { return p != next && g.counted(now, p) }) >= d.Max {
		return // an allowance is on its way back
	}
	g.set(now, next, true)
	g.release, g.releasedAt = &next.Key, now
	d.recheck(now, now+g.settings.Window)
}

// releaseDone tells whether the pod that was let go is over it: it has gone, has recovered by itself, has been restarted and
// is live, or has had a window's time. Its allowance is for one restart.
func (g *Limiter) releaseDone(now time.Duration, d *Decision) bool {
	p := g.pods[*g.release]
	if p == nil || now >= g.releasedAt+g.settings.Window {
		return true
	}
	d.recheck(now, g.releasedAt+g.settings.Window)
	if !p.restarted || p.restartedAt < g.releasedAt {
		return !p.deferred
	}
	g.set(now, p, false)
	return p.live
}

// allow gives allowances: to pods that ask by being held, then ahead of need. What it gives it has.
func (g *Limiter) allow(now time.Duration, d *Decision) {
	counted := g.count(func(p *pod) bool { return g.counted(now, p) })
	if counted <= d.Max { // what an earlier coordinator has given stays
		for _, p := range g.ordered(func(p *pod) bool { return p.maybeAllowed && p.version == 0 }, byName) {
			g.set(now, p, true)
		}
	}
	wanting := 0
	for _, p := range g.ordered(func(p *pod) bool { return p.deferred && !p.allowed }, longestDeferred) {
		switch {
		case g.counted(now, p) && counted <= d.Max:
			g.set(now, p, true)
		case g.counted(now, p): // so are too many others
		case counted < d.Max:
			counted++
			g.set(now, p, true)
		default:
			wanting++
		}
	}
	revoking := g.count(func(p *pod) bool {
		if p.allowed || !p.maybeAllowed || g.restarting(now, p) {
			return false
		}
		d.recheck(now, p.revokedAt+revokeTimeout)
		return now < p.revokedAt+revokeTimeout
	})
	onNode := map[string]int{}
	for _, p := range g.pods {
		if p.allowed {
			onNode[p.Node]++
		}
	}
	over := wanting + max(0, counted-d.Max) - revoking
	if over > 0 {
		unused := g.ordered(func(p *pod) bool { return p.allowed && !g.failing(now, p) },
			func(a, b *pod) int { return cmp.Compare(onNode[b.Node], onNode[a.Node]) })
		for _, p := range unused[:min(over, len(unused))] {
			g.set(now, p, false)
			d.recheck(now, now+revokeTimeout)
		}
		return
	}
	if wanting == 0 && counted < d.Max {
		free := g.ordered(func(p *pod) bool { return !g.counted(now, p) }, byName)
		turn := make(map[*pod]int, len(free)) // how many of its node are allowed before it
		for _, p := range free {
			turn[p] = onNode[p.Node]
			onNode[p.Node]++
		}
		slices.SortStableFunc(free, func(a, b *pod) int { return cmp.Compare(turn[a], turn[b]) })
		for _, p := range free[:min(len(free), d.Max-counted)] {
			g.set(now, p, true)
			counted++
		}
	}
	// A pod that was restarted and is counted for it may be restarted again.
	if wanting == 0 && counted <= d.Max {
		for _, p := range g.ordered(func(p *pod) bool { return g.restarting(now, p) }, byName) {
			g.set(now, p, true)
		}
	}
}
