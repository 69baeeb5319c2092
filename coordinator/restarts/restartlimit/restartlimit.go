package restartlimit

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// revokeTimeout is how long the Limiter waits for an agent to confirm that a restart permit is
// revoked. After that time, the Limiter tries to revoke another pod's permit.
const revokeTimeout = time.Second

// Key identifies one placement of a pod on a node. A pod that moves keeps its UID and gets a higher
// Epoch.
type Key struct {
	UID   string
	Epoch int64
}

// Pod is a bound, active pod of the Deployment.
type Pod struct {
	Key
	Node string
	// Fresh is true if the pod was bound after this coordinator started. In that case, no earlier
	// coordinator can have allowed the pod to restart.
	Fresh bool
}

// Decision summarizes the state of a Limiter.
type Decision struct {
	// Limiting is true while restarts are deferred because more than Max pods have failed.
	Limiting bool
	// Pods is the pod count on which the limit is based.
	Pods int
	// Max is the number of pods that may be restarted within one time window.
	Max int
	// Failing counts the pods that wait for a restart, were restarted recently, or have not passed
	// liveness since their restart.
	Failing int
	// Deferred counts the pods that fail their liveness probe but may not restart yet.
	Deferred int
	// Unknown is the number of pods whose agents have not reported yet. A new Limiter waits at most
	// ReleaseAfter for these reports. After that, Unknown is always 0.
	Unknown int
	// Recheck is when Decide must be called again even without new input, on the monotonic clock.
	// It is 0 if no such call is needed.
	Recheck time.Duration
}

// pod is the limiter's state for one pod on one node.
type pod struct {
	Pod
	// known is true if the pod's agent has reported, or if the pod is so new that no earlier
	// coordinator knew it.
	known bool
	// allowed is true if the limiter permits the pod to restart.
	allowed bool
	// maybeAllowed is true if the agent may still believe that it can restart the pod. After the
	// limiter revokes the permit, this field stays true until the agent confirms the change.
	maybeAllowed bool
	// version increases each time the pod's permission to restart is granted or revoked.
	version       uint64
	revokedAt     time.Duration
	deferred      bool
	deferredSince time.Duration
	// restarted is true once the pod was restarted after a liveness failure.
	restarted bool
	// restartedAt is when the pod was last restarted, on the monotonic clock.
	restartedAt time.Duration
	// live is true if the pod has passed its liveness probe since its last restart.
	live bool
}

// Limiter limits the restarts of one Deployment. It is not safe for concurrent use. All times are
// readings of one monotonic clock.
//
// A Limiter has two states:
//
//   - Normal, while limiting is false. Up to Decision.Max pods have a permit, and release is nil.
//     The state changes to limiting when more than Max pods are failing and at least one of them is
//     deferred.
//   - Limiting, while limiting is true. No pod has a permit, except the one that release names. The
//     state changes back when at most Max pods are failing and none is deferred.
type Limiter struct {
	settings spec.RestartLimit
	replicas int
	start    time.Duration
	version  uint64
	pods     map[Key]*pod

	limiting bool
	// The following fields have a meaning only while limiting is true. since is when that state
	// began.
	since time.Duration
	// resumed is true if a user has asked to run the deferred restarts.
	resumed bool
	// belowLimit is true while at most Decision.Max pods are failing.
	belowLimit      bool
	belowLimitSince time.Duration
	// release is the deferred pod that is currently allowed to restart, or nil.
	release    *Key
	releasedAt time.Duration
}

// New returns a Limiter without pods. Each decision to allow or forbid a restart gets a new version
// number, counting up from the given version. Pass a version that is higher than any that an
// earlier Limiter has used.
func New(now time.Duration, version uint64) *Limiter {
	return &Limiter{start: now, version: version, pods: map[Key]*pod{}}
}

// Set updates the settings and the desired replica count, and replaces the set of pods.
func (g *Limiter) Set(settings spec.RestartLimit, replicas int, pods []Pod) {
	g.settings = settings
	g.replicas = replicas
	present := make(map[Key]bool, len(pods))
	for _, p := range pods {
		present[p.Key] = true
		if g.pods[p.Key] == nil {
			g.pods[p.Key] = &pod{Pod: p, known: p.Fresh}
		}
	}
	maps.DeleteFunc(g.pods, func(k Key, _ *pod) bool { return !present[k] })
}

// Observe records an agent's report about a pod. Reports about unknown pods are ignored, and stale
// reports are harmless.
func (g *Limiter) Observe(now time.Duration, w *spec.RestartReport) {
	p := g.pods[Key{w.UID, w.Epoch}]
	if p == nil {
		return
	}
	switch {
	case w.Allowed:
		// The agent has a permit. Record that even if this Limiter has granted none, because an
		// earlier coordinator may have granted it.
		p.maybeAllowed = true
	case w.Version == p.version && !p.allowed:
		p.maybeAllowed = false
	}
	p.known = true
	if w.Deferred && !p.deferred {
		p.deferredSince = now
	}
	p.deferred = w.Deferred
	// If the report shows no restart, keep p.restarted as it is, because the report may be out of
	// date.
	if w.Restarted {
		p.live = w.Live
		if at := now - max(0, w.Ago); !p.restarted || at > p.restartedAt {
			p.restarted, p.restartedAt = true, at
		}
	}
}

// Resume lets the deferred restarts proceed one at a time, no matter how many pods are failing. It
// returns false if the Limiter is not deferring restarts.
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

// size returns the number of pods from which the restart limit is computed.
func (g *Limiter) size() int {
	return min(max(len(g.pods), int(g.settings.Min)), g.replicas)
}

// restarting reports whether the pod still uses up part of the restart limit because of its last
// restart. This lasts until the pod has passed its liveness probe and settings.Window has passed
// since the restart.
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

// ordered filters and sorts the pods with the given functions. Ties are broken by UID, then by
// epoch.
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

// byName treats all pods as equal. This sorts them by key, because Limiter.ordered uses the key to
// break ties.
func byName(*pod, *pod) int { return 0 }

func longestDeferred(a, b *pod) int { return cmp.Compare(a.deferredSince, b.deferredSince) }

// Decide chooses which pods may restart after a liveness failure, and returns the limiter's state.
// Calling it again with the same time changes nothing.
func (g *Limiter) Decide(now time.Duration) Decision {
	d := Decision{Pods: g.size(), Recheck: 0}
	d.Max = d.Pods * g.settings.Share / 100
	d.Failing = g.count(func(p *pod) bool { return g.failing(now, p) })
	d.Deferred = g.count(func(p *pod) bool { return p.deferred })
	d.Unknown = g.count(func(p *pod) bool { return g.unknown(now, p) })
	switch {
	case !g.limiting && d.Failing > d.Max && d.Deferred > 0:
		g.limiting = true
		g.since = now
		g.resumed = false
		g.belowLimit = false
		g.release = nil
	case g.limiting && d.Failing <= d.Max && d.Deferred == 0:
		g.limiting = false
		g.release = nil
	}
	if g.limiting {
		g.limit(now, &d)
	} else {
		g.allow(now, &d)
	}
	d.Limiting = g.limiting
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

// limit is called while too many pods are failing. It allows at most one deferred pod, g.release,
// to restart. It forbids liveness restarts of all other pods. The package comment explains when the
// next pod may restart.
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
	// When the number of failing pods drops to the limit or below, keep deferring restarts for
	// settings.Window. The pods that still fail may also recover without a restart.
	if below := d.Failing <= d.Max; below != g.belowLimit {
		g.belowLimit, g.belowLimitSince = below, now
	}
	if g.belowLimit {
		d.recheck(now, g.belowLimitSince+g.settings.Window)
	}
	if g.release != nil {
		return
	}
	belowLimitForWindow := g.belowLimit && now >= g.belowLimitSince+g.settings.Window
	if !forced && !belowLimitForWindow {
		return
	}
	waiting := g.ordered(func(p *pod) bool { return p.deferred }, longestDeferred)
	if len(waiting) == 0 {
		return
	}
	next := waiting[0]
	if !forced && g.count(func(p *pod) bool { return p != next && g.counted(now, p) }) >= d.Max {
		// The other pods already use up the limit. Wait, for example until an agent confirms that
		// it has given up a permit.
		return
	}
	g.set(now, next, true)
	g.release = &next.Key
	g.releasedAt = now
	d.recheck(now, now+g.settings.Window)
}

// releaseDone reports whether the next deferred restart may begin. It checks g.release, the pod
// that was last allowed to restart.
// The wait ends when that pod recovers or is removed, or after settings.Window.
//
// Once that pod has restarted, releaseDone also revokes its permission to restart.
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

// allow gives pods permission to restart, up to the limit d.Max. Pods with a deferred restart get a
// permit first. Healthy pods get the remaining permits in advance, spread over the nodes. If a
// deferred restart cannot get a permit, allow revokes unused permits.
func (g *Limiter) allow(now time.Duration, d *Decision) {
	counted := g.count(func(p *pod) bool { return g.counted(now, p) })
	// If the limit allows it, let pods keep the restart permits that an earlier coordinator has
	// granted.
	if counted <= d.Max {
		for _, p := range g.ordered(func(p *pod) bool { return p.maybeAllowed && p.version == 0 }, byName) {
			g.set(now, p, true)
		}
	}
	wanting := 0
	for _, p := range g.ordered(func(p *pod) bool { return p.deferred && !p.allowed }, longestDeferred) {
		switch {
		case g.counted(now, p) && counted <= d.Max:
			g.set(now, p, true)
		case g.counted(now, p): // more than d.Max pods count against the limit, so this pod must wait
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
		// Spread the permits evenly: pods on nodes with fewer permits come first.
		turn := make(map[*pod]int, len(free))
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
	// Allow recently restarted pods to restart again. They already count against the limit, so the
	// count does not increase.
	if wanting == 0 && counted <= d.Max {
		for _, p := range g.ordered(func(p *pod) bool { return g.restarting(now, p) }, byName) {
			g.set(now, p, true)
		}
	}
}
