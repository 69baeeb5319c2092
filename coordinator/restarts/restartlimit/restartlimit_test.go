package restartlimit

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// fail makes a pod fail and delivers all resulting messages.
func (f *fleet) fail(c *container) {
	c.failing = true
	f.act(c)
	f.settle()
}

func (f *fleet) restarted(c *container) bool {
	for _, r := range f.restarts {
		if r.uid == c.UID {
			return true
		}
	}
	return false
}

func TestOfThreePodsOneRestartsAndSecondIsDeferred(t *testing.T) {
	f := newFleet(3, 3, settings())
	f.settle()
	for _, c := range f.pods {
		f.fail(c)
	}
	if f.restartedSince(-1) != 1 || !f.restarted(f.pods[0]) || !f.last.Limiting || f.last.Deferred != 2 {
		t.Errorf("%d restarted, %+v; want the first, and two deferred", f.restartedSince(-1), f.last)
	}
}

func TestNoReleaseWhileTooManyFail(t *testing.T) {
	f := newFleet(7, 2, settings())
	f.settle()
	f.now += time.Second
	for _, c := range f.pods {
		f.fail(c)
	}
	for _, c := range f.pods { // the restarted pods are live again
		c.live = !c.failing
		f.sendReports(c.Node)
	}
	f.settle()
	f.now += time.Hour
	f.settle()
	if f.restartedSince(-1) != 3 || f.last.Failing != 4 || !f.last.Limiting {
		t.Errorf("%d restarted, %+v; want 3, and 4 deferred", f.restartedSince(-1), f.last)
	}
	for _, c := range f.pods {
		if c.failing { // one pod recovers, which leaves three of seven failing
			c.failing, c.live = false, true
			f.sendReports(c.Node)
			break
		}
	}
	f.settle()
	f.now += f.settings.Window - time.Millisecond
	f.settle()
	if f.restartedSince(-1) != 3 {
		t.Errorf("%d restarted, want 3: a pod that recovered less than a window ago still counts", f.restartedSince(-1))
	}
	f.now += time.Millisecond
	f.settle()
	if f.restartedSince(-1) != 4 {
		t.Errorf("%d restarted, want one more", f.restartedSince(-1))
	}
}

func TestAPodThatKeepsFailingAloneIsRestartedEachTime(t *testing.T) {
	f := newFleet(3, 3, settings())
	f.settle()
	for range 5 {
		f.now += 20 * time.Second
		f.fail(f.pods[1])
	}
	if len(f.restarts) != 5 || f.last.Limiting {
		t.Errorf("%d restarts, %+v; want 5", len(f.restarts), f.last)
	}
}

func TestUnresponsiveAgentDoesNotBlockOtherPods(t *testing.T) {
	f := newFleet(5, 5, settings())
	f.settle()
	var mute, requester *container
	for _, c := range f.pods {
		switch {
		case c.allowed && mute == nil:
			mute = c
		case !c.allowed && requester == nil:
			requester = c
		}
	}
	f.links[mute.Node].up = false
	requester.failing = true
	f.act(requester)
	for range 3 {
		for _, node := range f.nodes() {
			for f.links[node].up && (f.deliver(node, true) || f.deliver(node, false)) {
			}
		}
		f.now += revokeTimeout
		f.decide()
	}
	if requester.failing {
		t.Errorf("the restart is still deferred: %+v", f.last)
	}
}

func TestLimitUsesActualPodCount(t *testing.T) {
	for name, tc := range map[string]struct{ there, wanted, pods, most int }{
		"all replicas exist":                {10, 10, 10, 5},
		"surge during a rollout":            {12, 10, 10, 5},
		"only some fit":                     {4, 10, 4, 2},
		"the last one may still restart":    {1, 3, 3, 1},
		"an odd number is rounded downward": {7, 7, 7, 3},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFleet(tc.there, 1, settings())
			var pods []Pod
			for _, c := range f.pods {
				pods = append(pods, c.Pod)
			}
			f.limiter.Set(f.settings, tc.wanted, pods)
			if d := f.limiter.Decide(0); d.Pods != tc.pods || d.Max != tc.most {
				t.Errorf("%+v, want %d pods and a maximum of %d", d, tc.pods, tc.most)
			}
		})
	}
}

func TestReportsAboutUnknownPodsAreIgnored(t *testing.T) {
	g := New(0, 1)
	g.Set(settings(), 3, []Pod{{Key: Key{"a", 2}, Fresh: true}})
	g.Observe(0, &spec.RestartReport{UID: "a", Epoch: 1, Deferred: true})
	g.Observe(0, &spec.RestartReport{UID: "b", Epoch: 2, Deferred: true})
	if d := g.Decide(0); d.Deferred != 0 || g.Resume() {
		t.Errorf("%+v, want nothing deferred, and nothing to resume", d)
	}
}

func TestPermitsAreSpreadOverNodes(t *testing.T) {
	f := newFleet(9, 3, settings())
	f.settle()
	on := map[string]int{}
	for _, c := range f.pods {
		if c.allowed {
			on[c.Node]++
		}
	}
	if on["n0"]+on["n1"]+on["n2"] != 4 || max(on["n0"], on["n1"], on["n2"]) != 2 || min(on["n0"], on["n1"], on["n2"]) != 1 {
		t.Errorf("allowed: %v, want four, one or two on each node", on)
	}
}

func BenchmarkDecideOfTenThousandPods(b *testing.B) {
	g := New(0, 1)
	var pods []Pod
	for i := range 10_000 {
		pods = append(pods, Pod{Key: Key{fmt.Sprint("p", i), 1}, Node: fmt.Sprint("n", i%100), Fresh: true})
	}
	g.Set(settings(), len(pods), pods)
	for i := range b.N {
		g.Decide(time.Duration(i))
	}
}
