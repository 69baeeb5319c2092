package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/trust"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/scalein"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
)

type nodeService struct {
	musterv1.UnimplementedNodeServiceServer
	*API
}

func (s *nodeService) toProto(n *fleet.Node, pods int32) *musterv1.Node {
	pb := &musterv1.Node{Meta: wire.MetaToProto(n.Meta()), SessionUp: s.connected(n), Pods: pods}
	pb.Meta.Revision = n.Revision
	if n.User != nil {
		stored := wire.NodeToProto(n.User)
		pb.Unschedulable, pb.Taints = stored.GetUnschedulable(), stored.GetTaints()
		pb.DrainEndTime = stored.GetDrainEndTime()
		pb.LastCordon = stored.GetLastCordon()
	}
	if n.Info != nil {
		pb.Info = wire.NodeInfoToProto(n.Info)
	}
	if n.Status != nil {
		pb.Status = wire.NodeStatusToProto(n.Status)
		if n.Retired() {
			pb.Status.Cause = scalein.Cause
		}
		// Prefer the live gossip state, because the stored one is updated only when the verdict
		// changes.
		pb.Status.Member = cmp.Or(wire.Enum[musterv1.MemberState](s.deps.MemberState(n.Name)), pb.GetStatus().GetMember())
	}
	if n.Lease != nil {
		pb.Lease = wire.NodeLeaseToProto(n.Lease)
	}
	if n.Network != nil {
		pb.PodCidr = n.Network.PodCIDR.String()
	}
	return pb
}

// connected reports whether a node's agent is connected. An ordinary agent is connected if it has a
// session. An outpost never has a session. It is connected if the stream for its probe results is
// open.
func (s *nodeService) connected(n *fleet.Node) bool {
	if s.deps.Sessions.Connected(n.Name) {
		return true
	}
	return n.Outpost() && s.deps.Checks.Connected(n.Name)
}

// podsOn returns the number of pods that are bound to a node.
func (a *API) podsOn(node string) (n int32) {
	a.deps.Fleet.Read(func(f *fleet.Index) { n = int32(len(f.ByNode[node])) })
	return n
}

// podsThatNeed counts the pods that prevent the deletion of a node. The finished pods of a workload
// don't count.
func (a *API) podsThatNeed(node string) (n int) {
	a.deps.Fleet.Read(func(f *fleet.Index) {
		for _, p := range f.ByNode[node] {
			if p.KeepsNode() {
				n++
			}
		}
	})
	return n
}

// countedNode is a node with the number of pods that are bound to it.
type countedNode struct {
	*fleet.Node
	pods int32
}

func (a *API) countPods(nodes iter.Seq2[string, *fleet.Node]) iter.Seq2[string, countedNode] {
	var index *fleet.Index
	withLock := func(readBatch func()) {
		a.deps.Fleet.Read(func(f *fleet.Index) {
			index = f
			readBatch()
		})
	}
	return ordered.Read(nodes, withLock, func(n *fleet.Node) (countedNode, bool) {
		return countedNode{n, int32(len(index.ByNode[n.Name]))}, true
	})
}

func nodeSortKey(n *fleet.Node) string { return ordered.Key(n.Name) }

func listedNode(v *store.View, name spec.ObjectName) (*fleet.Node, bool) {
	n, ok := fleet.LookupNode(v, name.Name)
	return &n, ok
}

func (s *nodeService) get(_ context.Context, req kind.Request) (resp kind.Response, err error) {
	v := s.deps.Cache.View()
	n, ok := fleet.LookupNode(v, req.Name)
	if !ok {
		return resp, fmt.Errorf("node %s: %w", req.Name, store.ErrNotFound)
	}
	return kind.Response{Object: s.toProto(&n, s.podsOn(n.Name))}, nil
}

func (s *nodeService) list(_ context.Context, req kind.Request) (resp kind.Response, err error) {
	sel, err := selector(req.LabelSelector)
	if err != nil {
		return resp, err
	}
	p, err := parsePaging(req.PageSize, req.PageToken)
	if err != nil {
		return resp, err
	}
	nodes, v := s.orders.nodes.scan(p.remaining(), func(n *fleet.Node) bool { return sel.Matches(n.Meta().Labels) })
	resp.Revision = v.Revision()
	resp.Objects, resp.NextPageToken = page(p, s.countPods(nodes), func(n countedNode) kind.Message { return s.toProto(n.Node, n.pods) })
	return resp, nil
}

func (s *nodeService) watch(ctx context.Context, req kind.Request, send func(kind.Response) error) error {
	sel, err := selector(req.LabelSelector)
	if err != nil {
		return err
	}
	return watcher{
		kind:     kind.Node,
		families: fleet.NodeFamilies,
		all: func() (names []spec.ObjectName) {
			nodes, _ := s.orders.nodes.scan(ordered.Range{}, func(*fleet.Node) bool { return true })
			for _, n := range nodes {
				names = append(names, spec.ObjectName{Name: n.Name})
			}
			return names
		},
		lookup: func(v *store.View, name spec.ObjectName, changed time.Time) *version {
			n, ok := fleet.LookupNode(v, name.Name)
			if !ok || !matchesName(req, name) || !sel.Matches(n.Meta().Labels) {
				return nil
			}
			needed := freshness{revision: v.Revision(), time: changed}
			return s.versions[kind.Node].get(name, needed, func() kind.Message { return s.toProto(&n, s.podsOn(n.Name)) })
		},
	}.run(ctx, s.deps.Cache, req, send)
}

func (s *nodeService) UpdateNode(ctx context.Context, req *musterv1.UpdateNodeRequest) (*musterv1.UpdateNodeResponse, error) {
	meta, err := wire.MetaFromProto(req.GetNode().GetMeta())
	if err != nil {
		return nil, invalid("metadata", err.Error())
	}
	n, ok := fleet.LookupNode(s.deps.Cache.View(), meta.Name)
	if !ok {
		return nil, fmt.Errorf("node %s: %w", meta.Name, store.ErrNotFound)
	}
	taints, err := wire.TaintsFromProto(req.GetNode().GetTaints())
	if err != nil {
		return nil, invalid("spec", err.Error())
	}
	node := &spec.Node{
		Meta:          spec.Meta{Name: meta.Name, Labels: meta.Labels, Annotations: meta.Annotations},
		Unschedulable: req.GetNode().GetUnschedulable(), Taints: taints,
	}
	if _, bad := validation.SplitWarnings(kind.Node.Admit(node, s.cfg.Validation)); len(bad) > 0 {
		return nil, &InvalidError{Object: "node/" + meta.Name, Fields: bad}
	}
	key := store.Key{Family: store.Nodes, Name: meta.Name}
	old, revision, err := read[*spec.Node](ctx, s.deps.Store, key)
	if err != nil {
		return nil, err
	}
	if old != nil {
		keepIdentity(&node.Meta, &old.Meta)
	} else {
		node.UID, node.CreateTime = fleet.NewUID(), s.deps.Now()
	}
	if err := checkRevision(key, meta.Revision, revision); err != nil {
		return nil, err
	}
	node.DrainEndTime = s.drainEndOfUpdate(old, node)
	node.LastCordon = s.cordonOfUpdate(old, node)
	txn := store.Swap(key, revision, node)
	switch {
	case n.Outpost() && !maps.Equal(node.Labels, n.Meta().Labels):
		if trust.Principal(ctx).Role != identity.RoleAdmin {
			return nil, fmt.Errorf("metadata.labels: %w: only an admin may change the labels of an outpost", trust.ErrDenied)
		}
		info := *n.Info
		// Move all labels from the node's info to the Node object. An admin can then also remove
		// the labels that came from the join token.
		info.Labels = nil
		infoKey := store.Key{Family: store.NodeInfo, Name: n.Name}
		txn.If = append(txn.If, store.Cond{Key: infoKey, Revision: n.InfoRevision})
		txn.Then = append(txn.Then, store.Write{Key: infoKey, Value: &info})
	case n.Outpost() && old != nil:
		// According to the cache, the request does not change the labels. But the cache may not
		// show an admin's latest change yet. Keep the labels from the store, so that this request
		// can't undo such a change.
		node.Labels = old.Labels
	case n.Info != nil:
		// Don't store labels that the agent already reports with the same value. A stored copy
		// would override later changes by the agent.
		for k, v := range n.Info.Labels {
			if node.Labels[k] == v {
				delete(node.Labels, k)
			}
		}
	}
	resp := &musterv1.UpdateNodeResponse{Result: musterv1.WriteResult_WRITE_RESULT_UNCHANGED}
	if old == nil || len(txn.Then) > 1 || !proto.Equal(kind.Node.ToProto(old), kind.Node.ToProto(node)) {
		node.Generation++
		if _, err := s.commitTxn(ctx, txn); err != nil {
			return nil, err
		}
		resp.Result = musterv1.WriteResult_WRITE_RESULT_CONFIGURED
	}
	v := s.deps.Cache.View()
	n, _ = fleet.LookupNode(v, meta.Name)
	resp.Node = s.toProto(&n, s.podsOn(n.Name))
	return resp, nil
}

func (s *nodeService) DeleteNode(ctx context.Context, req *musterv1.DeleteNodeRequest) (*musterv1.DeleteNodeResponse, error) {
	name := req.GetName()
	v := s.deps.Cache.View()
	n, ok := fleet.LookupNode(v, name)
	if !ok {
		return nil, fmt.Errorf("node %s: %w", name, store.ErrNotFound)
	}
	revocation, err := trust.Revocation(v, name, s.deps.Now())
	if err != nil {
		return nil, err
	}
	switch pods := s.podsThatNeed(name); {
	case s.connected(&n) && !req.GetForce():
		return nil, fmt.Errorf("%w: %s has a connected agent (--force disconnects it): "+
			"stop its agent, let its pods move if it has any, and delete it again", ErrNodeInUse, name)
	case pods > 0 && req.GetForce():
		if _, err := s.deps.Store.Commit(ctx, store.Txn{Then: []store.Write{revocation}}); err != nil {
			return nil, fmt.Errorf("revoke the certificate of node %s: %w", name, err)
		}
		err := fmt.Errorf("certificate revoked, but the %w", s.stillHasPods(name, pods))
		if token := trust.EphemeralToken(v, name); token != "" {
			err = fmt.Errorf("%w. %s", err, scalein.ReturnNote(token))
		}
		return nil, err
	case pods > 0:
		return nil, s.stillHasPods(name, pods)
	}
	// Keep the node's lease record, because the lease may still be valid. Until it expires, another
	// machine must not use the node's name.
	t := store.Txn{
		If:   []store.Cond{{Key: store.Key{Family: store.NodeLeases, Name: name}, Revision: n.LeaseRevision}},
		Then: []store.Write{revocation},
	}
	for _, f := range []store.Family{store.Nodes, store.NodeInfo, store.NodeStatus, store.NodeNetworks} {
		t.Then = append(t.Then, store.Write{Key: store.Key{Family: f, Name: name}})
	}
	if n.Network != nil {
		if err := s.recordFreedCIDR(ctx, n.Network.PodCIDR); err != nil {
			return nil, fmt.Errorf("free the pod CIDR of node %s: %w", name, err)
		}
	}
	rev, err := s.deps.Store.Commit(ctx, t)
	if errors.Is(err, store.ErrConflict) {
		return nil, fmt.Errorf("%w: the agent of %s has just connected: stop it, and delete the node again", ErrNodeInUse, name)
	}
	if err != nil {
		return nil, fmt.Errorf("delete node %s: %w", name, err)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undeleteTimeout) // finish even if the client disconnects
	defer cancel()
	if err := s.deps.Cache.Wait(ctx, rev); err != nil {
		return nil, err
	}
	if s.podsThatNeed(name) > 0 { // a pod was bound just before the deletion
		undo := store.Txn{If: []store.Cond{{Key: revocation.Key, Revision: rev}}, Then: []store.Write{{Key: revocation.Key}}}
		if was := v.Lookup(revocation.Key); was != nil {
			undo.Then[0].Value = was.Value
		}
		return nil, s.undelete(ctx, &n, undo)
	}
	return &musterv1.DeleteNodeResponse{TokenId: trust.EphemeralToken(v, name)}, s.deleteOldBindings(ctx, name)
}

// stillHasPods returns the ErrNodeInUse for a node with pods, with the user's next step.
func (s *nodeService) stillHasPods(name string, pods int) error {
	err := fmt.Errorf("%w: %s still has pods (%d)", ErrNodeInUse, name, pods)
	if why := s.deps.Leader.Frozen(); why != "" {
		return fmt.Errorf(`%w, which can't move while failover is frozen (%s). `+
			`If the nodes are really down, run "muster resume", and delete it again`, err, why)
	}
	return fmt.Errorf(`%w. Delete it again when they have moved: `+
		`"muster describe node %s" lists them, and "muster why POD" says how to free one`, err, name)
}

// deleteOldBindings deletes the old bindings of Deployment pods on a deleted node, so that no new
// pod waits for them. An old binding records that an earlier instance of a pod may still run on a
// node.
//
// Any other pod keeps its old binding until a user accepts the risk of a second instance. The old
// instance may still be running, and its replacement would have the same name.
func (s *nodeService) deleteOldBindings(ctx context.Context, node string) error {
	var gone []store.Write
	s.deps.Fleet.Read(func(f *fleet.Index) {
		for _, old := range f.Remains()[node].OldBindings {
			gone = append(gone, store.Write{Key: old.Key})
		}
	})
	for part := range slices.Chunk(gone, store.MaxOps) {
		rev, err := s.deps.Store.Commit(ctx, store.Txn{Then: part})
		if err == nil {
			err = s.deps.Cache.Wait(ctx, rev)
		}
		if err != nil {
			return fmt.Errorf("delete the old bindings of node %s: %w", node, err)
		}
	}
	return nil
}

// undeleteTimeout is the timeout for the steps that follow the deletion of a node. One of them
// restores the node if a pod was bound to it during the deletion.
const undeleteTimeout = 10 * time.Second

// undelete restores a deleted node. It is called if a pod was bound to the node during the
// deletion. The transaction t must already contain the writes that make the node's certificate
// valid again. Nothing is written if the agent has joined again.
//
// On success, undelete returns ErrNodeInUse, to report that the deletion failed.
func (s *nodeService) undelete(ctx context.Context, n *fleet.Node, t store.Txn) error {
	put := func(f store.Family, v store.Value) {
		k := store.Key{Family: f, Name: n.Name}
		t.If = append(t.If, store.Cond{Key: k})
		t.Then = append(t.Then, store.Write{Key: k, Value: v})
	}
	if n.User != nil {
		put(store.Nodes, n.User)
	}
	if n.Info != nil {
		put(store.NodeInfo, n.Info)
	}
	rev, err := s.deps.Store.Commit(ctx, t)
	if err == nil {
		err = s.deps.Cache.Wait(ctx, rev)
	}
	if err != nil && !errors.Is(err, store.ErrConflict) {
		return fmt.Errorf("restore node %s: %w", n.Name, err)
	}
	return fmt.Errorf("%w: a pod was just bound to %s: let it move, and delete the node again", ErrNodeInUse, n.Name)
}
