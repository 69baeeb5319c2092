package connectivity

import "github.com/musterhq/muster/internal/model/spec"

// mesh is a set of nodes between which paths have worked, directly or through other nodes. Most clusters have one. Two sites that have
// never reached each other are two meshes, so neither is cut off from the other. Meshes only grow.
type mesh struct {
	// id is the name of one of the first members.
	id      string
	members set[*Node]
	// participants has the members for which Node.participates is true.
	participants set[*Node]
	// suspects contains the participants that may be unreachable. The next Survey must test them.
	suspects set[*Node]
	split    split
}

// participates reports whether surveys, which search for unreachable nodes, include this node. A node is included only if it is not Lost,
// and another node has reached its pods at least once. Before that, the tests may fail although the pods get their traffic.
func (n *Node) participates() bool {
	return n.tests.record != nil && n.tests.record.PodsReached && !n.facts.Lost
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

// link records that the node witness has reached the node n in a test, and whether it has also reached the pods of n.
func (t *Tracker) link(witness, n *Node, podsReached bool) {
	if witness.removed {
		return
	}
	// Every site reaches the leader's machine, even if the sites cannot reach each other. A node on that machine must therefore not merge the
	// sites into one mesh (a set of connected nodes). It joins only the mesh of the first node that reaches it.
	mayJoinSites := n.facts.Local && n.wasReached
	n.wasReached = true
	if witness.mesh != n.mesh && !mayJoinSites {
		t.merge(witness.mesh, n.mesh)
	}
	n.tests.update(func(record *spec.NodePaths) {
		record.Mesh = n.mesh.id
		record.PodsReached = record.PodsReached || podsReached
	})
	t.list(n)
}

// merge combines two meshes, which may be passed in either order. It moves the members of the smaller mesh, because each moved
// node needs a write to the store.
func (t *Tracker) merge(larger, smaller *mesh) {
	if larger.members.len() < smaller.members.len() {
		larger, smaller = smaller, larger
	}
	for _, n := range smaller.members.items {
		n.mesh = larger
		larger.members.add(n)
		if n.wasReached {
			n.tests.update(func(record *spec.NodePaths) { record.Mesh = larger.id })
		}
		t.list(n)
	}
	for _, n := range smaller.suspects.items {
		t.suspect(n)
	}
	*smaller = mesh{id: smaller.id}
	t.troubled.remove(smaller)
	t.splits.remove(smaller)
	delete(t.storedMeshes, smaller.id)
}
