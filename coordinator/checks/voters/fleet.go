// Package voters chooses the nodes that probe the targets of checks, and so vote on them. It has no
// clock, I/O or goroutines.
//
//  1. A [Fleet] has all nodes, and knows which of them are available (fleet.go).
//  2. A [Pool] has the nodes that may probe a check (pool.go).
//  3. [Pool.Choose] takes the best of those for one target, from as many zones as possible
//     (choose.go).
//
// A check with eachNode needs no choice. It gets all nodes of [Fleet.Selected].
//
// The result depends only on the current nodes and checks, so it is not stored. A node was reranked
// if its rank or its eligibility has changed. The caller works in rounds: it calls [Fleet.Refresh],
// chooses again where nodes were reranked, and calls [Fleet.Settle].
package voters

import (
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// ReplaceAfter is how long a node may be unready before its targets are assigned to other
	// nodes.
	ReplaceAfter = 5 * time.Second
	// ZoneLabel is the label that names a node's zone.
	ZoneLabel = "topology.kubernetes.io/zone"
)

// Node is a node that may probe targets.
type Node struct {
	Name     string
	Labels   map[string]string
	Handlers []spec.CheckHandler
	// Version is the node's check.Version.
	Version int32
	Outpost bool
	// Ephemeral means that the node comes and goes with its group. Retiring means that such a node
	// has announced its shutdown.
	Ephemeral, Retiring bool
	// Trace means that the node traces paths on request.
	Trace bool
	// Ready is true if the node is connected and healthy. The votes of a node that is not Ready
	// count as missing.
	Ready bool
	// Lost means that the node is known to be dead, so it is replaced without a wait.
	Lost bool
	// Connected is when the node's stream opened. A failed attempt from before that time does not
	// count, because the node's own link may have been down.
	Connected time.Time
	// UnreadySince is when the node stopped being Ready according to its stored status, which may
	// be from an earlier leader. It may be zero.
	UnreadySince time.Time
}

// isAway reports whether the cluster knows that the node is not Ready. That is not so if only its
// stream of votes is closed.
func (n *Node) isAway() bool {
	hasBadStatus := n.Lost || !n.UnreadySince.IsZero()
	return hasBadStatus && !n.Ready
}

// Candidate is a Node in a Fleet. Only the Fleet changes it.
type Candidate struct {
	Node
	Zone string
	// Away is the last time at which the cluster knew that the node was not Ready, or zero.
	Away time.Time
	// SuspectSince is the last argument of Fleet.SetSuspect.
	SuspectSince time.Time
	// Available is true until the node is lost, or has been unready for ReplaceAfter.
	Available bool
	// Returning is true while the node waits for its turn to connect to a new leader; see
	// Fleet.Await.
	Returning bool
	// Reranked means that the node's rank or eligibility has changed since the last Fleet.Settle.
	Reranked bool

	hash uint64
	// unready is when the node stopped being Ready.
	unready time.Time
}

// Suspect reports whether the node's own network seems broken.
func (c *Candidate) Suspect() bool { return !c.SuspectSince.IsZero() }

// Fleet is the set of all nodes. It is not safe for concurrent use.
type Fleet struct {
	nodes    map[string]*Candidate
	pools    map[string]*Pool
	reranked []*Candidate
}

// NewFleet returns a Fleet without nodes.
func NewFleet() *Fleet { return &Fleet{nodes: map[string]*Candidate{}, pools: map[string]*Pool{}} }

// Set adds or updates a node. A name has the same Candidate until Remove. A new node that is not
// Ready has ReplaceAfter to connect.
func (f *Fleet) Set(update Node, now time.Time) *Candidate {
	node := f.nodes[update.Name]
	if node == nil {
		node = &Candidate{hash: Hash(update.Name), unready: now}
		f.nodes[update.Name] = node
		f.move(node)
	}
	sameAbilities := node.Version == update.Version && slices.Equal(node.Handlers, update.Handlers)
	sameKind := node.Outpost == update.Outpost && node.Ephemeral == update.Ephemeral
	if !sameKind || !maps.Equal(node.Labels, update.Labels) || !sameAbilities {
		f.move(node)
	}
	if node.Ready && !update.Ready {
		node.unready = now
	}
	node.Node = update
	node.Zone = update.Labels[ZoneLabel]
	return node
}

// Remove forgets a deleted node.
func (f *Fleet) Remove(node *Candidate) {
	node.Ready = false
	f.move(node)
	delete(f.nodes, node.Name)
}

// SetSuspect sets since when a node's own network seems broken. The zero time ends the suspicion.
func (f *Fleet) SetSuspect(node *Candidate, since time.Time) {
	node.SuspectSince = since
	f.move(node)
}

func (f *Fleet) move(node *Candidate) {
	if !node.Reranked {
		node.Reranked = true
		f.reranked = append(f.reranked, node)
	}
}

// Await keeps the targets of nodes that are about to reconnect from being assigned to other nodes.
// After a change of the leader, nodes reconnect in batches. Without Await, the first batch would
// get the targets of the whole fleet. It returns the nodes whose field Returning has changed.
func (f *Fleet) Await(returning func(node string) bool, now time.Time) (changed []string) {
	for name, node := range f.nodes {
		was := node.Returning
		node.Returning = !node.Ready && !node.Outpost && node.Available && returning(name)
		if node.Returning {
			node.unready = now
		}
		if node.Returning != was {
			changed = append(changed, name)
		}
	}
	return changed
}

// Refresh begins a round. It decides which nodes are available now, and returns those that have
// reranked, including removed ones. The Fleet forgets its pools if it has more than maxPools.
func (f *Fleet) Refresh(maxPools int, now time.Time) (reranked []*Candidate) {
	for _, node := range f.nodes {
		mayReturn := !node.Lost && now.Sub(node.unready) < ReplaceAfter
		if available := node.Ready || mayReturn; available != node.Available {
			node.Available = available
			f.move(node)
		}
		if node.isAway() {
			node.Away = now
		}
	}
	if len(f.reranked) > 0 || len(f.pools) > maxPools {
		clear(f.pools)
	}
	return f.reranked
}

// Settle ends a round. Afterwards no node counts as reranked.
func (f *Fleet) Settle() {
	if len(f.reranked) == 0 {
		return
	}
	for _, node := range f.reranked {
		node.Reranked = false
	}
	for _, pool := range f.pools {
		pool.reranked = nil
	}
	f.reranked = slices.Delete(f.reranked, 0, len(f.reranked))
}

// MoveTimes follows a step of the clock. inUse has the pools that the caller still holds. The Fleet
// forgets its own.
func (f *Fleet) MoveTimes(move check.Move, inUse map[*Pool]bool) {
	for _, node := range f.nodes {
		move.Each(&node.Connected, &node.UnreadySince, &node.unready, &node.Away, &node.SuspectSince)
	}
	clear(f.pools)
	for pool := range inUse {
		for zone, since := range pool.Lost {
			pool.Lost[zone] = move(since)
		}
	}
}
