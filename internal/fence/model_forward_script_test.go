package fence

import (
	"fmt"
	"testing"
	"time"
)

// This file has the scripted histories of forwarded renewals.

// startForwarding grows the cluster. The first coordinator stays the leader, and the agents begin
// to renew through the others.
func (w *world) startForwarding() *term {
	t := w.lone
	w.forwards = true
	w.grow()
	return t
}

// forwardingNode returns the pod's node, just after the leader has acknowledged one of its
// forwarded renewals. The TTL is DefaultTTL.
func (w *world) forwardingNode() (*modelNode, *term) {
	w.ttl = DefaultTTL
	n := w.runningNode()
	t := w.startForwarding()
	n.awaitForwarded()
	w.await(func() bool { return n.agent.awaited == nil })
	return n, t
}

// awaitForwarded waits until the agent has sent a renewal to its follower, and returns that
// renewal.
func (n *modelNode) awaitForwarded() *forwarded {
	last := n.agent.awaited
	n.w.await(func() bool { return n.agent.awaited != nil && n.agent.awaited != last })
	return n.agent.awaited
}

// passOn delivers a batch to t at once, through the second coordinator.
func (w *world) passOn(t *term, batch ...*forwarded) { w.coordinators[1].call(t, batch) }

// holdForwardedAck lets t acknowledge a forwarded renewal, and returns the function that delivers
// the acknowledgement. All later messages of the node are lost.
func (n *modelNode) holdForwardedAck(t *term) (*forwarded, func()) {
	n.muted = true
	n.w.sleep(batchWait + 20*ms) // earlier responses arrive
	n.holdAcks = true
	r := n.agent.nextForwarded()
	n.w.passOn(t, r)
	n.w.await(func() bool { return len(n.heldAcks) > 0 })
	n.holdAcks = false
	return r, n.heldAcks[0]
}

// forwardFor delivers a forwarded renewal to t once a second. The agent behaves as if it never had
// to renew directly.
func (n *modelNode) forwardFor(t *term, d time.Duration) {
	n.muted = true
	for range d / second {
		n.w.passOn(t, n.agent.nextForwarded())
		n.w.sleep(second)
	}
}

// replacedNode returns a stranded node whose pod has moved. Another agent has a session for its
// name, with the number n.session+ahead.
func (w *world) replacedNode(incarnation func(n *modelNode) Incarnation, ahead int64) *modelNode {
	n := w.strandedNode()
	w.await(w.running)
	w.addRival(n, incarnation(n), n.session+ahead)
	w.sleep(second)
	return n
}

func rivalIncarnation(*modelNode) Incarnation { return Incarnation{DataDirID: "rival"} }

// hangWithExtension extends the lease, lets the supervisor hang with its timer set for that lease,
// and starts another leader. It returns that leader when the agent has a session there.
func (n *modelNode) hangWithExtension(t *term) *term {
	w := n.w
	pod := w.instance()
	t.extend(n.id)
	w.await(func() bool { return pod.killAt > n.clock()+time.Minute })
	pod.pausedUntil = never
	n.syncFrom = 0
	t.of.exit(false)
	w.sleep(w.ttl)
	return w.leader()
}

// leader waits until a coordinator has the leader key and a term, and returns that term.
func (w *world) leader() *term {
	w.await(func() bool { return w.db.leader.owner != nil && w.db.leader.owner.leads() })
	return w.db.leader.owner.term
}

// killLeader ends the leader's process for good.
func (w *world) killLeader(t *term) {
	t.end("its process was killed")
	t.of.dead = true
}

// silenceLeader stops the leader's machine for good. No connection to it ends.
func (w *world) silenceLeader(t *term) { t.on.hung = never }

// lateAckScript delivers a forwarded acknowledgement after more than half of the lease. The node is
// lost by then.
func lateAckScript(w *world) {
	n, t := w.forwardingNode()
	_, deliver := n.holdForwardedAck(t)
	w.sleep(w.ttl * 6 / 10)
	deliver()
}

// forwardScripts maps bugs to histories. Each history runs the pod twice with the bug, and is safe
// without it.
var forwardScripts = map[bug]func(w *world){
	bugForwardAnyIncarnation: func(w *world) {
		n := w.replacedNode(rivalIncarnation, 0)
		w.passOn(w.startForwarding(), n.agent.nextForwarded())
	},
	// An agent ignores its own older sessions. So this bug needs a copy that the coordinator cannot
	// tell from the original.
	bugForwardAnySession: func(w *world) {
		n := w.replacedNode(func(n *modelNode) Incarnation { return n.incarnation }, 1)
		w.passOn(w.startForwarding(), n.agent.nextForwarded())
	},
	bugResumeWithoutHello: func(w *world) {
		n := w.replacedNode(rivalIncarnation, 0)
		w.startForwarding()
		t := w.takeOver(2)
		r := n.agent.nextForwarded()
		r.resume = true
		w.passOn(t, r)
	},
	bugForwardAfterSeal: func(w *world) {
		n, t := w.forwardingNode()
		t.sealNow(n.id)
		n.forwardFor(t, w.ttl)
	},
	bugForwardUnrecorded: func(w *world) {
		w.frozen = true
		n, t := w.forwardingNode()
		n.forwardFor(t, w.ttl/2)
		w.frozen = false
	},
	// The deposed leader sees neither its successor nor the seal, and the follower still sends to
	// it.
	bugForwardUncertain: func(w *world) {
		n := w.runningNode()
		deposed := w.startForwarding()
		n.muted = true
		deposed.on.noStoreUntil = never
		deposed.of.pausedUntil = never
		n.forwardFor(deposed, maxDirectAge)
	},
	bugFollowerAcks: func(w *world) {
		n, t := w.forwardingNode()
		n.cutUntil[t.of.index] = never
		w.sleep(directInterval)
	},
	bugCountFromArrival:  lateAckScript,
	bugAckOfOtherRenewal: lateAckScript,
	// The follower's clock is ahead of the node's with some seeds.
	bugCountFromFollower: func(w *world) {
		n, _ := w.forwardingNode()
		n.muted = true
	},
	// The agent stalls before it sends the direct copy.
	bugCountFromRetry: func(w *world) {
		n, t := w.forwardingNode()
		r, deliver := n.holdForwardedAck(t)
		w.sleep(w.ttl * 6 / 10)
		n.agent.sendCopy(r)
		deliver()
	},
	// The next session reaches the number of the held acknowledgement when the node is already
	// lost.
	bugAckOfOtherSession: func(w *world) {
		n, t := w.forwardingNode()
		w.sleep(w.ttl)
		r, deliver := n.holdForwardedAck(t)
		n.muted = false
		n.syncFrom = 0
		n.agent.hello()
		w.await(func() bool { return n.agent.number == r.number-6 })
		n.muted = true
		w.await(func() bool { return n.agent.number == r.number })
		deliver()
	},
	// The leader refuses the first renewal of a batch, and acknowledges the second. Both have the
	// same number.
	bugAckOfOtherNode: func(w *world) {
		n := w.strandedNode()
		w.await(w.running)
		t := w.startForwarding()
		other := w.nodes[w.db.node].agent
		n.agent.number = max(n.agent.number, other.number)
		other.number = n.agent.number
		w.passOn(t, n.agent.nextForwarded(), other.nextForwarded())
	},
	bugResumptionLowers: func(w *world) {
		n, t := w.forwardingNode()
		t = n.hangWithExtension(t)
		n.muted = true
		w.passOn(t, &forwarded{from: n.agent, hello: n.agent.identify(), number: n.agent.nextForwarded().number, resume: true})
	},
	bugLateRenewalLowers: func(w *world) {
		n, t := w.forwardingNode()
		beforeExtension := n.awaitForwarded()
		t = n.hangWithExtension(t)
		n.muted = true
		w.passOn(t, beforeExtension)
	},
}

// expectLost fails the history unless t judges the node as lost within d.
func (t *term) expectLost(n *modelNode, d time.Duration) {
	w := t.w
	end := w.now + d
	w.await(func() bool { return t.lostAt[n.id] != 0 || w.now > end })
	if w.failed == "" && t.lostAt[n.id] == 0 {
		w.failed = fmt.Sprintf("node %d is not lost after %v", n.id, d)
	}
}

// expectUnharmed fails the history if the pod stops within d, or if a working leader judges its
// node as lost.
func (w *world) expectUnharmed(d time.Duration) {
	pod := w.instance()
	end := w.now + d
	harmed := func() bool {
		c := w.db.leader.owner
		return !pod.executing || c.leads() && c.term.lostAt[pod.n.id] != 0
	}
	w.await(func() bool { return harmed() || w.now > end })
	if w.failed == "" && harmed() {
		w.failed = fmt.Sprintf("at %v: the healthy node %d is lost, or its pod has stopped", w.now, pod.n.id)
	}
}

// electOther makes the coordinator the leader that is neither the old leader nor the node's
// follower. The node cannot reach it.
func (n *modelNode) electOther() *term {
	c := n.w.coordinators[modelCoordinators-n.agent.follower().index]
	n.cutUntil[c.index] = never
	n.w.await(func() bool {
		c.claim() // with some seeds, the follower wins at first
		return c.leads()
	})
	return c.term
}

// detectionTime is how long the model's leader needs at most to judge a silent node as lost.
const detectionTime = 4 * second

// progressScripts maps bugs to histories. Each history has the expected verdicts only without the
// bug.
var progressScripts = map[bug]func(w *world){
	// The node dies with the leader, and the follower sends its last renewal to the next leader.
	bugResumeUnasked: func(w *world) {
		n, t := w.forwardingNode()
		last := n.awaitForwarded()
		n.muted = true
		w.killLeader(t)
		t = n.electOther()
		w.passOn(t, last)
		t.expectLost(n, detectionTime)
	},
	bugRepeatIsAlive: func(w *world) {
		n, t := w.forwardingNode()
		last := n.awaitForwarded()
		n.muted = true
		for i := range maxDirectAge / second {
			w.at(w.now+i*second, func() { w.passOn(t, last) })
		}
		t.expectLost(n, detectionTime)
	},
	// An agent that keeps the rules stops by itself. The leader must not depend on that.
	bugNoDirectNeeded: func(w *world) {
		n, t := w.forwardingNode()
		n.forwardFor(t, maxDirectAge+detectionTime)
		t.expectLost(n, 0)
	},
	bugEndlessTakeover: func(w *world) {
		n, t := w.forwardingNode()
		w.killLeader(t)
		n.electOther().expectLost(n, takeoverTime+w.ttl+Margin(w.ttl)+detectionTime)
	},
	bugNoDirectCopy: func(w *world) {
		n, _ := w.forwardingNode()
		n.agent.follower().on.hung = never
		w.expectUnharmed(2 * w.ttl)
	},
	bugNeverAsks: func(w *world) {
		n, t := w.forwardingNode()
		w.killLeader(t)
		n.electOther()
		w.expectUnharmed(takeoverTime + w.ttl/2)
	},
}

func TestScriptedHistoriesOfForwardedRenewalsRunAPodTwiceOnlyWithTheirBug(t *testing.T) {
	playScripts(t, forwardScripts, runsTwice)
}

func TestScriptedHistoriesOfForwardedRenewalsMisjudgeANodeOnlyWithTheirBug(t *testing.T) {
	playScripts(t, progressScripts, func(w *world) bool { return w.failed != "" && w.failed != stuck })
}

func TestForwardingNodeSurvivesTheFailureOfAnyCoordinator(t *testing.T) {
	for name, fail := range map[string]func(n *modelNode, leader *term){
		"the follower dies":  func(n *modelNode, _ *term) { n.agent.follower().dead = true },
		"the follower hangs": func(n *modelNode, _ *term) { n.agent.follower().on.hung = never },
		"the leader dies":    func(n *modelNode, leader *term) { n.w.killLeader(leader) },
		"the leader hangs":   func(n *modelNode, leader *term) { n.w.silenceLeader(leader) },
		"the leader hangs, and the node reaches only its follower for a lease": func(n *modelNode, leader *term) {
			n.w.silenceLeader(leader)
			next := n.electOther()
			n.cutUntil[next.of.index] = n.w.now + n.w.ttl
		},
	} {
		for seed := range uint64(scriptSeeds) {
			w := newCalmWorld(seed, noBug, DefaultTTL)
			n, leader := w.forwardingNode()
			n.syncFrom = 0
			w.sleep(w.between(0, directInterval))
			fail(n, leader)
			w.expectUnharmed(3 * w.ttl)
			if w.failed != "" {
				t.Fatalf("%s, seed %d: %s\n%s", name, seed, w.failed, lastLines(w.trace, 60))
			}
		}
	}
}

func TestNodeThatReachesOnlyItsFollowerIsLost(t *testing.T) {
	for seed := range uint64(scriptSeeds) {
		w := newCalmWorld(seed, noBug, DefaultTTL)
		n, leader := w.forwardingNode()
		w.sleep(w.between(0, directInterval))
		n.cutUntil[leader.of.index] = never
		leader.expectLost(n, maxDirectAge+detectionTime)
		if w.failed != "" {
			t.Fatalf("seed %d: %s\n%s", seed, w.failed, lastLines(w.trace, 60))
		}
	}
}
