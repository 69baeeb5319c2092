package connectivity

import (
	"slices"

	"github.com/musterhq/muster/internal/model/spec"
)

// mesh is a set of nodes between which paths have worked, directly or through other nodes. Most
// clusters have one. Two sites that have never reached each other are two meshes, so neither is cut
// off from the other. Meshes only grow.
type mesh struct {
	// id is the name of one of the first members.
	id      string
	members set[*Node]
	// participants has the nodes that the surveys of this mesh test.
	participants set[*Node]
	// suspects contains the participants that may be unreachable. The next Survey must test them.
	suspects set[*Node]
	split    split
}

// participates reports whether surveys include this node. Outside the pod network, a firewall may
// drop all tests although the pods get their traffic. So a node there is included only after the
// test of that path has worked once.
func (n *Node) participates() bool {
	podsReached := n.tests.record != nil && n.tests.record.PodsReached
	isTestable := n.facts.PodNetwork || podsReached
	return isTestable && !n.facts.Lost
}

// listInMesh decides which mesh surveys a node. A single node that has never reached another one is
// not a site, so the largest mesh surveys it.
func (t *Tracker) listInMesh(n *Node) {
	m := n.mesh
	isAlone := m.members.len() == 1
	if isAlone {
		m = t.largest
	}
	t.loners.put(n, isAlone && n.participates())
	leaves := m != n.surveyedIn || !n.participates()
	if leaves && n.surveyedIn != nil {
		n.surveyedIn.participants.remove(n)
		n.surveyedIn.suspects.remove(n)
	}
	n.surveyedIn = m
	m.participants.put(n, n.participates())
}

// resized updates the lists after a mesh has gained or lost a member. Another member may have
// ceased or begun to be alone.
func (t *Tracker) resized(m *mesh) {
	t.considerAsLargest(m)
	if m.members.len() <= 2 {
		for _, n := range m.members.items {
			t.listInMesh(n)
		}
	}
}

func (t *Tracker) considerAsLargest(m *mesh) {
	if m.members.len() <= t.largest.members.len() {
		return
	}
	t.largest = m
	for _, n := range slices.Clone(t.loners.items) {
		t.listInMesh(n)
	}
}

// loadMesh adds a new node to its stored mesh, or to a mesh of its own.
func (t *Tracker) loadMesh(n *Node, stored *spec.NodePaths) {
	n.mesh = &mesh{id: n.Name}
	n.wasReached = stored != nil && stored.Mesh != ""
	if n.wasReached {
		if t.storedMeshes[stored.Mesh] == nil {
			t.storedMeshes[stored.Mesh] = &mesh{id: stored.Mesh}
		}
		n.mesh = t.storedMeshes[stored.Mesh]
	}
	n.mesh.members.add(n)
}

// link records that the node witness has reached the node n in a test, and whether it has also
// reached the pods of n.
func (t *Tracker) link(witness, n *Node, podsReached bool) {
	if witness.removed {
		return
	}
	// Every site reaches the leader's machine, even if the sites cannot reach each other. A node on
	// that machine must therefore not merge the sites into one mesh. It stays in the first mesh
	// that it joins.
	mayJoinSites := func(n *Node) bool { return n.facts.Local && n.mesh.members.len() > 1 }
	if witness.mesh != n.mesh {
		if mayJoinSites(witness) || mayJoinSites(n) {
			return
		}
		t.merge(witness.mesh, n.mesh)
	}
	n.wasReached = true
	n.tests.update(func(record *spec.NodePaths) {
		record.Mesh = n.mesh.id
		record.PodsReached = record.PodsReached || podsReached
	})
	t.list(n)
}

// merge combines two meshes, which may be passed in either order. It moves the members of the
// smaller mesh, because each moved node needs a write to the store.
func (t *Tracker) merge(larger, smaller *mesh) {
	if larger.members.len() < smaller.members.len() {
		larger, smaller = smaller, larger
	}
	suspects := slices.Clone(smaller.suspects.items)
	for _, n := range smaller.members.items {
		n.mesh = larger
		larger.members.add(n)
		if n.wasReached {
			n.tests.update(func(record *spec.NodePaths) { record.Mesh = larger.id })
		}
		t.list(n)
	}
	t.resized(larger)
	for _, n := range suspects {
		t.suspect(n)
	}
	*smaller = mesh{id: smaller.id}
	t.troubled.remove(smaller)
	t.splits.remove(smaller)
	delete(t.storedMeshes, smaller.id)
}
