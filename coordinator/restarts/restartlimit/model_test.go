package restartlimit

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/spec"
)

// container simulates the actual state of a pod, including whether its agent has received
// permission to restart it.
type container struct {
	Pod
	failing   bool
	allowed   bool
	version   uint64
	restarted bool
	at        time.Duration
	live      bool
}

// link is a simulated session. Messages stay in order, but may be delayed or lost.
type link struct {
	up      bool
	down    [][]spec.RestartPermit
	reports [][]spec.RestartReport
	told    map[Key]spec.RestartPermit
	spoken  map[Key]spec.RestartReport
}

// fleet simulates a coordinator, its agents, and the network between them.
type fleet struct {
	now      time.Duration
	settings spec.RestartLimit
	limiter  *Limiter
	last     Decision
	runs     uint64
	pods     []*container
	links    map[string]*link
	// restarts lists every restart that actually happened.
	restarts []restart
}

type restart struct {
	uid string
	at  time.Duration
}

func newFleet(pods, nodes int, settings spec.RestartLimit) *fleet {
	f := &fleet{settings: settings, links: map[string]*link{}}
	for i := range nodes {
		f.links[fmt.Sprint("n", i)] = &link{}
	}
	for i := range pods {
		f.pods = append(f.pods, &container{Pod: Pod{Key: Key{fmt.Sprint("p", i), 1}, Node: fmt.Sprint("n", i%nodes)}})
	}
	f.coordinator()
	return f
}

func (f *fleet) nodes() []string { return slices.Sorted(maps.Keys(f.links)) }

// limit returns the configured share of the pods, rounded down.
func (f *fleet) limit() int { return len(f.pods) * f.settings.Share / 100 }

// coordinator starts a new coordinator with an empty Limiter.
func (f *fleet) coordinator() {
	f.runs++
	f.limiter = New(f.now, f.runs<<32)
	var pods []Pod
	for _, c := range f.pods {
		pods = append(pods, c.Pod)
	}
	f.limiter.Set(f.settings, len(pods), pods)
	for _, node := range f.nodes() {
		f.cut(node)
	}
	f.decide()
}

func (f *fleet) cut(node string) { *f.links[node] = link{} }

func (f *fleet) connect(node string) {
	if l := f.links[node]; !l.up {
		*l = link{up: true, told: map[Key]spec.RestartPermit{}, spoken: map[Key]spec.RestartReport{}}
		f.sendReports(node)
		f.sendPermits()
	}
}

// decide runs the restart limiter. It then tells the agents of any change in which pods they may
// restart.
func (f *fleet) decide() {
	f.last = f.limiter.Decide(f.now)
	f.sendPermits()
}

func (f *fleet) sendPermits() {
	for _, node := range f.nodes() {
		l := f.links[node]
		if !l.up {
			continue
		}
		var list []spec.RestartPermit
		for _, c := range f.pods {
			if s := f.limiter.Permit(c.Key); c.Node == node && (l.told[c.Key] != s || len(l.told) == 0) {
				list = append(list, s)
			}
		}
		for _, s := range list {
			l.told[Key{s.UID, s.Epoch}] = s
		}
		if len(list) > 0 {
			l.down = append(l.down, list)
		}
	}
}

// sendReports sends the changed restart reports of one agent.
func (f *fleet) sendReports(node string) {
	l := f.links[node]
	if !l.up {
		return
	}
	var reports []spec.RestartReport
	for _, c := range f.pods {
		// Send only reports that have changed. The field Ago grows all the time, so it would make
		// every report look changed. For the comparison, Ago therefore contains the fixed time of
		// the restart.
		w := spec.RestartReport{UID: c.UID, Epoch: c.Epoch, Version: c.version, Allowed: c.allowed, Deferred: c.failing && !c.allowed,
			Restarted: c.restarted, Ago: c.at, Live: c.live}
		if old, ok := l.spoken[c.Key]; c.Node == node && (!ok || old != w) {
			l.spoken[c.Key] = w
			w.Ago = f.now - c.at
			reports = append(reports, w)
		}
	}
	if len(reports) > 0 {
		l.reports = append(l.reports, reports)
	}
}

// act restarts a container if it is failing and the restart limiter allows it.
func (f *fleet) act(c *container) {
	if c.failing && c.allowed {
		c.failing = false
		c.restarted = true
		c.at = f.now
		c.live = false
		f.restarts = append(f.restarts, restart{c.UID, f.now})
	}
	f.sendReports(c.Node)
}

// deliver delivers the oldest waiting message in one direction. Pass down=true for the direction
// from the coordinator to the agent. It returns false if no message is waiting.
func (f *fleet) deliver(node string, down bool) bool {
	l := f.links[node]
	switch {
	case down && len(l.down) > 0:
		list := l.down[0]
		l.down = l.down[1:]
		for _, s := range list {
			for _, c := range f.pods {
				if c.Key == (Key{s.UID, s.Epoch}) {
					c.allowed, c.version = s.Allowed, s.Version
					f.act(c)
				}
			}
		}
	case !down && len(l.reports) > 0:
		reports := l.reports[0]
		l.reports = l.reports[1:]
		for i := range reports {
			f.limiter.Observe(f.now, &reports[i])
		}
		f.decide()
	default:
		return false
	}
	return true
}

// settle connects all agents and delivers all messages.
func (f *fleet) settle() {
	for _, node := range f.nodes() {
		f.connect(node)
	}
	f.decide()
	for moved := true; moved; {
		moved = false
		for _, node := range f.nodes() {
			moved = f.deliver(node, true) || f.deliver(node, false) || moved
		}
	}
}

// restartedSince counts the pods that were restarted after the given time.
func (f *fleet) restartedSince(since time.Duration) int {
	pods := map[string]bool{}
	for _, r := range f.restarts {
		if r.at > since {
			pods[r.uid] = true
		}
	}
	return len(pods)
}

// randomStep applies a random event to the network, an agent, the coordinator or the clock.
func (f *fleet) randomStep(t *rapid.T) {
	node := rapid.SampledFrom(f.nodes()).Draw(t, "node")
	switch rapid.IntRange(0, 13).Draw(t, "what") {
	case 0:
		f.cut(node)
	case 1, 2:
		f.connect(node)
	case 3:
		// Simulate an agent restart. The agent remembers past pod restarts, but forgets which pods
		// it is allowed to restart.
		f.cut(node)
		for _, c := range f.pods {
			if c.Node == node {
				c.allowed, c.version = false, 0
			}
		}
	case 4:
		if rapid.IntRange(0, 4).Draw(t, "coordinator") == 0 {
			f.coordinator()
		}
	case 5:
		f.settle()
	case 6, 7:
		f.now += rapid.SampledFrom([]time.Duration{time.Millisecond, 900 * time.Millisecond, 5 * time.Second, 61 * time.Second}).Draw(t, "time")
		f.decide()
	default:
		f.deliver(node, rapid.Bool().Draw(t, "down"))
	}
}

func settings() spec.RestartLimit {
	g := spec.DefaultRestartLimit()
	g.ReleaseAfter = 1000 * time.Hour // effectively disable the timeout
	return g
}

func drawFleet(t *rapid.T, s spec.RestartLimit) *fleet {
	s.Share = rapid.SampledFrom([]int{50, 50, 50, 1, 34, 99}).Draw(t, "share")
	return newFleet(rapid.IntRange(3, 9).Draw(t, "pods"), rapid.IntRange(1, 4).Draw(t, "nodes"), s)
}

func TestNeverMoreThanTheShareIsRestartedWithinAWindow(t *testing.T) {
	most := 0
	property := func(t *rapid.T) {
		f := drawFleet(t, settings())
		for range rapid.IntRange(1, 150).Draw(t, "steps") {
			switch c := rapid.SampledFrom(f.pods).Draw(t, "pod"); rapid.IntRange(0, 3).Draw(t, "pod action") {
			case 0:
				c.failing, c.live = true, false
				f.act(c)
			case 1:
				c.failing, c.live = false, true
				f.sendReports(c.Node)
			default:
				f.randomStep(t)
			}
			n := f.restartedSince(f.now - f.settings.Window)
			if n > f.limit() {
				t.Fatalf("%d of %d pods were restarted within a window, want at most %d", n, len(f.pods), f.limit())
			}
			if n == f.limit() && n > 1 {
				most++
			}
		}
	}
	// Few cases reach the bound, and with -short a run has only 20 cases. So repeat the run until
	// one has reached it.
	for range 20 {
		rapid.Check(t, property)
		if most > 0 {
			break
		}
	}
	if most == 0 {
		t.Error("the bound was never reached: the check proves nothing")
	}
}

func TestOutageRestartsAtMostTheShare(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		f := drawFleet(t, settings())
		f.settle()
		begun := f.now
		f.now += time.Millisecond
		for range rapid.IntRange(1, 150).Draw(t, "steps") {
			if rapid.Bool().Draw(t, "fail") { // pods fail again after a restart
				c := rapid.SampledFrom(f.pods).Draw(t, "pod")
				c.failing, c.live = true, false
				f.act(c)
			} else {
				f.randomStep(t)
			}
			if n := f.restartedSince(begun); n > f.limit() {
				t.Fatalf("%d of %d pods were restarted in an outage of %v, want at most %d", n, len(f.pods), f.now-begun, f.limit())
			}
		}
		// End the outage. All pods pass liveness again.
		for _, c := range f.pods {
			c.failing, c.live = false, true
		}
		for range 3 {
			for _, node := range f.nodes() {
				f.sendReports(node)
			}
			f.settle()
			f.now += f.settings.Window + revokeTimeout
		}
		f.settle()
		allowed := 0
		for _, c := range f.pods {
			if c.allowed {
				allowed++
			}
		}
		if f.last.Limiting || f.last.Deferred != 0 || allowed != f.limit() {
			t.Fatalf("afterwards: %+v, %d allowed, want nothing deferred and %d allowed", f.last, allowed, f.limit())
		}
	})
}

func TestFewFailingPodsAreAlwaysRestarted(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := settings()
		f := newFleet(rapid.IntRange(3, 9).Draw(t, "pods"), rapid.IntRange(1, 4).Draw(t, "nodes"), s)
		for range rapid.IntRange(0, 40).Draw(t, "steps before") {
			f.randomStep(t)
		}
		f.settle()
		f.now += revokeTimeout
		f.settle()
		perm := rapid.Permutation(f.pods).Draw(t, "order")
		for _, c := range perm[:rapid.IntRange(1, f.limit()).Draw(t, "failing")] {
			c.failing = true
			f.act(c)
			f.settle()
			if c.failing {
				t.Fatalf("pod %s on %s waits, with %+v", c.UID, c.Node, f.last)
			}
		}
	})
}

func TestReleaseAfterReleasesOnePodAtATime(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := spec.DefaultRestartLimit()
		f := newFleet(rapid.IntRange(3, 9).Draw(t, "pods"), rapid.IntRange(1, 4).Draw(t, "nodes"), s)
		f.settle()
		f.now += time.Second
		for _, c := range f.pods {
			c.failing = true
			f.act(c)
		}
		f.settle()
		resumed := rapid.Bool().Draw(t, "resumed")
		if resumed && !f.limiter.Resume() {
			t.Fatal("there was nothing to resume")
		}
		before, began := f.restartedSince(-1), f.now
		recovers := rapid.Bool().Draw(t, "restarted pods are live")
		for range 3 * len(f.pods) {
			done := len(f.restarts)
			f.settle()
			switch n := len(f.restarts) - done; {
			case n > 1:
				t.Fatalf("%d restarts released together", n)
			case n == 1 && !resumed && f.now < began+s.ReleaseAfter:
				t.Fatalf("released too early, after %v", f.now-began)
			case n == 1 && !recovers:
				was := len(f.restarts)
				f.now += s.Window - time.Second
				f.settle()
				if len(f.restarts) > was {
					t.Fatal("the next restart was released before the previous pod was live")
				}
			case n == 1:
				for _, c := range f.pods {
					if !c.failing {
						c.live = true
						f.sendReports(c.Node)
					}
				}
			case n == 0:
				f.now += s.Window
			}
			if f.now < began+s.ReleaseAfter && !resumed {
				f.now = began + s.ReleaseAfter
			}
		}
		if f.restartedSince(-1) != len(f.pods) {
			t.Fatalf("%d pods were restarted before, and %d of %d in the end: %+v", before, f.restartedSince(-1), len(f.pods), f.last)
		}
	})
}
