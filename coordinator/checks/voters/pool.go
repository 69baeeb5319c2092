package voters

import (
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// Pool is the set of nodes that may probe a check, including lost nodes. Checks with the same
// requirements share a pool.
type Pool struct {
	Nodes []*Candidate
	// reranked has those nodes of the pool that were reranked in this round.
	reranked []*Candidate
	// Lost has an entry for each zone with an unavailable node. The value is the latest time at
	// which such a node stopped being Ready.
	Lost map[string]time.Time
	// lacksUpgrade means that the cluster has an agent that is too old for the check.
	lacksUpgrade bool
	// lacksTrust is true if an outpost is excluded only because the check has a credential.
	lacksTrust bool
}

// PoolKey returns a key that contains everything that NewPool reads from a check. Checks with the
// same key share a pool.
func PoolKey(check *check.Check) string {
	return fmt.Sprintf("%s %d %t %q", check.Handler(), check.NeededVersion(), allowsOutposts(check), check.Spec.From.NodeSelector)
}

// Pool returns the shared pool of a check. key is the check's PoolKey. The result is valid until a
// node moves.
func (f *Fleet) Pool(key string, c *check.Check) *Pool {
	if f.pools[key] == nil {
		f.pools[key] = f.NewPool(c)
	}
	return f.pools[key]
}

// NewPool returns a pool that is not shared, for a valid check.
func (f *Fleet) NewPool(check *check.Check) *Pool {
	eligible := &Pool{Lost: map[string]time.Time{}}
	selector := spec.Selector{Labels: check.Spec.From.NodeSelector}
	needs := RequirementsOf(check)
	for _, node := range f.nodes {
		eligible.lacksUpgrade = eligible.lacksUpgrade || node.Version < needs.version
		able := node.Version >= needs.version && slices.Contains(node.Handlers, needs.handler)
		if !able || !selector.Matches(node.Labels) {
			continue
		}
		if node.Outpost && !needs.outpostsAllowed {
			eligible.lacksTrust = true
			continue
		}
		eligible.Nodes = append(eligible.Nodes, node)
		if !node.Available {
			since := node.unready
			if !node.UnreadySince.IsZero() {
				since = spec.Earlier(since, node.UnreadySince)
			}
			eligible.Lost[node.Zone] = spec.Later(eligible.Lost[node.Zone], since)
		}
		if node.Reranked {
			eligible.reranked = append(eligible.reranked, node)
		}
	}
	return eligible
}

// Selected returns the sorted names of the nodes that a check with eachNode selects.
func (f *Fleet) Selected(c *check.Check) (names []string) {
	selector := spec.Selector{Labels: c.Spec.From.NodeSelector}
	for name, node := range f.nodes {
		unnamedOutpost := node.Outpost && len(selector.Labels) == 0
		if !unnamedOutpost && selector.Matches(node.Labels) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// WhyNone explains why a check has no node. pool may be nil if the check has eachNode.
func WhyNone(c *check.Check, pool *Pool) string {
	if c.Spec.From.EachNode && len(c.Spec.From.NodeSelector) > 0 {
		return "no node matches from.nodeSelector"
	}
	if c.Spec.From.EachNode {
		return "the cluster has no node, and outposts take part only if from.nodeSelector matches them"
	}
	if pool.lacksTrust {
		return "only outposts could probe the check, and they get a check with a Secret or a login only with from.secretsOnOutposts"
	}
	message := c.WhyNoNode()
	if pool.lacksUpgrade {
		message += "; agents of an older build don't know the check's settings, so upgrade them"
	}
	return message
}

// Requirements is what a node needs to probe a check.
type Requirements struct {
	check           *check.Check
	handler         spec.CheckHandler
	version         int32
	outpostsAllowed bool
}

// RequirementsOf returns the requirements of a valid check.
func RequirementsOf(c *check.Check) Requirements {
	return Requirements{check: c, handler: c.Handler(), version: c.NeededVersion(), outpostsAllowed: allowsOutposts(c)}
}

func allowsOutposts(check *check.Check) bool {
	return check.Spec.From.SecretsOnOutposts || !check.Spec.Probe.CarriesCredential()
}

// Obstacle returns why a node can't probe the check, or "" if it can.
func (r Requirements) Obstacle(node *Candidate) string {
	switch {
	case len(node.Handlers) == 0:
		return "the agent of " + node.Name + " probes no checks: start it without --checks=false"
	case node.Version < r.version:
		return "the agent of " + node.Name + " is of an older build, and does not know the check's settings: upgrade it"
	case !slices.Contains(node.Handlers, r.handler):
		return "the agent of " + node.Name + " lacks " + r.check.DescribeHandler()
	case node.Outpost && !r.outpostsAllowed:
		return "the outpost " + node.Name + " gets a check with a Secret only with from.secretsOnOutposts"
	}
	return ""
}
