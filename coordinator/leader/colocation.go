package leader

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/musterhq/muster/coordinator/placement"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// maxColocationWarnings limits the workloads that ColocationWarnings names. When a second node
// joins, all workloads are affected.
const maxColocationWarnings = 20

// colocationCache has the result of ColocationWarnings for one revision of the store, because each
// open page polls the status.
type colocationCache struct {
	mu       sync.Mutex
	revision int64
	warnings []string
}

// ColocationWarnings returns a warning for each Deployment and StatefulSet whose two or more ready
// replicas all share a node, although another node could take one. It names at most 20 workloads,
// and then counts the others. The caller must not change the result.
func (l *Leader) ColocationWarnings() []string {
	cache := &l.colocation
	cache.mu.Lock()
	defer cache.mu.Unlock()
	if revision := l.deps.Cache.View().Revision(); revision != cache.revision {
		cache.revision = revision
		cache.warnings = l.findColocation()
	}
	return cache.warnings
}

func (l *Leader) findColocation() []string {
	var nodes []placement.Node
	var moves []placement.Pod
	problems := map[string]string{} // by the UID of the workload
	l.deps.Fleet.Read(func(f *fleet.Index) {
		for uid, pods := range f.ByOwner {
			ready := colocatedReplicas(f.View, pods)
			if len(ready) < 2 {
				continue
			}
			owner := ready[0].Owner
			problems[uid] = fmt.Sprintf("all %d ready replicas of %s/%s are on node %s",
				len(ready), strings.ToLower(owner.Kind), owner.Name, ready[0].Node())
			moves = append(moves, l.harmlessMoves(f, ready)...)
		}
		if len(moves) > 0 {
			nodes = l.dryRun.nodeCache.nodes(f, nil)
		}
	})
	// Unlike "rollout restart", a move works with each update strategy, and the pod can't return to
	// the same node.
	byOwner := map[string]string{}
	for i, possible := range placement.CanMove(nodes, moves) {
		if p := &moves[i]; possible {
			byOwner[p.Owner] = fmt.Sprintf(`%s: to put one on another node, run "muster move %s -n %s"`,
				problems[p.Owner], p.Name.Name, p.Name.Namespace)
		}
	}
	warnings := slices.Sorted(maps.Values(byOwner))
	if more := len(warnings) - maxColocationWarnings; more > 0 {
		return append(warnings[:maxColocationWarnings], fmt.Sprintf("more workloads with all ready replicas on one node: %d", more))
	}
	return warnings
}

// colocatedReplicas returns the ready pods of one workload if they all share a node. It returns nil
// for a kind without replicas.
func colocatedReplicas(v *store.View, pods []*fleet.Pod) (ready []*fleet.Pod) {
	for _, p := range pods {
		if p.Owner.Kind != spec.KindDeployment && p.Owner.Kind != spec.KindStatefulSet {
			return nil
		}
		if status := fleet.PodStatus(v, p); !status.Ready() || p.Deleting() || p.Stop != nil {
			continue
		}
		if len(ready) > 0 && p.Node() != ready[0].Node() {
			return nil
		}
		ready = append(ready, p)
	}
	return ready
}

// harmlessMoves returns a request for one replica of each template. It skips the pods that their
// data ties to the node. It begins with the last pod, because the first pod of a StatefulSet is
// often the primary.
func (l *Leader) harmlessMoves(f *fleet.Index, replicas []*fleet.Pod) (moves []placement.Pod) {
	templates := map[string]bool{}
	for _, p := range slices.Backward(replicas) {
		if templates[p.TemplateHash()] || p.Pinned() || len(p.LocalData()) > 0 {
			continue
		}
		set, _ := l.claimsOf(f, p.Pod, func(*fleet.Pod) bool { return false })
		if set.WaitReason() != "" {
			continue
		}
		templates[p.TemplateHash()] = true
		move := requestWith(p.Pod, set)
		move.ExcludeNode = p.Node()
		move.Moving = true
		moves = append(moves, move)
	}
	return moves
}
