package restartlimit

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// revokeTimeout is how long the Limiter waits for an agent to confirm that it has given up a pod's restart permit. After that
// time, the Limiter tries to take a permit from another pod.
const revokeTimeout = time.Second

// Key names one binding of a pod.
type Key struct {
	UID   string
	Epoch int64
}

// Pod is a bound, active pod of the Deployment.
type Pod struct {
	Key
	Node string
	// Fresh is true if the pod was bound after this coordinator started. Such a pod cannot have a restart permit from an earlier
	// coordinator.
	Fresh bool
}

// Decision summarizes the state of a Limiter.
type Decision struct {
	// Limiting is true while restarts are deferred because more than Max pods have failed.
	Limiting bool
	// Since is when the Limiter began to defer restarts, on the monotonic clock.
	Since time.Duration
	// Pods is the pod count on which the limit is based.
	Pods int
	// Max is the number of pods that may be restarted within one time window.
	Max int
	// Failing counts the pods that wait for a restart, were restarted recently, or have not passed liveness since their restart.
	Failing int
	// Deferred counts the pods that fail their liveness probe but may not restart yet.
	Deferred int
	// Unknown is the number of pods whose agents have not reported yet. It is always 0 once the Limiter is older than the
	// ReleaseAfter setting.
	Unknown int
	// Recheck is when Decide must be called again even without new input, on the monotonic clock. It is 0 if no such call is needed.
	Recheck time.Duration
}

// pod is the limiter's state for one binding.
type pod struct {
	Pod
	known bool
	// allowed is true if the pod has a restart permit.
	allowed bool
	// maybeAllowed is true if the agent may still have a restart permit. It stays true until the agent confirms that the permit
	// is revoked.
	maybeAllowed bool
	// version increases each time the pod's permit is granted or revoked.
	version       uint64
	revokedAt     time.Duration
	deferred      bool
	deferredSince time.Duration
	// restarted is true once the pod was restarted after a liveness failure.
	restarted bool
	// restartedAt is when the pod was last restarted, on the monotonic clock.
	restartedAt time.Duration
	live        bool
}

// Limiter limits the restarts of one Deployment. It is not safe for concurrent use. All times are readings of one monotonic clock.
type Limiter struct {
	settings spec.RestartLimit
	replicas int
	start    time.Duration
	version  uint64
	pods     map[Key]*pod

	limiting bool
	since    time.Duration
	resumed  bool
	// belowLimit is true while at most Decision.Max pods are failing.
	belowLimit      bool
	belowLimitSince time.Duration
	// release is the deferred pod that is currently allowed to restart, or nil.
	release    *Key
	releasedAt time.Duration
}

// New returns a Limiter without pods. The Limiter numbers its restart permits, counting up from version. That value must be
// higher than any number that an earlier Limiter has used.
func New(now time.Duration, version uint64) *Limiter {
	return &Limiter{start: now, version: version, pods: map[Key]*pod{}}
}

// Set updates the settings and the desired replica count, and replaces the set of pods.
func (g *Limiter) Set(settings spec.RestartLimit, replicas int, pods []Pod) {
	g.settings, g.replicas = settings, replicas
	present := make(map[Key]bool, len(pods))
	for _, p := range pods {
		present[p.Key] = true
		if g.pods[p.Key] == nil {
			g.pods[p.Key] = &pod{Pod: p, known: p.Fresh}
		}
	}
	maps.DeleteFunc(g.pods, func(k Key, _ *pod) bool { return !present[k] })
}

// Observe records an agent's report about a pod. Reports about unknown pods are ignored, and stale reports are harmless.
func (g *Limiter) Observe(now time.Duration, w *spec.RestartReport) {
	p := g.pods[Key{w.UID, w.Epoch}]
	if p == nil {
		return
	}
	switch {
	case w.Allowed:
		p.maybeAllowed = true // the permit may come from an earlier coordinator
	case w.Version == p.version && !p.allowed:
		p.maybeAllowed = false
	}
	p.known = true
	if w.Deferred && !p.deferred {
		p.deferredSince = now
	}
	p.deferred = w.Deferred
	if w.Restarted { // a stale report must not erase a known restart
		p.live = w.Live
		if at := now - max(0, w.Ago); !p.restarted || at > p.restartedAt {
			p.restarted, p.restartedAt = true, at
		}
	}
}

// Resume lets the deferred restarts proceed one at a time, no matter how many pods are failing. It returns false if the Limiter
// is not deferring restarts.
func (g *Limiter) Resume() bool {
	if !g.limiting {
		return false
	}
	g.resumed = true
	return true
}

// Permit returns the message that tells the pod's agent whether it may restart the pod.
func (g *Limiter) Permit(k Key) spec.RestartPermit {
	s := spec.RestartPermit{UID: k.UID, Epoch: k.Epoch, Limiting: g.limiting, ReleaseAfter: g.settings.ReleaseAfter}
	if p := g.pods[k]; p != nil {
		s.Allowed, s.Version = p.allowed, p.version
	}
	return s
}

// size returns the pod count on which the limit is based. This is the number of pods, raised to at least settings.Min and then
// capped at the desired number of replicas.
func (g *Limiter) size() int {
	return min(max(len(g.pods), int(g.settings.Min)), g.replicas)
}

// restarting reports whether the pod's last restart still counts against the limit.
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

func (g *Limiter) count(which func(*pod) bool) (n int) {
	for _, p := range g.pods {
		if which(p) {
			n++
		}
	}
	return n
}

// ordered returns the pods that the first callback selects, sorted by the second callback. Pods that compare equal are sorted by key.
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

func byName(*pod, *pod) int { return 0 } // treats all pods as equal, so Limiter.ordered sorts them by key

func longestDeferred(a, b *pod) int { return cmp.Compare(a.deferredSince, b.deferredSince) }

// Decide grants and revokes restart permits, and returns the resulting state. Calling it again with the same time changes nothing.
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

// limit runs while too many pods are failing. It lets at most one deferred pod restart (g.release), and revokes the restart
// permits of all other pods. The package comment explains when the next pod may restart.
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
	// After the number of failing pods is back within the limit, wait for settings.Window. The remaining pods may recover without
	// a restart.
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
		return // wait until an agent confirms that it has given up another pod's permit
	}
	g.set(now, next, true)
	g.release, g.releasedAt = &next.Key, now
	d.recheck(now, now+g.settings.Window)
}

// releaseDone reports whether the next deferred pod may restart. That is the case if the previous one, g.release, was removed or
// has recovered, or if settings.Window has passed. It also revokes the previous pod's permit once that pod has restarted.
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

// allow grants restart permits up to the limit. Deferred pods get them first. The remaining permits go to healthy pods in
// advance, spread over the nodes. If there are not enough permits for the deferred pods, it revokes unused permits.
func (g *Limiter) allow(now time.Duration, d *Decision) {
	counted := g.count(func(p *pod) bool { return g.counted(now, p) })
	if counted <= d.Max { // adopt the permits granted by an earlier coordinator
		for _, p := range g.ordered(func(p *pod) bool { return p.maybeAllowed && p.version == 0 }, byName) {
			g.set(now, p, true)
		}
	}
	wanting := 0
	for _, p := range g.ordered(func(p *pod) bool { return p.deferred && !p.allowed }, longestDeferred) {
		switch {
		case g.counted(now, p) && counted <= d.Max:
			g.set(now, p, true)
		case g.counted(now, p): // the pod already counts against the limit, but gets no permit while the limit is exceeded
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
		turn := make(map[*pod]int, len(free)) // each pod's position in the queue for permits on its node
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
	// A recently restarted pod already counts against the limit. Giving it a permit therefore does not increase the count.
	if wanting == 0 && counted <= d.Max {
		for _, p := range g.ordered(func(p *pod) bool { return g.restarting(now, p) }, byName) {
			g.set(now, p, true)
		}
	}
}
