package fence

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"
)

// This file has scripted histories, for coincidences that random faults meet too rarely. The seed
// only chooses clocks and small delays.

const (
	scriptSeeds = 40
	never       = 1000 * time.Hour
	stuck       = "the script is stuck"
)

// newCalmWorld returns a world without random faults.
func newCalmWorld(seed uint64, b bug, ttl time.Duration) *world {
	w := &world{rng: rand.New(rand.NewPCG(seed, 0)), bug: b, keep: true, calm: true, resumes: true, ttl: ttl, ttls: []time.Duration{ttl}}
	w.populate()
	return w
}

// await plays events until the condition holds or the history has failed.
func (w *world) await(done func() bool) {
	for limit := w.now + time.Minute; w.failed == "" && !done(); w.advance() {
		if w.now > limit {
			w.failed = stuck
		}
	}
}

func (w *world) sleep(d time.Duration) {
	over := false
	w.at(w.now+d, func() { over = true })
	w.await(func() bool { return over })
}

// runningNode waits until the pod runs, and returns its node. That node never gets another full
// sync.
func (w *world) runningNode() *modelNode {
	w.await(w.running)
	w.sleep(second)
	n := w.nodes[w.db.node]
	n.syncFrom = never
	return n
}

// strandedNode returns a node that was cut off after the pod's assignment, but before its first
// deadline. The pod was never fenced there, so one acknowledgement starts it at any later time.
func (w *world) strandedNode() *modelNode {
	for _, n := range w.nodes {
		n.holdAcks = true
	}
	w.await(func() bool {
		n := w.nodes[w.db.node]
		return n.agent.want.epoch != 0 && len(n.heldAcks) > 0
	})
	n := w.nodes[w.db.node]
	n.muted = true
	n.syncFrom = never
	w.sleep(20 * ms)
	w.lone.conns[n.id] = nil
	for _, n := range w.nodes {
		n.holdAcks = false
	}
	return n
}

// resumeWith delivers one renewal to t at once. All later messages of the node are lost.
func (n *modelNode) resumeWith(t *term) {
	n.muted = true
	n.agent.resumption()(t)
}

// addRival starts another agent with the name of n. Its first session has the given number.
func (w *world) addRival(n *modelNode, incarnation Incarnation, session int64) {
	rival := &modelNode{machine: w.newMachine(), id: n.id, incarnation: incarnation, session: session - 1, stopped: map[int64]bool{}}
	w.nodes = append(w.nodes, rival)
	rival.startAgent()
}

func (w *world) restartLone() *term {
	w.lone.dead = true
	w.startLone(0)
	w.sleep(ms)
	return w.lone
}

// takeOver starts a term of coordinator i. The deposed leader does not notice, and goes on while it
// is certain.
func (w *world) takeOver(i int) *term {
	if !w.several() {
		w.grow()
	}
	w.sleep(10 * ms)
	w.db.leader.owner.pausedUntil = w.now + TakeoverWait
	c := w.coordinators[i]
	c.claim()
	w.await(c.leads)
	return c.term
}

// returnTo resumes a session with a deposed leader, at the end of its certainty.
func (n *modelNode) returnTo(deposed *term) {
	n.w.sleep(deposed.on.until(deposed.certainUntil-ms) - n.w.now)
	n.resumeWith(deposed)
}

// scripts maps bugs to histories. Each history runs the pod twice with the bug, and is safe without
// it.
var scripts = map[bug]func(w *world){
	bugResumeRestored: func(w *world) {
		n := w.strandedNode()
		w.await(w.running)
		w.restore(w.db)
		w.await(func() bool { return !w.db.recovering })
		n.resumeWith(w.restartLone())
	},
	// The binding gets a new epoch while the old one runs. A drain then ends the new epoch at once,
	// because it has no process.
	bugResumeInRecovery: func(w *world) {
		n := w.runningNode()
		n.grace = time.Minute
		n.syncFrom = 0
		w.restore(w.db)
		w.await(func() bool { return n.agent.generation == w.db.generation })
		n.syncFrom = never
		w.restartLone()
		w.await(func() bool { return !w.db.recovering })
		w.write(func(*snap) bool { return true }, func(s *snap, _ int64) { s.stop = s.epoch })
		n.syncFrom = 0
	},
	// The agent confirms a pod whose start hangs. The next leader does not know of that, and gives
	// the binding a new epoch. The leader after that resumes the old session, so the old epoch
	// starts. A drain then ends the new epoch at once, because it has no process.
	bugResumeRecovered: func(w *world) {
		n := w.runningNode()
		n.grace = time.Minute
		n.syncFrom = 0
		w.restore(w.db)
		w.instance().die()
		w.await(func() bool { return len(n.sups) > 0 })
		startsAt := w.now + 3*w.ttl
		n.sups[0].pausedUntil = startsAt
		n.syncFrom = never
		n.muted = true
		w.restartLone()
		w.await(func() bool { return !w.db.recovering })
		w.restartLone()
		n.muted = false
		w.sleep(startsAt - w.now + second)
		w.write(func(*snap) bool { return true }, func(s *snap, _ int64) { s.stop = s.epoch })
		n.syncFrom = 0
	},
	bugResumeSealed: func(w *world) {
		n := w.strandedNode()
		w.await(w.running)
		n.resumeWith(w.restartLone())
	},
	bugResumeAdmitted: func(w *world) {
		n := w.strandedNode()
		w.frozen = true
		g := w.restartLone().grantors[n.id]
		w.addRival(n, Incarnation{DataDirID: "rival"}, 1)
		w.await(func() bool { return g.replaced != 0 })
		n.resumeWith(w.lone)
	},
	bugResumeCancelled: func(w *world) {
		n := w.runningNode()
		w.lone.extend(n.id)
		w.await(func() bool { return w.lone.grantors[n.id].extended })
		w.lone.cancelExtension(n.id)
		n.resumeWith(w.lone)
	},
	bugResumeSuccessor: func(w *world) {
		n := w.runningNode()
		n.muted = true
		deposed := w.takeOver(1)
		deposed.unloaded[n.id] = true
		w.takeOver(2)
		n.muted = false
		n.syncFrom = 0
		n.agent.coordinator = 2
		n.agent.hello()
		w.await(func() bool { return n.agent.full })
		n.muted = true
		n.returnTo(deposed)
	},
	bugAnyIncarnation: func(w *world) {
		n := w.strandedNode()
		w.await(w.running)
		w.addRival(n, Incarnation{DataDirID: "rival"}, n.session)
		w.sleep(second)
		n.resumeWith(w.restartLone())
	},
	// An agent ignores its own older sessions. So this bug needs a copy that the coordinator cannot
	// tell from the original.
	bugAnySession: func(w *world) {
		n := w.strandedNode()
		w.await(w.running)
		w.addRival(n, n.incarnation, n.session+1)
		w.sleep(second)
		n.resumeWith(w.restartLone())
	},
	bugExpiryFromRenewal: func(w *world) {
		n := w.runningNode()
		deposed := w.lone
		n.resumeWith(w.takeOver(1))
		n.returnTo(deposed)
	},
	bugExpiryFromStart: func(w *world) {
		n := w.runningNode()
		w.restartLone()
		n.agent.reconnect()
		w.sleep(2 * w.ttl)
		w.lone.sealNow(n.id)
	},
	bugLowerInherited: func(w *world) {
		n := w.runningNode()
		w.lone.extend(n.id)
		w.await(func() bool { return w.lone.grantors[n.id].extended })
		n.holdAcks = true
		n.resumeWith(w.lone)
		n.resumeWith(w.restartLone())
		n.heldAcks[0]()
	},
	bugCancelInherited: func(w *world) {
		n := w.runningNode()
		w.ttl = DefaultTTL
		t := w.restartLone()
		g := t.grantors[n.id]
		n.resumeWith(t)
		t.extend(n.id)
		w.await(func() bool { return g.rec.TTL == ShutdownTTL }) // with some seeds, the watch is faster than the response
		n.resumeWith(t)
		w.await(func() bool { return g.extended })
		t.cancelExtension(n.id)
	},
	// The watch shows the extension before the store's response arrives. One renewal arrives before
	// that response, and one after it.
	bugLowerExtending: func(w *world) {
		n := w.runningNode()
		t := w.lone
		g := t.grantors[n.id]
		t.extend(n.id)
		w.await(func() bool { return g.rec.TTL == ShutdownTTL })
		n.resumeWith(t)
		w.await(func() bool { return g.extended })
		n.resumeWith(t)
	},
	// The supervisor hangs just after it has armed its timer for an extended lease.
	bugPublishLate: func(w *world) {
		n := w.runningNode()
		pod := w.instance()
		w.lone.extend(n.id)
		w.await(func() bool { return pod.killAt > n.clock()+time.Minute })
		pod.pausedUntil = never
		n.syncFrom = 0
		w.restartLone()
		w.sleep(2 * w.ttl)
		w.lone.conns[n.id] = nil
		n.muted = true
	},
	bugNumbersReused: func(w *world) {
		n := w.strandedNode()
		w.await(w.running)
		n.agent.reconnect()
		n.heldAcks[0]()
	},
}

// sealNow begins to seal the lease of node i, as after a wrong verdict.
func (t *term) sealNow(i int) {
	if rec, revision, ok := t.sealers[i].Seal(t.on.clock()); ok {
		t.w.nodes[i].muted = true
		t.writeLease(i, rec, revision, func(int64, error) {})
	}
}

func runsTwice(w *world) bool { return strings.HasSuffix(w.failed, "execute") }

func TestScriptedHistoriesRunAPodTwiceOnlyWithTheirBug(t *testing.T) {
	playScripts(t, scripts, runsTwice)
}

// playScripts checks that no history fails without its bug, and that the bug does harm with at
// least one seed.
func playScripts(t *testing.T, scripts map[bug]func(w *world), harmed func(w *world) bool) {
	for b, script := range scripts {
		t.Run(string(b), func(t *testing.T) {
			run := func(seed uint64, b bug) *world {
				w := newCalmWorld(seed, b, MinTTL)
				script(w)
				w.sleep(15 * second)
				return w
			}
			caught := 0
			for seed := range uint64(scriptSeeds) {
				if w := run(seed, noBug); w.failed != "" {
					t.Fatalf("seed %d without the bug: %s\n%s", seed, w.failed, lastLines(w.trace, 60))
				}
				if harmed(run(seed, b)) {
					caught++
				}
			}
			t.Logf("caught by %d of %d seeds", caught, scriptSeeds)
			if caught == 0 {
				t.Fail()
			}
		})
	}
}

func TestTakeoversWithSlowSyncsStopAPodOnlyIfItsAgentCannotResume(t *testing.T) {
	for seed := range uint64(2 * scriptSeeds) {
		w := newCalmWorld(seed, noBug, DefaultTTL)
		w.resumes = seed%2 == 0
		n := w.runningNode()
		pod := w.instance()
		n.syncFrom = w.now + 4*w.ttl
		w.grow()
		for range 2 {
			w.db.leader.owner.exit(false)
			w.sleep(w.between(second, 2*w.ttl))
		}
		w.await(func() bool { return w.now > n.syncFrom && n.agent.full && !n.agent.resuming })
		if w.failed != "" || pod.executing != w.resumes {
			t.Fatalf("seed %d: resumes=%t, but runs=%t: %s\n%s", seed, w.resumes, pod.executing, w.failed, lastLines(w.trace, 60))
		}
	}
}
