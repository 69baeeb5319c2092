package leader

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestOnlyLongGapsCountAsLagEvenBeforeTheyEnd(t *testing.T) {
	now := time.Hour
	m := lagMeter{now: func() time.Duration { return now }}
	m.beat()
	now += maxBeatGap
	m.beat()
	now += time.Second
	_, during := m.read()
	m.beat()
	if _, after := m.read(); during != time.Second || after != time.Second {
		t.Errorf("the lag is %v during a gap of 1s, and %v after it", during, after)
	}
}

func TestUncertaintyCountsAsLag(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var beats atomic.Int64
	now := func() time.Duration { return time.Hour + time.Duration(beats.Load())*maxBeatGap }
	l := New(Config{Now: now}, Deps{QueueBehindAgents: func() {}, Certain: func() bool {
		beat := beats.Add(1)
		if beat == 3 {
			cancel()
		}
		return beat > 1
	}})
	err := l.MeasureLag(ctx)
	if _, lag := l.lag.read(); err != nil || lag != 2*maxBeatGap {
		t.Errorf("lag %v, error %v, want only the gap around the first beat", lag, err)
	}
}

func TestALateLeaderPollsLittleAndStillFindsADeadNode(t *testing.T) {
	const nodes, seconds = 80, 10
	lead(t, nodes, func(w *world) {
		w.leader.lag.beat() // no other beat follows
		time.Sleep(3 * time.Second)
		w.mu.Lock()
		for i := range nodes {
			name := fmt.Sprint("n", i)
			w.dead[name], w.guard[name] = w.now(), failover.GuardSilent
		}
		w.mu.Unlock()
		w.kill("n9")
		before := w.totalPolls()
		time.Sleep(seconds * time.Second)
		if polls := w.totalPolls() - before; polls > 25*seconds {
			t.Errorf("%d polls in %d s", polls, seconds)
		}
		for rec := range w.cache.View().All(store.NodeStatus) {
			want := spec.VerdictReady
			if rec.Key.Name == "n9" {
				want = spec.VerdictLost
			}
			if got := rec.Value.(*spec.NodeStatus).Verdict; got != want {
				t.Errorf("%s is %s, want %s", rec.Key.Name, got, want)
			}
		}
		w.mustHaveEvent("CoordinatorLate")
	})
}

func TestALeaderThatIsLateAgainAndAgainStoresOneEvent(t *testing.T) {
	lead(t, 3, func(w *world) {
		for range 4 {
			w.leader.lag.beat()
			time.Sleep(5 * time.Second)
			for range time.Minute / maxBeatGap * 2 {
				w.leader.lag.beat()
				time.Sleep(maxBeatGap / 2)
			}
		}
		if count := strings.Count(fmt.Sprint(w.events()), "CoordinatorLate"); count != 1 {
			t.Errorf("%d events: %q", count, w.events())
		}
	})
}

func TestNewSessionsAndPollsOfALostNodeReconcileNothing(t *testing.T) {
	lead(t, 3, func(w *world) {
		w.put(store.Key{Family: store.Deployments, Namespace: "default", Name: "web"}, w.deployment(0, "x"))
		w.kill("n1")
		time.Sleep(5 * time.Second)
		before := w.passes.Load()
		for session := range int64(20) {
			w.put(store.Key{Family: store.NodeLeases, Name: "n0"}, &spec.NodeLease{State: spec.LeaseOpen, Session: 2 + session})
			time.Sleep(100 * time.Millisecond)
		}
		if n := w.passes.Load() - before; n > 1 {
			t.Errorf("the workloads were examined %d times", n)
		}
	})
}

func TestALeaderRestsWithoutNodesAndNoticesAStallAfterItsFirstOne(t *testing.T) {
	lead(t, 0, func(w *world) {
		var beats, passes atomic.Int64
		var stalled atomic.Bool
		w.endTerm()
		w.leader.deps.QueueBehindAgents = func() { beats.Add(1) }
		w.leader.deps.Certain = func() bool { return !stalled.Load() }
		w.leader.deps.Coordinators = func() []string {
			passes.Add(1)
			return nil
		}
		w.nextTerm()
		go w.leader.MeasureLag(w.t.Context())
		time.Sleep(time.Minute + resyncInterval/2)
		if beats.Load() > 1 || passes.Load() > 10 {
			t.Errorf("%d beats and %d passes in a minute", beats.Load(), passes.Load())
		}
		w.addNode("n0")
		time.Sleep(500 * time.Millisecond)
		if node, _ := fleet.LookupNode(w.cache.View(), "n0"); node.Status == nil {
			t.Error("the first node has no verdict")
		}
		if _, lag := w.leader.lag.read(); lag != 0 {
			t.Errorf("the rest counts as a lag of %v", lag)
		}
		stalled.Store(true)
		time.Sleep(4 * time.Second)
		w.mustHaveEvent("CoordinatorLate")
	})
}
