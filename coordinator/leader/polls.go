package leader

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/leader/connectivity"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// pollTimeout limits the wait for a witness, a node that tries to reach a silent node for the
	// leader. The witness's test takes at most 600 ms. askWitness adds the time for the distance.
	pollTimeout = 1500 * time.Millisecond
	// maxPollInterval limits the back-off between the polls of a Lost node without pods. The
	// interval can be long, because the leader notices the node's return by its lease renewals, and
	// not by a poll.
	maxPollInterval = 30 * time.Second
)

// pollGroup tracks the running polls of silent nodes, and limits their rate.
type pollGroup struct {
	sync.WaitGroup
	rate *rate.Limiter
}

// nodePoll collects the results of all polls of a node since the node was last Ready. The leader
// loop and the running poll share it.
type nodePoll struct {
	mu      sync.Mutex
	running bool
	// last is when the last poll began.
	// interval is the minimum time from then until the next poll.
	last, interval time.Duration
	guard          failover.GuardResult
	otherBoot      bool // see failover.Signals.OtherBoot
	witnesses      map[string]failover.Witness
	// responded is the number of witnesses (nodes that were asked to test this node) that responded
	// in the last completed poll. It is -1 until the first poll completes.
	responded int
	// responders has the names of the witnesses that responded. The next poll asks them again, and
	// replaces the other witnesses.
	responders []string
	// chosenAt is when the leader last chose a completely new set of witnesses, without keeping any
	// of the responders.
	chosenAt time.Duration
}

// readPoll copies the results of the node's polls to s.
func (t *loop) readPoll(now time.Duration, s *failover.Signals) {
	poll := t.polls[s.Node]
	if poll == nil {
		s.Guard = failover.GuardUnknown
		s.OtherBoot = false
		s.Responded = -1
		s.Witnesses = s.Witnesses[:0]
		return
	}
	poll.mu.Lock()
	defer poll.mu.Unlock()
	maps.DeleteFunc(poll.witnesses, func(_ string, w failover.Witness) bool { return w.Expired(now) })
	s.Guard, s.Responded = poll.guard, poll.responded
	s.OtherBoot = poll.otherBoot
	s.Witnesses = slices.AppendSeq(s.Witnesses[:0], maps.Values(poll.witnesses))
}

// pollNodes starts a poll of each node in t.plan.Poll (see startPoll). For all other nodes, it
// discards the results of earlier polls. Polls are rate-limited, so some nodes may have to wait for
// the next call.
func (t *loop) pollNodes(now time.Duration, nodes []*fleet.Node) {
	maps.DeleteFunc(t.polls, func(node string, poll *nodePoll) bool {
		poll.mu.Lock()
		defer poll.mu.Unlock()
		return t.plan.Poll[node] == 0 && !poll.running
	})
	cost := 1
	if t.plan.Doubt {
		cost = pollCostInDoubt
	}
	clock := time.Time{}.Add(now)
	first := t.nextPoll
	for i := range nodes {
		at := (first + i) % len(nodes)
		s := &t.signals[at]
		if t.plan.Poll[s.Node] == 0 {
			continue
		}
		evacuated := s.Stored == spec.VerdictLost && !s.HasPods && !s.StoredFrozen
		switch {
		case evacuated && t.plan.Doubt:
			// The coordinator may be overloaded, so only a few polls are allowed. Skip this node,
			// because it is already Lost and has no pods.
		case t.polling.rate.TokensAt(clock) < float64(cost):
			t.plan.Recheck = min(t.plan.Recheck, now+time.Duration(cost)*minPause)
			return
		case t.startPoll(now, nodes[at], t.network.nodes[at], evacuated):
			t.polling.rate.AllowN(clock, cost)
			t.nextPoll = at + 1
		}
	}
}

// startPoll polls a node in the background. The poll contacts the node's guard, and asks other
// nodes (the witnesses) to test the node too. startPoll does nothing and returns false if the node
// is already being polled or was polled too recently. If backOff is true, each poll doubles the
// minimum time until the next one.
func (t *loop) startPoll(now time.Duration, n *fleet.Node, state *connectivity.Node, backOff bool) bool {
	poll := t.polls[n.Name]
	if poll == nil {
		poll = &nodePoll{witnesses: map[string]failover.Witness{}, responded: -1, last: now - failover.PollInterval}
		t.polls[n.Name] = poll
	}
	poll.mu.Lock()
	defer poll.mu.Unlock()
	if !backOff || poll.interval == 0 {
		poll.interval = failover.PollInterval
	}
	if poll.running || now-poll.last < poll.interval || n.Info == nil {
		return false
	}
	poll.running = true
	poll.last = now
	poll.interval = min(2*poll.interval, maxPollInterval)
	run := pollRun{
		poll: poll, began: now, wanted: t.plan.Poll[n.Name], frozen: t.plan.Frozen != "", wake: t.wake, now: t.cfg.Now,
		deps: &t.deps, test: t.deps.pathTest(n, spec.TestPoll, spec.PathGuard, spec.PathGossipUDP, spec.PathGossipTCP, spec.PathPodNetwork),
	}
	// Failover is frozen (paused) until other nodes, the witnesses, confirm that this node is lost.
	// The chosen witnesses may be unable to do so, for example because they are in the wrong zone.
	// So choose new witnesses from time to time.
	if run.frozen && now-poll.chosenAt >= failover.AskAgainAfter {
		poll.responders = nil
	}
	if len(poll.responders) == 0 {
		poll.chosenAt = now
	}
	witnesses := t.network.tracker.Witnesses(state, run.wanted, poll.responders)
	poll.responders = nil
	for _, w := range witnesses {
		// While failover is frozen (paused), many silent nodes are tested, each by many other nodes
		// (the witnesses). To reduce the load, do not ask a witness again while its last report is
		// still valid.
		if report, ok := poll.witnesses[w.Name]; ok && run.frozen && report.Reusable(now) {
			poll.responders = append(poll.responders, w.Name)
		} else {
			run.witnesses = append(run.witnesses, w)
		}
	}
	if n.Verdict() == spec.VerdictLost && poll.responded >= 0 && !run.frozen {
		run.wake = nil // further results about a lost node can wait for the next regular pass
	}
	t.polling.Go(func() { run.complete(t.ctx) })
	return true
}

// pollRun is one poll of a node.
type pollRun struct {
	deps *Deps
	now  func() time.Duration

	poll  *nodePoll
	began time.Duration
	test  spec.NodePathTest
	// witnesses lists the nodes that this poll asks to test the silent node.
	// wanted is the number of witnesses that the plan asks for. It includes the witnesses whose
	// earlier report is reused.
	witnesses []connectivity.Witness
	wanted    int
	frozen    bool
	// wake is notified of each result. It may be nil.
	wake Wakeup
}

func (r *pollRun) complete(ctx context.Context) {
	var guard, witnesses sync.WaitGroup
	guard.Go(func() { r.askGuard(ctx) })
	for _, w := range r.witnesses {
		witnesses.Go(func() { r.askWitness(ctx, w) })
	}
	witnesses.Wait()
	r.record(func(poll *nodePoll) {
		poll.responded = len(poll.responders)
		// If all witnesses of this poll have responded, drop the reports in which earlier polls
		// found the node alive. These outdated reports would delay the verdict Lost.
		if poll.responded >= r.wanted && !r.frozen {
			maps.DeleteFunc(poll.witnesses, func(_ string, w failover.Witness) bool { return w.At < r.began && !w.Silent() })
		}
	})
	guard.Wait()
	r.record(func(poll *nodePoll) { poll.running = false })
}

func (r *pollRun) askGuard(ctx context.Context) {
	test := r.test
	test.Paths = []spec.NodePath{spec.PathGuard}
	report := r.deps.TestPaths(ctx, &test)
	r.record(func(poll *nodePoll) {
		poll.guard = failover.GuardResultOf(&report)
		poll.otherBoot = report.Guard == spec.PathOtherMachine
	})
}

func (r *pollRun) askWitness(ctx context.Context, w connectivity.Witness) {
	ask := r.deps.AskByGossip
	if w.InSession {
		ask = r.deps.AskInSession
	}
	report, err := r.deps.askWitness(ctx, ask, w.Name, r.test, pollTimeout)
	testedNoPort := report == spec.NodePathReport{PodNetwork: report.PodNetwork}
	if err != nil || testedNoPort {
		return // a missing response proves nothing about the node
	}
	r.record(func(poll *nodePoll) {
		poll.responders = append(poll.responders, w.Name)
		poll.witnesses[w.Name] = failover.Witness{
			Member: w.Name, Domain: w.Zone, Guard: failover.GuardResultOf(&report),
			AgentAnswered: report.GossipUDP.Reached() || report.GossipTCP.Reached(), PodsReachable: report.PodNetwork.Reached(), At: r.now(),
		}
	})
}

func (r *pollRun) record(change func(*nodePoll)) {
	r.poll.mu.Lock()
	change(r.poll)
	r.poll.mu.Unlock()
	r.wake.Notify()
}
