package leader

import (
	"maps"
	"sync"

	"github.com/musterhq/muster/coordinator/leader/connectivity"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
)

// pathResults has the result of each node's latest round. The stored status can't replace it,
// because the status of a node without a blocked path looks like that of an untested node. It is
// safe for concurrent use.
type pathResults struct {
	mu     sync.Mutex
	byNode map[string]connectivity.Result
}

// record keeps the result of a finished round, and drops those of the nodes that v no longer has.
func (p *pathResults) record(v *store.View, r *connectivity.Round) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byNode == nil {
		p.byNode = map[string]connectivity.Result{}
	}
	p.byNode[r.Node] = r.Result
	if len(p.byNode) > v.Len(store.NodeInfo) {
		maps.DeleteFunc(p.byNode, func(node string, _ connectivity.Result) bool {
			return v.Lookup(store.Key{Family: store.NodeInfo, Name: node}) == nil
		})
	}
}

// PathResult returns the result of the latest tests of a node's paths. It is the zero value if the
// node's session has none yet.
func (l *Leader) PathResult(n *fleet.Node) connectivity.Result {
	l.pathResults.mu.Lock()
	defer l.pathResults.mu.Unlock()
	result := l.pathResults.byNode[n.Name]
	if n.Lease == nil || n.Lease.Session != result.Session {
		return connectivity.Result{}
	}
	return result
}
