package connectivity

import (
	"cmp"
	"math/rand/v2"
	"slices"
)

const (
	// candidatesPerWitness is how many random nodes are considered for each witness (a node that
	// tests a silent node). The candidates with the most recent lease renewals are chosen, because
	// the others may have lost power together with the silent node.
	candidatesPerWitness = 3
	// spareDraws is how many unsuitable nodes may be drawn from a zone before the search gives up
	// there.
	spareDraws = 16
)

// pool lists possible witnesses by zone. A witness is a node that tests a silent node for the
// leader.
type pool struct {
	byZone map[string]*set[*Node]
	zones  set[string]
}

// witnessPools has all possible witnesses for polls. A node is in at most one pool.
type witnessPools struct {
	renewing, localRenewing pool
	// gossiping contains the nodes that do not renew their leases, but are alive in the gossip.
	// After a leader change, they may not have found the new leader yet.
	// localGossiping contains such nodes if they run on the leader's machine.
	gossiping, localGossiping pool
	// cutOff contains the nodes that renew their leases, but that most other nodes can't reach.
	// They are poor witnesses, because they may fail to reach a healthy node. They are still used
	// as a last resort, because failover would pause without any witness.
	cutOff pool
}

// poolOf returns the pool in which the node belongs, or nil.
func (w *witnessPools) poolOf(n *Node) *pool {
	f := &n.facts
	gossips := f.Member == "alive" && !f.Lost
	switch {
	case !f.servesTests() && f.Member == "": // the leader has no way to ask it
		return nil
	case n.CutOff() && f.Renewing:
		return &w.cutOff
	case n.CutOff():
		return nil
	case f.Renewing && f.Local:
		return &w.localRenewing
	case f.Renewing:
		return &w.renewing
	case gossips && f.Local:
		return &w.localGossiping
	case gossips:
		return &w.gossiping
	}
	return nil
}

func (w *witnessPools) update(n *Node) {
	to := w.poolOf(n)
	if to == n.pool && n.zone == n.facts.Zone {
		return
	}
	if n.pool != nil {
		n.pool.remove(n)
	}
	n.pool = to
	n.zone = n.facts.Zone
	if to != nil {
		to.add(n)
	}
}

func (p *pool) add(n *Node) {
	if p.byZone == nil {
		p.byZone = map[string]*set[*Node]{}
	}
	if p.byZone[n.zone] == nil {
		p.byZone[n.zone] = &set[*Node]{}
		p.zones.add(n.zone)
	}
	p.byZone[n.zone].add(n)
}

func (p *pool) remove(n *Node) {
	p.byZone[n.zone].remove(n)
	if p.byZone[n.zone].len() == 0 {
		delete(p.byZone, n.zone)
		p.zones.remove(n.zone)
	}
}

// Witness is a node that polls a silent node for the leader.
type Witness struct {
	Name, Zone string
	// InSession is true if the witness can be asked over its session. Otherwise it must be asked by
	// gossip.
	InSession bool
}

// Witnesses chooses up to want nodes to poll the target. It keeps the named witnesses of the
// previous poll while they are suitable, and draws the others at random. It prefers nodes that
// renew their leases, and among those, nodes in other zones.
//
// A node on the leader's machine shares the leader's network faults, so it is chosen only if the
// target is on that machine too.
func (t *Tracker) Witnesses(target *Node, want int, keep []string) []Witness {
	c := choice{random: t.random, target: target, want: want}
	w := &t.witnesses
	for _, name := range keep {
		if n := t.nodes[name]; n != nil && n.pool != &w.cutOff && c.suits(n) && !c.complete() {
			c.chosen = append(c.chosen, n)
		}
	}
	c.drawFromPools(&w.renewing, &w.localRenewing)
	if len(c.chosen) == 0 {
		c.drawFromPools(&w.cutOff)
	}
	c.drawFromPools(&w.gossiping, &w.localGossiping)
	witnesses := make([]Witness, len(c.chosen))
	for i, n := range c.chosen {
		witnesses[i] = Witness{Name: n.Name, Zone: n.facts.Zone, InSession: n.facts.servesTests()}
	}
	return witnesses
}

// choice is the state of one call of Witnesses.
type choice struct {
	random *rand.Rand
	target *Node
	want   int
	chosen []*Node
}

func (c *choice) complete() bool { return len(c.chosen) >= c.want }

func (c *choice) suits(n *Node) bool {
	sharesLeadersFaults := n.facts.Local && !c.target.facts.Local
	// A node from another mesh (a separate set of connected nodes) has never reached the target, so
	// its failed test would mean nothing. Such a node is still suitable once the target is Lost.
	// The tests then only confirm that many nodes were lost together. If a whole site has died,
	// only nodes of other sites can confirm that.
	otherMesh := n.wasReached && c.target.wasReached && n.mesh != c.target.mesh
	neverConnected := otherMesh && !c.target.facts.Local && !c.target.facts.Lost
	return n != c.target && n.pool != nil && !sharesLeadersFaults && !neverConnected && !slices.Contains(c.chosen, n)
}

func (c *choice) drawFromPools(pools ...*pool) {
	for _, p := range pools {
		c.drawFromOtherZones(p)
	}
	for _, p := range pools {
		c.drawFrom(p.byZone[c.target.facts.Zone], c.want)
	}
}

// drawFromOtherZones chooses witnesses outside the target's zone. It first takes one from each
// zone, because the verdict Lost comes sooner if witnesses in two zones get no response.
func (c *choice) drawFromOtherZones(p *pool) {
	for _, limit := range []int{1, c.want} {
		for zone := range p.zones.draw(c.random, c.want+1) {
			if zone != c.target.facts.Zone {
				c.drawFrom(p.byZone[zone], limit)
			}
		}
	}
}

// drawFrom chooses up to limit more witnesses from a zone, which may be nil.
func (c *choice) drawFrom(zone *set[*Node], limit int) {
	if zone == nil || c.complete() {
		return
	}
	limit = min(limit, c.want-len(c.chosen))
	wanted := candidatesPerWitness * limit
	var candidates []*Node
	for n := range zone.draw(c.random, wanted+len(c.chosen)+spareDraws) {
		if c.suits(n) {
			candidates = append(candidates, n)
		}
		if len(candidates) == wanted {
			break
		}
	}
	slices.SortStableFunc(candidates, func(a, b *Node) int { return cmp.Compare(b.lastRenewal, a.lastRenewal) })
	c.chosen = append(c.chosen, candidates[:min(limit, len(candidates))]...)
}
