// Package connectivity decides what the leader knows about the network between healthy nodes. It
// does no I/O. The leader passes in the Facts about each node, carries out the tests that a Tracker
// asks for, and returns their results.
//
// The package answers three questions:
//   - Which nodes are witnesses for a silent node (witnesses.go)?
//   - Which paths to a node do not work? A Round tests them (paths.go), and the result is the
//     condition NetworkBlocked.
//   - Whose pods can the other nodes not reach? Gossip, a Round or the node's own test raises the
//     suspicion, and a Survey finds the groups (survey.go). The result is the verdict Partitioned
//     (partition.go).
//
// A cluster may have sites that never reach each other. A Tracker therefore records which nodes
// have reached each other (mesh.go).
//
// The work for one node never depends on the size of the fleet. Package failover combines the
// results with the leases.
package connectivity

import (
	"math/rand/v2"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// Facts describe a node at one moment.
type Facts struct {
	Zone string
	// Local is true if the node runs on the leader's machine.
	Local bool
	// Renewing is true if the node renews its lease on time.
	Renewing bool
	// Session is the number of the session in which the node renews its lease. It is 0 if Renewing
	// is false. It is also 0 after a leader change, while the node renews its lease but has not
	// opened a new session yet.
	Session int64
	// Lost is true if the leader has declared the node Lost.
	Lost bool
	// Member is the node's state in the gossip: "alive", "dead", "left", or empty if unknown.
	Member string
	// HasGossipPort is false for the nodes of a load test that simulates no gossip. They can't test
	// paths.
	HasGossipPort bool
	// PodsTestable is false if the node waits for its pod CIDR, or if ForwardingFails. A Round then
	// leaves out the pod network.
	PodsTestable bool
	// PodNetwork is true if the node is part of the pod network, and has its pod CIDR.
	PodNetwork bool
	// TestsPods is true if the node tests the pod network with TCP. An agent of version 0.1.0 uses
	// ICMP, which a firewall may drop alone.
	TestsPods bool
	// Unavailable is true unless the node's own test of its pod network passes. ForwardingFails is
	// true if that test shows that the node drops the packets of pods.
	Unavailable, ForwardingFails bool
}

// servesTests reports whether the leader can ask the node, through its session, to test a path.
func (f *Facts) servesTests() bool { return f.Session != 0 && f.HasGossipPort }

// Node is a Tracker's state for one node.
type Node struct {
	Name  string
	facts Facts
	// lastRenewal is when the node last renewed its lease.
	// renewingSince is when the node's current run of on-time renewals began.
	lastRenewal, renewingSince time.Duration
	removed                    bool

	mesh *mesh
	// surveyedIn is the mesh whose surveys test this node. See Tracker.listInMesh.
	surveyedIn *mesh
	// wasReached is true if another node has ever reached this one.
	wasReached bool
	// pool is the list of possible witnesses that contains this node. A witness tests a silent node
	// for the leader.
	// pool is nil if this node cannot be a witness.
	// zone is the zone under which the pool lists the node.
	pool *pool
	zone string

	tests     pathTests
	partition partition
}

// Tracker follows the connectivity of all nodes while one coordinator is the leader. Points in time
// are durations on the leader's monotonic clock. A Tracker is not safe for concurrent use.
type Tracker struct {
	random *rand.Rand
	nodes  map[string]*Node
	// storedMeshes contains the meshes (sets of nodes that have reached each other) that an earlier
	// leader has stored, by ID.
	storedMeshes map[string]*mesh
	// largest is the mesh with the most members. loners has the nodes that are alone in their
	// meshes.
	largest *mesh
	loners  set[*Node]
	// live has the nodes that are not Lost, and liveLocal those of them that run on the leader's
	// machine.
	live, liveLocal set[*Node]
	// liveWithPods has the live nodes that are part of the pod network.
	liveWithPods set[*Node]

	witnesses witnessPools
	// testers contains the nodes that the leader may ask to test the paths to other healthy nodes.
	testers set[*Node]
	// dueRounds contains the nodes that wait for a test of their paths (a Round), oldest first.
	dueRounds []*Node

	// troubled contains the meshes in which some nodes may be unreachable. Each of these meshes
	// needs a Survey.
	troubled  set[*mesh]
	surveying bool
	// nextSurvey is when the next Survey may begin.
	// earliestSurvey is the time to which hastenSurvey moves nextSurvey forward if gossip reports a
	// change.
	nextSurvey, earliestSurvey time.Duration
	// splits contains the meshes whose nodes have split into groups that can't reach each other,
	// without a majority.
	splits set[*mesh]
}

// NewTracker returns a Tracker without nodes. It uses random to choose witnesses.
func NewTracker(random *rand.Rand) *Tracker {
	return &Tracker{random: random, nodes: map[string]*Node{}, storedMeshes: map[string]*mesh{}, largest: &mesh{}}
}

// Node returns the state of the named node. If the Tracker does not know the node yet, it starts
// from the stored status, which may be nil.
// The parameters now and wall are the current time on the monotonic clock and on the wall clock.
func (t *Tracker) Node(name string, stored *spec.NodeStatus, now time.Duration, wall time.Time) *Node {
	n := t.nodes[name]
	if n != nil {
		return n
	}
	n = &Node{Name: name}
	t.nodes[name] = n
	if stored == nil {
		stored = &spec.NodeStatus{}
	}
	t.loadMesh(n, stored.Paths)
	n.tests.load(stored.Paths)
	n.partition.load(stored, now, wall)
	t.list(n)
	t.resized(n.mesh)
	return n
}

// Retain forgets the nodes for which exists returns false.
func (t *Tracker) Retain(exists func(name string) bool) {
	for name, n := range t.nodes {
		if exists(name) {
			continue
		}
		delete(t.nodes, name)
		n.removed = true
		n.facts = Facts{Lost: true}
		t.list(n)
		n.mesh.members.remove(n)
		t.resized(n.mesh)
	}
}

// Observe records the current facts about a node. The leader calls it for each node in each pass.
func (t *Tracker) Observe(n *Node, now, lastRenewal time.Duration, facts Facts) {
	n.lastRenewal = lastRenewal
	if facts != n.facts {
		t.changeFacts(n, now, facts)
	}
	if !facts.Renewing {
		return
	}
	// Other nodes come and go. That may change which mesh is the largest, and whether the leader's
	// node is a witness.
	t.considerAsLargest(n.mesh)
	if facts.Local {
		t.testers.put(n, t.mayTest(n))
	}
	if facts.Member != "alive" || facts.ForwardingFails || n.partition.state != connected {
		t.suspect(n)
	}
	t.queueRound(n, now)
}

func (t *Tracker) changeFacts(n *Node, now time.Duration, facts Facts) {
	before := n.facts
	n.facts = facts
	if facts.Renewing && !before.Renewing {
		n.renewingSince = now
	}
	if !facts.Renewing {
		n.partition.interrupt(facts.Lost)
	}
	if facts.Session != before.Session {
		n.tests.restart(now)
	}
	if facts.Renewing && facts.Member != before.Member {
		t.hastenSurvey()
	}
	diedInGossip := facts.Member == "dead" && before.Member == "alive"
	if diedInGossip || facts.PodsTestable != before.PodsTestable || facts.Unavailable != before.Unavailable {
		n.tests.hasten(now)
	}
	t.list(n)
	if facts.Unavailable && !before.Unavailable && facts.Session == before.Session {
		t.suspect(n)
		t.hastenSurvey()
	}
}

// standsAside reports whether a node is no witness of healthy nodes, because it runs on the
// leader's machine. Every side of a cut may reach that machine, so its node would hide the cut.
// With up to three machines, it counts like any other: a cut that it hides then lies between just
// two nodes, and neither of them is to blame. The same holds if only three nodes can test the pod
// network.
func (t *Tracker) standsAside(n *Node) bool {
	isOneOfThreeWithPods := n.facts.PodNetwork && t.liveWithPods.len() == 3
	isOneOfFew := t.live.len() <= 3 || isOneOfThreeWithPods
	isNeeded := isOneOfFew && t.liveLocal.len() == 1
	return n.facts.Local && !isNeeded
}

// mayTest reports whether a node belongs in Tracker.testers.
func (t *Tracker) mayTest(n *Node) bool {
	return n.facts.servesTests() && !t.standsAside(n) && !n.blamed()
}

// list adds the node to the sets in which it belongs, and removes it from the others.
func (t *Tracker) list(n *Node) {
	t.witnesses.update(n)
	t.live.put(n, !n.facts.Lost)
	t.liveWithPods.put(n, !n.facts.Lost && n.facts.PodNetwork)
	t.liveLocal.put(n, !n.facts.Lost && n.facts.Local)
	t.testers.put(n, t.mayTest(n))
	t.listInMesh(n)
}

// Evidence says which results of a poll must not be taken as a sign that the node is lost. The zero
// value accepts all results.
// That is also the value for a node whose paths have not been tested yet, so that its failover does
// not wait for a test.
type Evidence struct {
	// RefusalIsVoid is true if the leader's connections to the node's guard were already refused or
	// blocked while the node was healthy. A refused connection then does not show that muster has
	// stopped on the node.
	RefusalIsVoid bool
	// SilenceIsVoid is true if the paths that the leader and the witnesses use were already blocked
	// while the node was healthy. A poll without a response then does not show that the machine is
	// down.
	SilenceIsVoid bool
}

// Evidence returns what the tests of the node's paths imply for a poll.
func (n *Node) Evidence() Evidence {
	blocked := n.tests.isBlocked
	guardWorksForNodes := n.wasReached && !blocked(spec.PathGuard, spec.FromNodes)
	blockedForLeader := blocked(spec.PathGuard, spec.FromCoordinator) || n.tests.leaderIsCutOff
	guardWorks := !blockedForLeader || guardWorksForNodes
	blockedForNodes := blocked(spec.PathGuard, spec.FromNodes) &&
		blocked(spec.PathGossipUDP, spec.FromNodes) &&
		blocked(spec.PathGossipTCP, spec.FromNodes)
		// If all paths from other nodes are blocked, failed tests by these nodes normally prove
		// nothing. A Partitioned node is an exception. Its pods have already lost their traffic. If
		// it also stops renewing its lease, no sign of life is left, so its silence may be taken as
		// a sign that it is lost.
	witnessesAreBlind := blockedForNodes && n.partition.state != partitioned
	return Evidence{
		RefusalIsVoid: n.tests.guardRefused || blockedForLeader,
		SilenceIsVoid: !guardWorks || witnessesAreBlind,
	}
}
